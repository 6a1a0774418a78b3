//! Encodes the column chunks of flat numbers and strings. The result has the bytes of the `parquet` crate's writer,
//! because `--verify` compares what workers of different releases have encoded.

mod chunk;
mod hybrid;
mod numbers;
mod texts;
mod values;

pub use chunk::ChunkWriter;
