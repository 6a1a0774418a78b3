//! Tests of the math functions: their accuracy, their edge cases, and that blocks are bit-identical to single values.

mod accuracy;
mod arguments;
mod bits;
mod edges;
mod reference;
mod special;
mod strips;
