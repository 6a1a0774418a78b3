//! Decodes the plain and the dictionary encoding of flat columns straight into a block's column.

mod chunk;
mod hybrid;
mod nulls;
mod stored_texts;
#[cfg(test)]
mod tests;
mod values;

pub use chunk::ChunkReader;
pub use nulls::DecodedCells;
pub use values::Storage;
