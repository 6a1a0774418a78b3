//! Forwards the calls for the tables that jobs read, and their results.

use super::{ResultChunks, ServiceSpy};
use async_trait::async_trait;
use bytes::Bytes;
use futures_util::stream::BoxStream;
use quipu_api::service::{DataService, NamespaceStorage, ServiceError, Upload};
use quipu_spec::access::Namespace;
use quipu_spec::ids::JobId;

#[async_trait]
impl DataService for ServiceSpy {
    async fn results(&self, job: JobId) -> Result<ResultChunks, ServiceError> {
        self.results_from(job, 0).await
    }

    async fn results_from(&self, job: JobId, offset: u64) -> Result<ResultChunks, ServiceError> {
        let chunks = self.service()?.results_from(job, offset).await?;
        let alteration = self.faults.lock().alterations.pop_front();
        self.calls.lock().result_reads += 1;
        Ok(match alteration {
            Some(alter) => alter(chunks),
            None => chunks,
        })
    }

    async fn upload_announced(
        &self,
        namespace: &Namespace,
        digest: Option<&str>,
        bytes: BoxStream<'static, std::io::Result<Bytes>>,
    ) -> Result<Upload, ServiceError> {
        self.service()?.upload_announced(namespace, digest, bytes).await
    }

    async fn storage(&self, namespace: Option<&Namespace>) -> Result<NamespaceStorage, ServiceError> {
        self.service()?.storage(namespace).await
    }
}
