//! End-to-end tests of the command line. Most use the embedded cluster; `store` and `submit` use real processes.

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
mod single_pass;
mod statistics;
mod store;
mod submit;
mod workbooks;
