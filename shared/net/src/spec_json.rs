//! Converts job and schedule specs to and from JSON, the format in which they are sent and stored.
//!
//! Serde generates hundreds of kilobytes of code for a spec, in every crate that calls it. These functions are not
//! generic, so they are compiled once.

use quipu_spec::job::{JobSpec, ScheduleSpec};
use serde_json::Result;

pub trait SpecJson: Sized {
    fn from_json(json: &[u8]) -> Result<Self>;
    fn to_json(&self) -> Result<String>;
}

impl SpecJson for JobSpec {
    fn from_json(json: &[u8]) -> Result<Self> {
        serde_json::from_slice(json)
    }

    fn to_json(&self) -> Result<String> {
        serde_json::to_string(self)
    }
}

impl SpecJson for ScheduleSpec {
    fn from_json(json: &[u8]) -> Result<Self> {
        serde_json::from_slice(json)
    }

    fn to_json(&self) -> Result<String> {
        serde_json::to_string(self)
    }
}
