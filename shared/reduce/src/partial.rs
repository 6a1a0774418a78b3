//! The serialization of partials: one version byte, then postcard.

use super::aggregators::state_of_sketch;
use super::bounded::bounded;
use super::decimals::{DecimalSums, DecimalsForm};
use super::error::ReduceError;
use super::extremes::{End, Extreme, ExtremeForm};
use super::histogram::HistogramForm;
use super::limits::{INPUTS_MAX, PARTIAL_BYTES_MAX, REDUCTIONS_MAX};
use super::moments::{MomentTree, NodeForm};
use super::set::{ReducerSet, Truth};
use super::sketch::{Sketch, SketchForm};
use super::sum::{Squares, Sums, SumsForm};
use quipu_spec::decimal::Decimal;
use quipu_spec::job::{QuantileMethod, Reduction};
use serde::{Deserialize, Serialize};

/// The version of the encoding below. Raise it when any aggregator or encoding changes.
const PARTIAL_VERSION: u8 = 2;

/// Most nodes of the tree of blocks. A shard has at most a hundred, and shards are merged as they arrive.
const NODES_MAX: usize = 1 << 18;

/// The encoding of a reduction, as its index in this list. Append new variants at the end, and never remove one.
#[derive(Serialize, Deserialize)]
#[serde(remote = "Reduction")]
pub(super) enum ReductionForm {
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
}

