//! Constructors of the [`ServiceError`]s that several modules return.

use quipu_api::service::{Code, ServiceError};
pub use quipu_master_store::{store_error, unknown_job};

/// Returns the error for an upload that does not exist or belongs to another namespace.
pub(crate) fn unknown_upload(digest: &str) -> ServiceError {
    ServiceError::new(Code::UnknownUpload, format!("there is no upload {digest:.80}; upload the table first"))
}

/// Returns the error for repeating a job whose workers write a dataset.
pub fn repeated_sink() -> ServiceError {
    let message = "a job whose workers write a dataset can't be repeated without a \"commit\" in its spec; run \
                   its command again, or use quipu submit --direct";
    ServiceError::new(Code::BadField, message)
}

/// Returns the error for an upload to an embedded cluster.
pub fn no_uploads() -> ServiceError {
    ServiceError::new(Code::NoUploads, "an embedded cluster reads files itself and takes no uploads")
}
