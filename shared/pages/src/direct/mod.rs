//! Decodes the pages of columns without repetition straight into a block's column.

mod chunk;
mod delta;
mod hybrid;
mod nulls;
mod split;
mod stored_texts;
#[cfg(test)]
mod tests;
mod values;

pub use chunk::ChunkReader;
pub use nulls::DecodedCells;
pub use values::Storage;
