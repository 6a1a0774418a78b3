//! The common parts of all processes: [`config`], [`telemetry`], [`live`] settings, [`private`] directories, shared
//! [`files`], object stores ([`objects`]), and probes of shared files and object stores ([`probe`]).
//!
//! Belongs here: the configuration of a process, its logs and traces. Does not belong here: what any component does
//! with its settings.

pub mod config;
pub mod files;
pub mod live;
mod object_error;
mod object_url;
pub mod objects;
pub mod private;
pub mod probe;
pub mod shared_output;
pub mod spill;
pub mod telemetry;