#[derive(Serialize, Deserialize)]
struct WrittenReduction(#[serde(with = "ReductionForm")] Reduction);

#[derive(Serialize, Deserialize)]
struct PartialForm {
    #[serde(deserialize_with = "bounded::<_, _, REDUCTIONS_MAX>")]
    reductions: Vec<WrittenReduction>,
    #[serde(deserialize_with = "bounded::<_, _, INPUTS_MAX>")]
    inputs: Vec<String>,
    exact: bool,
    count: u64,
    truths: u64,
    falsehoods: u64,
    sums: Option<SumsForm>,
    squares: Option<Vec<u8>>,
    #[serde(deserialize_with = "bounded::<_, _, NODES_MAX>")]
    nodes: Vec<NodeForm>,
    lowest: Option<ExtremeForm>,
    highest: Option<ExtremeForm>,
    histogram: Option<HistogramForm>,
    others: OthersForm,
}

/// The states of the reductions that use the aggregators of groups.
#[derive(Serialize, Deserialize)]
enum OthersForm {
    None,
    /// Read but never written. Stores may hold quantiles in this older encoding, which keeps no values.
    Sketch(SketchForm),
    States(bytes::Bytes),
}

impl ReducerSet {
    /// Serializes the partial. The same rows give the same bytes, whatever the order of pushing and merging.
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut states = Vec::new();
        self.others.write(0, &mut states);
        let form = PartialForm {
            reductions: self.reductions.iter().cloned().map(WrittenReduction).collect(),
            inputs: self.inputs.clone(),
            exact: self.exact,
            count: self.count,
            truths: self.truth.truths,
            falsehoods: self.truth.falsehoods,
            sums: self.sums.as_ref().map(Sums::to_form),
            squares: self.squares.as_ref().map(Squares::to_bytes),
            nodes: self.moments.as_ref().map(MomentTree::to_form).unwrap_or_default(),
            lowest: self.lowest.as_ref().and_then(Extreme::to_form),
            highest: self.highest.as_ref().and_then(Extreme::to_form),
            histogram: self.histogram.as_ref().map(super::histogram::Histogram::to_form),
            others: if self.others.is_empty() { OthersForm::None } else { OthersForm::States(states.into()) },
        };
        // Writing to memory cannot fail, and every length is known.
        let bytes = postcard::to_extend(&form, vec![PARTIAL_VERSION]).unwrap_or_default();
        let (sums, count) = self.decimals.to_form();
        let [lowest, highest] = [&self.lowest, &self.highest].map(|extreme| extreme.as_ref()?.decimal());
        if count == 0 && lowest.is_none() && highest.is_none() {
            return bytes;
        }
        let bytes = postcard::to_extend(&DecimalsForm { sums, count, lowest, highest }, bytes).unwrap_or_default();
        match self.squares {
            Some(_) => postcard::to_extend(&self.decimal_floats.to_form(), bytes).unwrap_or_default(),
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
    /// If [`ReducerSet::to_bytes`] of this version could not have written the bytes. Memory stays within a small
    /// multiple of the input, whatever lengths it claims.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, ReduceError> {
        if bytes.len() > PARTIAL_BYTES_MAX {
            return Err(ReduceError::TooLarge(bytes.len()));
        }
        let (&version, rest) = bytes.split_first().ok_or(ReduceError::Corrupt("it is empty"))?;
        if version != PARTIAL_VERSION {
            return Err(ReduceError::Version { found: version, known: PARTIAL_VERSION });
        }
        let (form, left): (PartialForm, _) = postcard::take_from_bytes(rest).map_err(|_| ReduceError::DAMAGED)?;
        if left.is_empty() {
            return Self::from_form(form, None);
        }
        const BEYOND: ReduceError = ReduceError::Corrupt("it has trailing bytes");
        let (decimals, left): (DecimalsForm, _) = postcard::take_from_bytes(left).map_err(|_| BEYOND)?;
        let (floats, left) = match form.squares {
            Some(_) => postcard::take_from_bytes(left)
                .map(|(sums, left)| (Sums::from_form(&sums), left))
                .map_err(|_| BEYOND)?,
            None => (Some(Sums::default()), left),
        };
        let has_decimals = decimals.count > 0 || decimals.lowest.is_some() || decimals.highest.is_some();
        if !has_decimals || !left.is_empty() {
            return Err(BEYOND);
        }
        let decimal_floats = floats.ok_or(BEYOND)?;
        Ok(Self { decimal_floats, ..Self::from_form(form, Some(decimals))? })
    }

    fn from_form(form: PartialForm, decimals: Option<DecimalsForm>) -> Result<Self, ReduceError> {
        const CONTRADICTION: ReduceError = ReduceError::Corrupt("it contradicts its reductions");
        let reductions: Vec<Reduction> = form.reductions.into_iter().map(|WrittenReduction(written)| written).collect();
        let empty = Self::new(&reductions, &form.inputs, form.exact)?;
        let inputs = if empty.wants_inputs { form.inputs.len() } else { 0 };
        let (lowest, highest) = decimals.as_ref().map_or((None, None), |form| (form.lowest, form.highest));
        let extreme = |end, wanted: bool, form: Option<ExtremeForm>, decimal: Option<Decimal>| {
            if wanted {
                Extreme::from_form(end, form, inputs, decimal).map(Some).ok_or(CONTRADICTION)
            } else if form.is_none() && decimal.is_none() {
                Ok(None)
            } else {
                Err(CONTRADICTION)
            }
        };
        let present = form.sums.is_some() == empty.sums.is_some()
            && form.squares.is_some() == empty.squares.is_some()
            && (form.nodes.is_empty() || empty.moments.is_some())
            && form.histogram.is_some() == empty.histogram.is_some()
            && matches!(form.others, OthersForm::None) == empty.others.is_empty();
        if !present {
            return Err(CONTRADICTION);
        }
        let sums = form.sums.as_ref().map(|form| Sums::from_form(form).ok_or(CONTRADICTION)).transpose()?;
        let squares = form.squares.as_ref().map(|bytes| Squares::from_bytes(bytes).ok_or(CONTRADICTION)).transpose()?;
        let tree = || MomentTree::from_form(&form.nodes).ok_or(CONTRADICTION);
        let decimals = match decimals {
            Some(form) if empty.sums.is_some() || form.count == 0 => {
                DecimalSums::from_form(&form.sums, form.count).ok_or(CONTRADICTION)?
            }
            Some(_) => return Err(CONTRADICTION),
            None => DecimalSums::default(),
        };
        let mut others = empty.others;
        match &form.others {
            OthersForm::None => {}
            OthersForm::Sketch(sketch) => {
                others.absorb(0, &state_of_sketch(form.count, Sketch::from_form(sketch).ok_or(CONTRADICTION)?))?;
            }
            OthersForm::States(states) => others.absorb(0, states)?,
        }
        Ok(Self {
            exact: form.exact,
            decimals,
            decimal_floats: empty.decimal_floats,
            count: form.count,
            truth: Truth { truths: form.truths, falsehoods: form.falsehoods },
            sums,
            squares,
            moments: empty.moments.is_some().then(tree).transpose()?,
            lowest: extreme(End::Lowest, empty.lowest.is_some(), form.lowest, lowest)?,
            highest: extreme(End::Highest, empty.highest.is_some(), form.highest, highest)?,
            histogram: match (empty.histogram, form.histogram) {
                (Some(histogram), Some(form)) => Some(histogram.with_form(form).ok_or(CONTRADICTION)?),
                _ => None,
            },
            others,
            reductions,
            inputs: form.inputs,
            wants_inputs: empty.wants_inputs,
            wants_numbers: empty.wants_numbers,
            takes_dates: empty.takes_dates,
            takes_strings: empty.takes_strings,
            wants_booleans: empty.wants_booleans,
            scratch: empty.scratch,
        })
    }
}
