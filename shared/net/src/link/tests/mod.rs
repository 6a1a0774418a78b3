//! The two ends of a link need two processes, since ractor's registries are global. The test is the master, and its
//! workers are this same binary, started again with [`support::WorkerProcess`].

mod attacks;
mod hub;
mod joining;
mod sessions;
mod support;
