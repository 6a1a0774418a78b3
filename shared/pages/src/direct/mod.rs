//! Decodes the plain and the dictionary encoding of flat columns straight into a block's column.

mod chunk;
mod hybrid;
#[cfg(test)]
mod tests;
mod values;

pub use chunk::{ChunkReader, DecodedCells, PageBuffers};
pub use values::Storage;
