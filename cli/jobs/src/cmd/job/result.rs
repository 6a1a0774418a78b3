//! `quipu job result`: waits for a job and writes its result.

use crate::cmd::Session;
use crate::cmd::output_args::OutputArgs;
use crate::cmd::select::{self, Selectors, resolve_one};
use crate::failure::Failure;
use clap::Args;

#[derive(Debug, Args)]
pub struct ResultArgs {
    /// The job
    #[arg(value_name = "JOB", value_parser = select::selectors)]
    job: Selectors,
    #[command(flatten)]
    pub(crate) output: OutputArgs,
}

impl ResultArgs {
    pub async fn run(self, session: &Session) -> Result<(), Failure> {
        self.output.write_result(session, resolve_one(session, &self.job).await?).await
    }
}
