//! The service's interface to the masters that replicate its job log.

use async_trait::async_trait;
use quipu_api::service::{MasterChange, MasterView, ServiceError};

/// The members of a replicated job log.
#[async_trait]
pub trait MasterGroup: Send + Sync {
    /// Returns the state of each member, and of this master if it is not a member.
    fn views(&self) -> Vec<MasterView>;

    /// Adds or removes a member, or makes it the leader.
    async fn change(&self, master: &str, change: MasterChange) -> Result<(), ServiceError>;

    /// Fetches the outputs and uploads that only other members have.
    async fn fetch_missing(&self) -> Result<(), ServiceError>;
}
