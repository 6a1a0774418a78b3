//! Two caches, each limited in bytes: one of parsed formulas, and one of formula results for requests that allow
//! caching.
//!
//! Keys are cryptographic digests, so a long formula is stored once and a client cannot construct a collision.

use super::prepared::PreparedFormula;
use super::scope::Variable;
use quick_cache::Weighter;
use quick_cache::sync::Cache;
use quipu_api::eval::Outcome;
use quipu_calc::formula::element_types;
use quipu_spec::job::{ColumnType, Scalar, SymbolPolicy};
use std::hash::{Hash, Hasher};
use std::sync::Arc;

/// The overhead of a cache entry in bytes: two copies of its key, and its slot in the hash table.
const ENTRY_BYTES: usize = 160;
/// The expected size of an entry in bytes, from which the caches size their shards. A formula of ten nodes takes about
/// this many bytes.
const ENTRY_BYTES_GUESS: u64 = 4 << 10;

pub(super) struct Caches {
    /// Each formula, with its size in bytes when it was inserted.
    pub(super) formulas: Cache<FormulaKey, (Arc<PreparedFormula>, usize), ByBytes>,
    pub(super) values: Cache<ValueKey, Arc<Outcome>, ByBytes>,
}

impl Caches {
    /// Creates both caches, each limited to `bytes_max`.
    pub(super) fn new(bytes_max: u64) -> Self {
        let items = usize::try_from((bytes_max / ENTRY_BYTES_GUESS).max(1)).unwrap_or(usize::MAX);
        Self {
            formulas: Cache::with_weighter(items, bytes_max, ByBytes),
            values: Cache::with_weighter(items, bytes_max, ByBytes),
        }
    }

    pub(super) fn formula(&self, key: FormulaKey) -> Option<Arc<PreparedFormula>> {
        self.formulas.get(&key).map(|(prepared, _)| prepared)
    }

    pub(super) fn insert_formula(&self, key: FormulaKey, prepared: &Arc<PreparedFormula>) {
        self.formulas.insert(key, (Arc::clone(prepared), prepared.memory_bytes()));
    }
}

/// The digest of a request's [`SymbolPolicy`].
#[derive(Clone, Copy)]
pub(super) struct PolicyKey([u8; 32]);

impl PolicyKey {
    pub(super) fn new(policy: &SymbolPolicy) -> Self {
        if *policy == SymbolPolicy::default() {
            return Self([0; 32]);
        }
        let mut digest = Digest::new();
        policy.hash(&mut digest);
        Self(blake3::hash(&digest.0).into())
    }
}

/// The cache key of a checked formula.
///
/// The variables that a formula depends on are unknown until it is parsed, so its first cache entry is keyed only by
/// its text and policy. Entries for other variable types add those types to the key; see [`Self::with_types`].
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct FormulaKey([u8; 32]);

impl FormulaKey {
    pub(super) fn new(text: &str, policy: PolicyKey) -> Self {
        Self(blake3::keyed_hash(&policy.0, text.as_bytes()).into())
    }

    pub(super) fn with_types(self, variables: &[Variable<'_>], row: usize) -> Self {
        let mut digest = Digest::new();
        for variable in variables {
            let value = variable.at(row);
            digest.text(variable.name);
            if let Scalar::Tuple(elements) = value {
                digest.text("tuple");
                element_types(elements).into_iter().for_each(|ty| digest.ty(Some(ty)));
            }
            digest.ty(value.column_type());
        }
        Self(digest.keyed(self))
    }
}

/// The cache key of a formula's result. It covers the formula and the values of its variables, which determine the
/// result.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct ValueKey([u8; 32]);

impl ValueKey {
    pub(super) fn new(formula: FormulaKey, variables: &[Variable<'_>], row: usize) -> Self {
        let mut digest = Digest::new();
        for variable in variables {
            digest.text(variable.name);
            digest.value(variable.at(row));
        }
        Self(digest.keyed(formula))
    }
}

/// A hasher that prefixes each part with its length, so that different lists of parts never give the same input.
/// It collects them first, since hashing them one by one is slower.
struct Digest(Vec<u8>);

/// A derived `Hash` covers every field, and also writes lengths.
impl Hasher for Digest {
    fn write(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
    }

