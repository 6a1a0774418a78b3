//! Signed statements about a finished job, issued after the cluster has verified some of its shards. They are signed with
//! the key of the cluster's certificate authority, and can be checked offline with its certificate.

use quipu_spec::ids::{JobId, NodeId};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Prefix of the signed bytes. The same key signs certificates, none of which begins with this prefix.
const SIGNED_PREFIX: &[u8] = b"quipu statement 1\n";
/// Maximum number of differing row ranges that a statement lists. It counts all of them.
pub const DIFFERING_REPORTED_MAX: usize = 100;

/// A job's program, inputs and result, and the extent of its verification. Digests are BLAKE3, in hexadecimal digits.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Statement {
    /// The job.
    pub job: JobId,
    /// Unix time at which the job was submitted.
    pub submitted_at_ms: u64,
    /// Unix time at which the job finished.
    pub ended_at_ms: u64,
    /// Digest of the job's spec as JSON, with its name and queue options left at their defaults.
    pub program: String,
    /// Digests of the uploaded tables that the job read.
    pub inputs: Vec<String>,
    /// Digest of the whole result, as `quipu job result` returns it in the job's own format.
    pub result: String,
    /// Size of the result in bytes.
    pub result_bytes: u64,
    /// The numerics version: with the same version, the same program gives bit-identical results.
    pub numerics: u32,
    /// The verified shards, and the time of the verification.
    pub verified: VerifiedShards,
}

/// Shards of a finished job that were executed again.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct VerifiedShards {
    /// Unix time at which the verification finished.
    pub at_ms: u64,
    /// Shards that were executed again.
    pub shards: u64,
    /// Total shards; a job with reductions counts as one.
    pub shards_total: u64,
    /// Rows of the shards that were executed again.
    pub rows: u64,
    /// Shards that the same worker computed both times. That detects faulty memory, but not a dishonest worker.
    pub alone: u64,
    /// Shards whose results differ.
    pub differ: u64,
    /// The rows of the first shards whose results differ.
    pub differing: Vec<DifferingRows>,
}

/// Rows that have different results.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DifferingRows {
    /// The first row of the range.
    pub first_row: u64,
    /// The number of rows.
    pub rows: u64,
    /// The worker that computed the job's result, if known.
    pub made_by: Option<NodeId>,
    /// The worker that computed the differing result, if known.
    pub again_by: Option<NodeId>,
}

/// A statement with its signature.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SignedStatement {
    /// The statement that is signed.
    pub statement: Statement,
    /// The authority's Ed25519 signature, in hexadecimal; null if the cluster uses certificates that its operator
    /// provides.
    pub signature: Option<String>,
}

impl SignedStatement {
    /// Returns the signature's bytes, if there are any.
    pub fn signature_bytes(&self) -> Option<Vec<u8>> {
        hex::decode(self.signature.as_deref()?).ok()
    }
}

impl Statement {
    /// Returns the bytes that are signed. They do not depend on how the statement is laid out in a file.
    pub fn signed_bytes(&self) -> Vec<u8> {
        let mut bytes = SIGNED_PREFIX.to_vec();
        // Writing plain data into memory can't fail.
        let _ = serde_json::to_writer(&mut bytes, self);
        bytes
    }
}
