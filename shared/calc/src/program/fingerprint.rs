//! The fingerprint of a shard: a digest of everything that determines the shard's output.
//!
//! The digest covers the program, its limits, the versions of Quipu and its numerics, the row numbers and the content
//! of the input. It excludes the location of the input and the name of the job.

use super::{JobProgram, ProgramInput, RunControl};
use blake3::{Hash, Hasher};
use parking_lot::Mutex;
use quipu_spec::job::{JobKind, JobSpec, TableInput};
use quipu_table::TableError;
use quipu_table::dataset::PartBytes;
use serde::Serialize;
use std::collections::HashMap;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

/// The chunk size in bytes for hashing a file.
const READ_BYTES: u64 = 256 * 1024;

/// Computes the fingerprints of one program's shards, and caches the digests that they share.
#[derive(Debug, Default)]
pub struct Fingerprints {
    program: OnceLock<Option<Hash>>,
    /// The cached digest of each whole columnar file, keyed by the file's index in the table.
    files: Mutex<HashMap<usize, Arc<OnceLock<Option<Hash>>>>>,
}

impl Fingerprints {
    /// Returns the fingerprint of a shard, or `None` if its input can't be read. Running the shard then reports the
    /// error.
    pub fn for_shard(
        &self,
        program: &JobProgram,
        rows: &Range<u64>,
        input: &ProgramInput,
        control: &RunControl,
    ) -> Option<Hash> {
        let program_hash = (*self.program.get_or_init(|| hash_program(program)))?;
        let is_columnar = matches!(&program.spec.kind, JobKind::Map { schema, .. } if schema.format.is_columnar());
        // Hash a columnar file as a whole, because the rows of a shard are not one contiguous byte range in it.
        let hash_file = |index: usize, file: &PartBytes, text: Range<u64>| {
            if is_columnar { self.hash_whole_file(index, file, control) } else { hash_bytes(file, text, control) }
        };
        let input_hash = match input {
            ProgramInput::Generated => digest(&())?,
            ProgramInput::Formulas(formulas) => digest(formulas)?,
            ProgramInput::Records(bytes) => blake3::hash(bytes),
            ProgramInput::File { file, offset, len } => {
                hash_file(0, &PartBytes::File(Arc::clone(file)), *offset..offset.saturating_add(*len))?
            }
            ProgramInput::Dataset(slices) => slices.fingerprint(hash_file)?,
            ProgramInput::Scanned(_) => return None,
        };
        digest(&(program_hash.as_bytes(), rows, input_hash.as_bytes()))
    }

    fn hash_whole_file(&self, index: usize, file: &PartBytes, control: &RunControl) -> Option<Hash> {
        let known = Arc::clone(self.files.lock().entry(index).or_default());
        *known.get_or_init(|| hash_bytes(file, 0..file.source().ok()?.len(), control))
    }
}

fn digest(value: &impl Serialize) -> Option<Hash> {
    postcard::to_stdvec(value).ok().map(|bytes| blake3::hash(&bytes))
}

fn hash_program(program: &JobProgram) -> Option<Hash> {
    let mut spec = JobSpec { name: None, deadline_ms: None, ..(*program.spec).clone() };
    if let JobKind::Map { input, .. } = &mut spec.kind {
        *input = TableInput::Uploaded { digest: String::new() };
    }
    spec.lookups.values_mut().for_each(|lookup| lookup.table.path = None);
    // Hash the initial reducer state too: in an additional pass, shards start from the state that earlier passes
    // produced.
    let start = program.reducers.as_ref().map(|reducers| reducers.to_bytes());
    let spec = serde_json::to_string(&spec).ok()?;
    digest(&(env!("CARGO_PKG_VERSION"), crate::NUMERICS_VERSION, spec, &program.limits, start))
}

fn hash_bytes(file: &PartBytes, bytes: Range<u64>, control: &RunControl) -> Option<Hash> {
    let (source, mut hasher) = (file.source().ok()?, Hasher::new());
    for offset in bytes.clone().step_by(READ_BYTES as usize) {
        control.check().ok()?;
        hasher.update(&source.read(offset, READ_BYTES.min(bytes.end - offset) as usize).ok()?);
    }
    file.check(Ok::<_, TableError>(hasher.finalize())).ok()
}