    fn finish(&self) -> u64 {
        u64::from_le_bytes(blake3::hash(&self.0).as_bytes().as_chunks::<8>().0[0])
    }
}

impl Digest {
    fn new() -> Self {
        Self(Vec::with_capacity(blake3::CHUNK_LEN))
    }

    fn ty(&mut self, ty: Option<ColumnType>) {
        self.text(ty.map_or("", ColumnType::name));
        if let Some(ColumnType::Decimal(places)) = ty {
            self.0.push(places.unwrap_or(u8::MAX));
        }
    }

    fn length(&mut self, length: usize) {
        self.0.extend_from_slice(&(length as u64).to_le_bytes());
    }

    fn text(&mut self, text: &str) {
        self.length(text.len());
        self.0.extend_from_slice(text.as_bytes());
    }

    fn value(&mut self, value: &Scalar) {
        match value {
            Scalar::Int(value) => self.tagged(0, value.to_le_bytes()),
            // Hash the bits, because 0.0 and -0.0 are different values.
            Scalar::Float(value) => self.tagged(1, value.to_bits().to_le_bytes()),
            Scalar::Boolean(value) => self.tagged(2, u64::from(*value).to_le_bytes()),
            Scalar::String(text) => {
                self.tagged(3, (text.len() as u64).to_le_bytes());
                self.0.extend_from_slice(text.as_bytes());
            }
            Scalar::Tuple(values) => {
                self.tagged(4, (values.len() as u64).to_le_bytes());
                for value in values {
                    self.value(value);
                }
            }
            Scalar::Empty => self.tagged(5, [0; 8]),
            Scalar::Date(days) => self.tagged(6, days.to_le_bytes()),
            Scalar::Timestamp(microseconds) => self.tagged(7, microseconds.to_le_bytes()),
            Scalar::Decimal(decimal) => {
                self.tagged(8, u64::from(decimal.scale()).to_le_bytes());
                self.0.extend_from_slice(&decimal.units().to_le_bytes());
            }
        }
    }

    fn tagged(&mut self, tag: u8, bytes: [u8; 8]) {
        self.0.push(tag);
        self.0.extend_from_slice(&bytes);
    }

    fn keyed(self, key: FormulaKey) -> [u8; 32] {
        blake3::keyed_hash(&key.0, &self.0).into()
    }
}

#[derive(Clone)]
pub(super) struct ByBytes;

impl Weighter<FormulaKey, (Arc<PreparedFormula>, usize)> for ByBytes {
    fn weight(&self, _: &FormulaKey, (_, bytes): &(Arc<PreparedFormula>, usize)) -> u64 {
        (ENTRY_BYTES + bytes) as u64
    }
}

impl Weighter<ValueKey, Arc<Outcome>> for ByBytes {
    fn weight(&self, _: &ValueKey, outcome: &Arc<Outcome>) -> u64 {
        (ENTRY_BYTES + size_of::<Outcome>() + outcome_bytes(outcome)) as u64
    }
}

/// Returns the heap bytes of an outcome.
pub(super) fn outcome_bytes(outcome: &Outcome) -> usize {
    match outcome {
        Ok(value) => value_bytes(value),
        Err(failure) => failure.code.len() + failure.message.len(),
    }
}

pub(super) fn value_bytes(value: &Scalar) -> usize {
    match value {
        Scalar::String(text) => text.len(),
        Scalar::Tuple(values) => values.iter().map(|value| size_of::<Scalar>() + value_bytes(value)).sum(),
        _ => 0,
    }
}
