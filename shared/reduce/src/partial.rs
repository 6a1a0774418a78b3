//! The serialization of partials: one version byte, then postcard.

use super::aggregators::state_of_sketch;
use super::bounded::bounded;
use super::decimals::{DecimalSums, DecimalsRepr};
use super::error::ReduceError;
use super::extremes::{End, Extreme, ExtremeRepr};
use super::histogram::HistogramRepr;
use super::limits::{INPUTS_MAX, PARTIAL_BYTES_MAX, REDUCTIONS_MAX};
use super::moments::{MomentTree, NodeRepr};
use super::set::{ReducerSet, Truth};
use super::sketch::{Sketch, SketchRepr};
use super::sum::{Squares, Sums, SumsRepr};
use quipu_spec::decimal::Decimal;
use quipu_spec::job::{IntervalEnd, QuantileMethod, Reduction};
use serde::{Deserialize, Serialize};

/// The version of the encoding below. Raise it when any aggregator or encoding changes.
const PARTIAL_VERSION: u8 = 2;

/// Maximum number of nodes that a partial may hold in the variance's tree of blocks. One shard produces at most a
/// hundred nodes, and shards are merged as they arrive.
const NODES_MAX: usize = 1 << 18;

/// The serialized form of a reduction. A variant is encoded as its index in this enum, so append new variants at the
/// end, and never remove a variant.
#[derive(Serialize, Deserialize)]
#[serde(remote = "Reduction")]
pub(super) enum ReductionRepr {
    Count,
    Sum,
    Mean,
    Min,
    Max,
    Argmin,
    Argmax,
    Variance,
    Stddev,
    Any,
    All,
    Histogram { lo: f64, hi: f64, bins: u32 },
    Quantile(f64),
    QuantileBy { p: f64, method: QuantileMethod, exact: bool },
    Median,
    First,
    Last,
    Distinct,
    Product,
    Geomean,
    WeightedMean,
    Cov,
    Corr,
    Slope,
    Intercept,
    Top { rows: u32 },
    Bottom { rows: u32 },
    AutoHistogram { bins: u32 },
    QuantileEstimate { p: f64, method: QuantileMethod },
    Skewness,
    Kurtosis,
    Shortfall(f64),
    Interval { p: f64, end: Option<IntervalEnd> },
}

