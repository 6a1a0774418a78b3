//! The master's service for the tables that jobs read, and their results.

use super::MasterService;
use async_trait::async_trait;
use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt, TryStreamExt};
use quipu_api::service::{Code, DataService, NamespaceStorage, ServiceError, Upload};
use quipu_master_jobs::errors::{no_uploads, store_error, unknown_job};
use quipu_master_results::log::{ResultLog, split_into_chunks};
use quipu_master_store::blobs::Blob;
use quipu_master_store::memory::{HeldKind, charged_bytes};
use quipu_master_store::reads::Reads;
use quipu_master_store::record::ResultHead;
use quipu_spec::access::Namespace;
use quipu_spec::ids::JobId;
use std::sync::Arc;

#[async_trait]
impl DataService for MasterService {
    async fn results(&self, job: JobId) -> Result<BoxStream<'static, Result<Bytes, ServiceError>>, ServiceError> {
        self.results_from(job, 0).await
    }

    async fn results_from(
        &self,
        job: JobId,
        offset: u64,
    ) -> Result<BoxStream<'static, Result<Bytes, ServiceError>>, ServiceError> {
        let view = self.view(job)?;
        if let Some(entry) = self.jobs.get(job) {
            return entry.results.read_from(offset);
        }
        if view.state.is_final() {
            return self.on_blocking_thread(move |service| service.ended_results(job, offset)).await;
        }
        let service = self.clone();
        let rows = stream::once(async move {
            match service.until_served(job).await? {
                Some(entry) => entry.results.read_from(offset),
                None => service.on_blocking_thread(move |service| service.ended_results(job, offset)).await,
            }
        });
        Ok(rows.try_flatten().boxed())
    }

    async fn upload_announced(
        &self,
        namespace: &Namespace,
        digest: Option<&str>,
        bytes: BoxStream<'static, std::io::Result<Bytes>>,
    ) -> Result<Upload, ServiceError> {
        self.opener.ledger.disk().check()?;
        let uploads = self.opener.uploads.as_ref().ok_or_else(no_uploads)?;
        let upload = match digest {
            // Jobs may read an unfinished upload only on a single master, because an upload is replicated only once it
            // is complete.
            Some(digest) => uploads.receive_announced(namespace, digest, !self.store().is_shared(), bytes).await?,
            None => uploads.receive(namespace, bytes).await?,
        };
        if let Some(replicas) = self.store().replicas() {
            replicas.replicate(Blob::Upload { digest: upload.digest.clone(), owner: namespace.clone() }).await?;
        }
        Ok(upload)
    }

    async fn storage(&self, namespace: Option<&Namespace>) -> Result<NamespaceStorage, ServiceError> {
        Ok(self.admission().storage_of(&namespace.cloned().unwrap_or_default()))
    }
}

impl MasterService {
    /// Streams the results of a job that has ended.
    fn ended_results(
        &self,
        job: JobId,
        offset: u64,
    ) -> Result<BoxStream<'static, Result<Bytes, ServiceError>>, ServiceError> {
        let record = self.store().job(job).map_err(store_error)?.ok_or_else(|| unknown_job(job))?;
        let (namespace, bytes) = (Some(&record.fixed.namespace), self.opener.ledger.document_bytes(job));
        // A result document is read into memory whole. If it exceeds the budget, it takes the entire budget.
        let budget = self.opener.ledger.memory().budget(HeldKind::Bodies, namespace);
        let charge = budget.charge(bytes.min(budget.max())).map_err(|over| {
            let message = format!("no memory to read {bytes} bytes of results: {over}");
            ServiceError::new(Code::BodyMemory, message).retry_after(1)
        })?;
        let Some(head) = self.store().result(job).map_err(store_error)? else {
            let error = record.error.map_or_else(|| unknown_job(job), Into::into);
            return Ok(stream::iter([Err(error)]).boxed());
        };
        if let Some(blob) = self.opener.lost_outputs(job)?.first() {
            // A concurrent `forget` also removes the files, so report an unknown job first.
            return self.view(job).and(Err(blob.lost()));
        }
        let disk = self.opener.disk_results(job, &record.fixed.namespace).ok_or_else(|| unknown_job(job))?;
        let read = |head| Arc::new(ResultLog::ended(disk, head).map_err(store_error)?).read_from(offset);
        match head {
            // Split the document into chunks, because the server would charge a large buffer a second time.
            ResultHead::Document(document) if bytes > 0 => {
                let whole = read(ResultHead::Document(charged_bytes(document, charge)))?;
                Ok(whole.flat_map(|chunk| stream::iter(split_into_chunks(chunk))).boxed())
            }
            head => read(head),
        }
    }
}
