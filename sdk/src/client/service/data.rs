//! The client's methods that upload tables and read the results of jobs.

use crate::client::{HttpClient, results};
use async_trait::async_trait;
use bytes::Bytes;
use futures_util::stream::BoxStream;
use quipu_api::api::{STORAGE_PATH, UPLOADS_PATH};
use quipu_api::service::{DataService, NamespaceStorage, ServiceError, Upload};
use quipu_spec::access::Namespace;
use quipu_spec::ids::JobId;

#[async_trait]
impl DataService for HttpClient {
    async fn results(&self, job: JobId) -> Result<BoxStream<'static, Result<Bytes, ServiceError>>, ServiceError> {
        results::results(self.clone(), job, 0).await
    }

    async fn results_from(
        &self,
        job: JobId,
        offset: u64,
    ) -> Result<BoxStream<'static, Result<Bytes, ServiceError>>, ServiceError> {
        results::results(self.clone(), job, offset).await
    }

    /// Uploads a table. The request is never retried, because the stream `bytes` can't be read twice.
    async fn upload_announced(
        &self,
        namespace: &Namespace,
        digest: Option<&str>,
        bytes: BoxStream<'static, std::io::Result<Bytes>>,
    ) -> Result<Upload, ServiceError> {
        let mut namespace = namespace.clone();
        self.apply_namespace(&mut namespace);
        let named = (!namespace.is_default()).then(|| format!("namespace={namespace}"));
        let query: Vec<String> = named.into_iter().chain(digest.map(|digest| format!("digest={digest}"))).collect();
        let path =
            if query.is_empty() { UPLOADS_PATH.to_owned() } else { format!("{UPLOADS_PATH}?{}", query.join("&")) };
        self.find_master().await?;
        self.put_upload(&path, bytes, self.is_worth_compressing().await?).await
    }

    async fn storage(&self, namespace: Option<&Namespace>) -> Result<NamespaceStorage, ServiceError> {
        let scope = namespace.or(self.namespace.as_ref()).map(|namespace| format!("?namespace={namespace}"));
        self.get(&format!("{STORAGE_PATH}{}", scope.unwrap_or_default())).await
    }
}
