//! An in-memory file system that loses its unsynced changes when its power is cut.
//!
//! [`disk`] is the model, which does no I/O. It tracks the state that programs see, and the state that would survive a
//! power cut. README.md says what is modelled and what is not.

pub mod chance;
pub mod control;
pub mod disk;
pub mod file;
pub mod mount;
