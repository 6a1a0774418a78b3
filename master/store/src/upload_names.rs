//! The names of the files in the directory of uploads.

use quipu_spec::access::Namespace;

/// Parses a file name into digest and owner. The file that holds the bytes has no owner.
pub fn parse_name(name: &str) -> Option<(&str, Option<Namespace>)> {
    let (digest, owner) = match name.split_once('.') {
        Some((digest, owner)) => (digest, Some(owner.parse().ok()?)),
        None => (name, None),
    };
    let is_digest = digest.len() == 64 && digest.bytes().all(|b| b.is_ascii_hexdigit() && !b.is_ascii_uppercase());
    is_digest.then_some((digest, owner))
}

/// Parses the name of a marker file, and returns the upload's digest. A marker file records that a job reads an upload
/// whose digest has not been verified yet.
pub fn early_digest(name: &str) -> Option<&str> {
    let (digest, job) = name.strip_prefix("early-")?.split_once('-')?;
    (matches!(parse_name(digest), Some((_, None))) && job.parse::<u64>().is_ok()).then_some(digest)
}

/// Returns whether `name` is that of an upload, an owner file or a marker file.
pub fn is_upload_name(name: &str) -> bool {
    parse_name(name).is_some() || early_digest(name).is_some()
}

/// Returns the name of the empty file that makes a namespace an owner of an upload.
pub fn owner_name(digest: &str, owner: &Namespace) -> String {
    format!("{digest}.{owner}")
}
