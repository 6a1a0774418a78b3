//! The names of the files in the directory of uploads.

use quipu_spec::access::Namespace;

/// Digest and owner in a file's name; a file of bytes has no owner.
pub fn parse_name(name: &str) -> Option<(&str, Option<Namespace>)> {
    let (digest, owner) = match name.split_once('.') {
        Some((digest, owner)) => (digest, Some(owner.parse().ok()?)),
        None => (name, None),
    };
    let is_digest = digest.len() == 64 && digest.bytes().all(|b| b.is_ascii_hexdigit() && !b.is_ascii_uppercase());
    is_digest.then_some((digest, owner))
}

/// The digest in the name of the mark of a job that reads unchecked bytes.
pub fn early_digest(name: &str) -> Option<&str> {
    let (digest, job) = name.strip_prefix("early-")?.split_once('-')?;
    (matches!(parse_name(digest), Some((_, None))) && job.parse::<u64>().is_ok()).then_some(digest)
}

/// Whether a name is one of this folder's files: an upload, or a mark.
pub fn is_upload_name(name: &str) -> bool {
    parse_name(name).is_some() || early_digest(name).is_some()
}

/// Returns the name of the empty file that makes a namespace an owner of an upload.
pub fn owner_name(digest: &str, owner: &Namespace) -> String {
    format!("{digest}.{owner}")
}
