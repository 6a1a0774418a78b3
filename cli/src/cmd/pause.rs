//! `quipu queue`: the queue of a cluster.

use crate::cmd::{Context, Session};
use crate::failure::Failure;
use clap::Subcommand;

/// Pause and resume the queue of a cluster
///
/// With --namespace it is that of one namespace. Jobs can be submitted meanwhile, and schedules go on to do so.
#[derive(Clone, Copy, Debug, Subcommand)]
#[command(after_long_help = "\
Examples:
  quipu queue pause
  quipu queue resume
  quipu queue pause --namespace team-a")]
pub(crate) enum QueueCommand {
    /// Lease nothing more; what runs finishes its shards
    Pause,
    /// Go on
    Resume,
}

impl QueueCommand {
    pub(crate) async fn run(self, context: &Context) -> Result<(), Failure> {
        context.require_cluster()?;
        let session = Session::open(context).await?;
        // The client knows the namespace.
        Ok(session.service.pause_queue(None, matches!(self, Self::Pause)).await?)
    }
}
