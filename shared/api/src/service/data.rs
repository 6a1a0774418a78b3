//! The service trait for input tables and job results.

use crate::storage::{NamespaceStorage, Upload};
use async_trait::async_trait;
use bytes::Bytes;
use futures_util::stream::BoxStream;
use quipu_spec::access::Namespace;
use quipu_spec::error::ServiceError;
use quipu_spec::ids::JobId;

/// Stores the tables that jobs read, and streams the results of jobs.
#[async_trait]
pub trait DataService: Send + Sync + 'static {
    /// Streams the job's results in row order as they are produced: rendered rows in the spec's format (CSV with its
    /// header), or one JSON document of the reductions. Ends with an error if the job fails or is cancelled.
    async fn results(&self, job: JobId) -> Result<BoxStream<'static, Result<Bytes, ServiceError>>, ServiceError>;
    /// Streams the results from byte `offset`, to resume a download; the bytes are the same each time. An offset past
    /// the end yields an empty stream or an error.
    async fn results_from(
        &self,
        job: JobId,
        offset: u64,
    ) -> Result<BoxStream<'static, Result<Bytes, ServiceError>>, ServiceError>;
    /// Stores a table's bytes for a later `map` in this namespace.
    async fn upload(
        &self,
        namespace: &Namespace,
        bytes: BoxStream<'static, std::io::Result<Bytes>>,
    ) -> Result<Upload, ServiceError> {
        self.upload_announced(namespace, None, bytes).await
    }
    /// Stores an upload that must have `digest`, if given. While its bytes arrive, an unreplicated master accepts one
    /// `map` over it, if the table is text and the job has no retries; that job fails if the upload does. Other
    /// submissions fail with [`Code::UnknownUpload`](super::Code::UnknownUpload) until the upload has finished.
    async fn upload_announced(
        &self,
        namespace: &Namespace,
        digest: Option<&str>,
        bytes: BoxStream<'static, std::io::Result<Bytes>>,
    ) -> Result<Upload, ServiceError>;
    /// Returns the directories and URLs that the jobs of a namespace may read in place and write; by default the
    /// caller's.
    async fn storage(&self, namespace: Option<&Namespace>) -> Result<NamespaceStorage, ServiceError>;
}
