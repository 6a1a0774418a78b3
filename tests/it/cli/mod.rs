//! The command line, run to its end on the cluster inside the process; `store` and `submit` meet a real cluster.

mod basics;
mod cache;
mod charts;
mod columns;
mod datasets;
mod dates;
mod decimals;
mod definitions;
mod eval;
mod explain;
mod groups;
mod lookups;
mod lsp;
mod map;
mod objects;
mod plans;
mod rows;
mod several;
mod statistics;
mod store;
mod submit;
mod workbooks;
