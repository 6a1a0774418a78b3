//! The flags that narrow a selection of jobs.

use crate::cmd::flags::options_from_flags;
use crate::cmd::parse;
use clap::Args;
use quipu_api::service::JobState;
use quipu_run::select::JobFilter;

/// Parses the name of a job state.
fn state(text: &str) -> Result<JobState, String> {
    JobState::ALL.into_iter().find(|state| state.name() == text).ok_or_else(|| {
        format!("{text:?} is not a state; the states are {}", JobState::ALL.map(JobState::name).join(", "))
    })
}

/// Flags that select jobs by state, label, name or schedule.
#[derive(Clone, Debug, Default, Args)]
#[command(next_help_heading = "Selection")]
struct FilterFlags {
    /// Only jobs in these states, separated by commas; repeatable
    ///
    /// scheduled waiting queued running succeeded failed cancelled
    #[arg(long = "state", value_name = "STATE,..", value_delimiter = ',', value_parser = state)]
    states: Vec<JobState>,
    /// Only jobs with this label; if repeated, all labels must match
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = parse::label)]
    labels: Vec<(String, String)>,
    /// Only jobs with this name
    #[arg(long, value_name = "TEXT")]
    name: Option<String>,
    /// Only jobs submitted by the schedule with this ID
    #[arg(long, value_name = "N")]
    schedule: Option<u64>,
}

options_from_flags!(FilterArgs(JobFilter) from FilterFlags { states, labels, name, schedule });
