//! Tests of the library API.

mod agreement;
mod columns;
mod errors;
mod functions;
mod rows;
