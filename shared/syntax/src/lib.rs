//! Tokenises formulas. The scanner and the grammar check reject unsafe text before a parser sees it, and other
//! languages' spellings are rewritten to standard tokens. This crate also defines formula errors, and the notation of
//! types and signatures. The parse tree and the meaning of names belong in `quipu-formula`.

#![warn(missing_docs, unnameable_types)]

pub mod error;
pub mod grammar;
pub mod hostile;
pub mod limits;
pub mod remedies;
pub mod scan;
pub mod signature;
pub mod spelling;
pub mod type_set;