#[derive(Serialize, Deserialize)]
struct WrittenReduction(#[serde(with = "ReductionRepr")] Reduction);

#[derive(Serialize, Deserialize)]
struct PartialRepr {
    #[serde(deserialize_with = "bounded::<_, _, REDUCTIONS_MAX>")]
    reductions: Vec<WrittenReduction>,
    #[serde(deserialize_with = "bounded::<_, _, INPUTS_MAX>")]
    inputs: Vec<String>,
    exact: bool,
    count: u64,
    truths: u64,
    falsehoods: u64,
    sums: Option<SumsRepr>,
    squares: Option<Vec<u8>>,
    #[serde(deserialize_with = "bounded::<_, _, NODES_MAX>")]
    nodes: Vec<NodeRepr>,
    lowest: Option<ExtremeRepr>,
    highest: Option<ExtremeRepr>,
    histogram: Option<HistogramRepr>,
    others: OthersRepr,
}

/// The serialized states of the reductions that a `ReducerSet` computes with the aggregators of grouped jobs.
#[derive(Serialize, Deserialize)]
enum OthersRepr {
    None,
    /// An older encoding of quantiles, as a sketch without the individual values. It is never written, but is still
    /// read because stored partials may use it.
    Sketch(SketchRepr),
    States(bytes::Bytes),
}

impl ReducerSet {
    /// Serializes the partial. The same rows give the same bytes, whatever the order of pushing and merging.
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut states = Vec::new();
        self.others.write(0, &mut states);
        let repr = PartialRepr {
            reductions: self.reductions.iter().cloned().map(WrittenReduction).collect(),
            inputs: self.inputs.clone(),
            exact: self.exact,
            count: self.count,
            truths: self.truth.truths,
            falsehoods: self.truth.falsehoods,
            sums: self.sums.as_ref().map(Sums::to_repr),
            squares: self.squares.as_ref().map(Squares::to_bytes),
            nodes: self.moments.as_ref().map(MomentTree::to_repr).unwrap_or_default(),
            lowest: self.lowest.as_ref().and_then(Extreme::to_repr),
            highest: self.highest.as_ref().and_then(Extreme::to_repr),
            histogram: self.histogram.as_ref().map(super::histogram::Histogram::to_repr),
            others: if self.others.is_empty() { OthersRepr::None } else { OthersRepr::States(states.into()) },
        };
        // Writing to memory cannot fail, and every length is known.
        let bytes = postcard::to_extend(&repr, vec![PARTIAL_VERSION]).unwrap_or_default();
        let (sums, count) = self.decimals.to_repr();
        let [lowest, highest] = [&self.lowest, &self.highest].map(|extreme| extreme.as_ref()?.decimal());
        if count == 0 && lowest.is_none() && highest.is_none() {
            return bytes;
        }
        let bytes = postcard::to_extend(&DecimalsRepr { sums, count, lowest, highest }, bytes).unwrap_or_default();
        match self.squares {
            Some(_) => postcard::to_extend(&self.decimal_floats.to_repr(), bytes).unwrap_or_default(),
            None => bytes,
        }
    }

    /// Fails if the serialized partial would be too large to read back.
    pub(super) fn check_size(&self) -> Result<(), ReduceError> {
        let bytes = if self.memory_bytes() > PARTIAL_BYTES_MAX as u64 / 2 { self.to_bytes().len() } else { 0 };
        if bytes > PARTIAL_BYTES_MAX { Err(ReduceError::TooLarge(bytes)) } else { Ok(()) }
    }

    /// Reads a partial.
    ///
    /// # Errors
    /// If [`ReducerSet::to_bytes`] of this version could not have written the bytes. Memory use stays within a small
    /// multiple of the input's size, even if the input declares huge lengths.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, ReduceError> {
        if bytes.len() > PARTIAL_BYTES_MAX {
            return Err(ReduceError::TooLarge(bytes.len()));
        }
        let (&version, rest) = bytes.split_first().ok_or(ReduceError::Corrupt("it is empty"))?;
        if version != PARTIAL_VERSION {
            return Err(ReduceError::Version { found: version, known: PARTIAL_VERSION });
        }
        let (repr, left): (PartialRepr, _) = postcard::take_from_bytes(rest).map_err(|_| ReduceError::DAMAGED)?;
        if left.is_empty() {
            return Self::from_repr(repr, None);
        }
        const BEYOND: ReduceError = ReduceError::Corrupt("it has trailing bytes");
        let (decimals, left): (DecimalsRepr, _) = postcard::take_from_bytes(left).map_err(|_| BEYOND)?;
        let (floats, left) = match repr.squares {
            Some(_) => postcard::take_from_bytes(left)
                .map(|(sums, left)| (Sums::from_repr(&sums), left))
                .map_err(|_| BEYOND)?,
            None => (Some(Sums::default()), left),
        };
        let has_decimals = decimals.count > 0 || decimals.lowest.is_some() || decimals.highest.is_some();
        if !has_decimals || !left.is_empty() {
            return Err(BEYOND);
        }
        let decimal_floats = floats.ok_or(BEYOND)?;
        Ok(Self { decimal_floats, ..Self::from_repr(repr, Some(decimals))? })
    }

    fn from_repr(repr: PartialRepr, decimals: Option<DecimalsRepr>) -> Result<Self, ReduceError> {
        const CONTRADICTION: ReduceError = ReduceError::Corrupt("it contradicts its reductions");
        let reductions: Vec<Reduction> = repr.reductions.into_iter().map(|WrittenReduction(written)| written).collect();
        let empty = Self::new(&reductions, &repr.inputs, repr.exact)?;
        let inputs = if empty.wants_inputs { repr.inputs.len() } else { 0 };
        let (lowest, highest) = decimals.as_ref().map_or((None, None), |repr| (repr.lowest, repr.highest));
        let extreme = |end, wanted: bool, repr: Option<ExtremeRepr>, decimal: Option<Decimal>| {
            if wanted {
                Extreme::from_repr(end, repr, inputs, decimal).map(Some).ok_or(CONTRADICTION)
            } else if repr.is_none() && decimal.is_none() {
                Ok(None)
            } else {
                Err(CONTRADICTION)
            }
        };
        let present = repr.sums.is_some() == empty.sums.is_some()
            && repr.squares.is_some() == empty.squares.is_some()
            && (repr.nodes.is_empty() || empty.moments.is_some())
            && repr.histogram.is_some() == empty.histogram.is_some()
            && matches!(repr.others, OthersRepr::None) == empty.others.is_empty();
        if !present {
            return Err(CONTRADICTION);
        }
        let sums = repr.sums.as_ref().map(|repr| Sums::from_repr(repr).ok_or(CONTRADICTION)).transpose()?;
        let squares = repr.squares.as_ref().map(|bytes| Squares::from_bytes(bytes).ok_or(CONTRADICTION)).transpose()?;
        let tree = || MomentTree::from_repr(&repr.nodes).ok_or(CONTRADICTION);
        let decimals = match decimals {
            Some(repr) if empty.sums.is_some() || repr.count == 0 => {
                DecimalSums::from_repr(&repr.sums, repr.count).ok_or(CONTRADICTION)?
            }
            Some(_) => return Err(CONTRADICTION),
            None => DecimalSums::default(),
        };
        let mut others = empty.others;
        match &repr.others {
            OthersRepr::None => {}
            OthersRepr::Sketch(sketch) => {
                others.absorb(0, &state_of_sketch(repr.count, Sketch::from_repr(sketch).ok_or(CONTRADICTION)?))?;
            }
            OthersRepr::States(states) => others.absorb(0, states)?,
        }
        Ok(Self {
            exact: repr.exact,
            decimals,
            decimal_floats: empty.decimal_floats,
            count: repr.count,
            truth: Truth { truths: repr.truths, falsehoods: repr.falsehoods },
            sums,
            squares,
            moments: empty.moments.is_some().then(tree).transpose()?,
            lowest: extreme(End::Lowest, empty.lowest.is_some(), repr.lowest, lowest)?,
            highest: extreme(End::Highest, empty.highest.is_some(), repr.highest, highest)?,
            histogram: match (empty.histogram, repr.histogram) {
                (Some(histogram), Some(repr)) => Some(histogram.with_repr(repr).ok_or(CONTRADICTION)?),
                _ => None,
            },
            others,
            reductions,
            inputs: repr.inputs,
            wants_inputs: empty.wants_inputs,
            wants_numbers: empty.wants_numbers,
            takes_dates: empty.takes_dates,
            takes_strings: empty.takes_strings,
            wants_booleans: empty.wants_booleans,
            scratch: empty.scratch,
        })
    }
}
