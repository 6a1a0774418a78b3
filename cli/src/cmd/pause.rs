//! `quipu queue`: the queue of a cluster.

use crate::cmd::{Context, Session};
use crate::failure::Failure;
use clap::Subcommand;

/// Pause and resume the job queue
///
/// With --namespace, only that namespace is affected. Clients and schedules can still submit jobs to a paused queue.
#[derive(Clone, Copy, Debug, Subcommand)]
#[command(after_long_help = "\
Examples:
  quipu queue pause
  quipu queue resume
  quipu queue pause --namespace team-a")]
pub(crate) enum QueueCommand {
    /// Stop starting shards; running shards finish
    Pause,
    /// Resume the queue
    Resume,
}

impl QueueCommand {
    pub(crate) async fn run(self, context: &Context) -> Result<(), Failure> {
        context.require_cluster()?;
        let session = Session::open(context).await?;
        // Pass `None` as the namespace, because the client is already configured with the namespace.
        Ok(session.service.pause_queue(None, matches!(self, Self::Pause)).await?)
    }
}
