//! The results of a job.

use crate::library::error::Error;
use quipu_api::service::JobView;
use serde_json::Value;

/// The whole output of a job.
#[derive(Clone, Debug)]
pub struct Output {
    text: String,
    job: JobView,
}

impl Output {
    pub(crate) fn new(bytes: Vec<u8>, job: JobView) -> Result<Self, Error> {
        let text = String::from_utf8(bytes).map_err(|error| Error::Results(error.to_string()))?;
        Ok(Self { text, job })
    }

    /// Returns the output as the cluster rendered it: a JSON document of reductions, or rows in the job's format.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// Returns the job's final view, with its row counts and times.
    pub fn job(&self) -> &JobView {
        &self.job
    }

    /// Returns the value of a reduction, by the name under which it was requested (`sum`, `quantile(0.5)`).
    ///
    /// Non-finite floats are the strings `"NaN"`, `"inf"` and `"-inf"`.
    pub fn reduction(&self, name: &str) -> Option<Value> {
        let mut document: Value = serde_json::from_str(&self.text).ok()?;
        document.get_mut("result")?.get_mut(name).map(Value::take)
    }

    /// Returns the rows of a job without reductions as JSON objects. The output must be JSON lines, which is the
    /// builders' default format.
    pub fn rows(&self) -> impl Iterator<Item = Result<Value, Error>> + '_ {
        self.text.lines().map(|line| serde_json::from_str(line).map_err(|error| Error::Results(error.to_string())))
    }
}
