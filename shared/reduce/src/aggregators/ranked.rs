//! Aggregators that select values by row number or by rank. Among equal values, the one in the lowest row comes first.

use super::leaders::Leaders;
use super::{AggregateResult, AggregateRows, Aggregator, Numeric, included_rows};
use crate::ReduceError;
use crate::cells::{put_cells, put_input_cell, skip_cell, take_cell};
use crate::encoding::{SIGN, from_ordered_bits, ordered_bits, put, put_count, put_int, take, take_count, take_int};
use crate::extremes::InputCell;
use crate::json::write_cell_json;
use crate::limits::INPUTS_MAX;
use crate::prefetch::prefetch;
use quipu_kernel::{decimal, math, text};
use quipu_spec::block::Column;
use quipu_spec::decimal::Decimal;
use quipu_spec::job::{ColumnType, Reduction, Scalar};
use smallvec::SmallVec;
use std::cmp::Ordering;
use std::collections::VecDeque;
use std::sync::Arc;

fn text_bytes(cell: &InputCell) -> usize {
    if let InputCell::String(text) = cell { text.len() } else { 0 }
}

fn result_of(cell: Option<&InputCell>) -> AggregateResult {
    AggregateResult::Scalar(cell.cloned().map_or(Scalar::Empty, Into::into))
}

/// The aggregator of `first` and `last`.
#[derive(Clone, Debug)]
pub(super) struct EdgeAggregator {
    pub(super) last: bool,
}

impl EdgeAggregator {
    #[inline(always)]
    fn offer(&self, state: &mut Option<(u64, InputCell)>, row: u64, value: impl FnOnce() -> InputCell) {
        if state.as_ref().is_none_or(|(known, _)| (row > *known) == self.last) {
            *state = Some((row, value()));
        }
    }
}

impl Aggregator for EdgeAggregator {
    type State = Option<(u64, InputCell)>;

    #[inline(always)]
    fn add(&self, state: &mut Self::State, rows: &AggregateRows<'_>, row: usize) {
        let number = rows.number(row);
        // Each arm stores its cell directly. Moving a cell that was just built would stall on its stores.
        match &rows.values.column {
            Column::Int(all) => self.offer(state, number, || InputCell::Int(all[row])),
            Column::Float(all) => self.offer(state, number, || InputCell::Float(math::canonical(all[row]).to_bits())),
            Column::Timestamp(all) => self.offer(state, number, || InputCell::Timestamp(all[row])),
            column => self.offer(state, number, || column.get(row).into()),
        }
    }

    /// Selects the block's first or last row of each group.
    fn add_block(&self, states: &mut [Self::State], _: &AggregateRows<'_>, groups: &[u32]) -> Option<Vec<usize>> {
        // With more groups than rows, few rows could be ruled out.
        if states.len() > groups.len() {
            return None;
        }
        let (mut is_wanted, mut edges, mut len) = (vec![true; states.len()], vec![0; states.len()], 0);
        // Excluded rows share an entry, because nulls make a branch unpredictable.
        is_wanted.push(false);
        for step in 0..groups.len() {
            let Some(edge) = edges.get_mut(len) else { break };
            *edge = if self.last { groups.len() - 1 - step } else { step };
            len += usize::from(std::mem::take(&mut is_wanted[states.len().min(groups[*edge] as usize)]));
        }
        edges.truncate(len);
        Some(edges)
    }

    fn write(&self, state: &Self::State, out: &mut Vec<u8>) {
        out.push(state.is_some().into());
        if let Some((row, value)) = state {
            put_count(out, *row);
            put_input_cell(out, value);
        }
    }

    fn absorb(&self, state: &mut Self::State, bytes: &mut &[u8]) -> Option<()> {
        if take::<bool>(bytes)? {
            let (row, value) = (take_count(bytes)?, take_cell(bytes)?);
            self.offer(state, row, || value);
        }
        Some(())
    }

    fn short_result(&self, state: &Self::State, _: &Reduction) -> Option<(i64, u8)> {
        match state.as_ref()?.1 {
            InputCell::Int(int) | InputCell::Date(int) | InputCell::Timestamp(int) => Some((int, 0)),
            _ => None,
        }
    }

    fn result(&self, state: &Self::State, _: &Reduction) -> Result<AggregateResult, ReduceError> {
        Ok(result_of(state.as_ref().map(|(_, value)| value)))
    }

    fn heap_bytes(state: &Self::State) -> usize {
        state.as_ref().map_or(0, |(_, value)| text_bytes(value))
    }
}

/// The aggregator of `min` and `max` for 64-bit values. The state is an integer sort key. For `min` the key's bits are
/// inverted, so both reductions keep the greatest key.
#[derive(Clone, Debug)]
pub(super) struct BoundAggregator {
    pub(super) highest: bool,
    pub(super) ty: ColumnType,
}

impl BoundAggregator {
    #[inline(always)]
    fn directed(&self, x: i64) -> i64 {
        if self.highest { x } else { !x }
    }
}

impl Aggregator for BoundAggregator {
    type State = Option<i64>;

    #[inline(always)]
    fn add(&self, state: &mut Option<i64>, rows: &AggregateRows<'_>, row: usize) {
        self.add_quickly(state, Numeric::at(rows.values, row));
    }

    #[inline(always)]
    fn add_quickly(&self, state: &mut Option<i64>, x: Numeric) -> bool {
        *state = Some(state.unwrap_or(i64::MIN).max(match x {
            Numeric::Int(x) => self.directed(x),
            // NaN gets the greatest key, so it wins for both `min` and `max`. That key decodes to NaN in both cases.
            Numeric::Float(x) if x.is_nan() => i64::MAX,
            Numeric::Float(x) => self.directed((ordered_bits(x) ^ SIGN).cast_signed()),
        }));
        true
    }

    fn write(&self, state: &Option<i64>, out: &mut Vec<u8>) {
        out.push(state.is_some().into());
        state.iter().for_each(|key| put_int(out, *key));
    }

    fn absorb(&self, state: &mut Option<i64>, bytes: &mut &[u8]) -> Option<()> {
        match bytes.split_off_first()? {
            0 => {}
            1 => *state = Some(state.unwrap_or(i64::MIN).max(take_int(bytes)?)),
            _ => return None,
        }
        Some(())
    }

    fn short_result(&self, state: &Option<i64>, _: &Reduction) -> Option<(i64, u8)> {
        let is_int = matches!(self.ty, ColumnType::Int | ColumnType::Date | ColumnType::Timestamp);
        is_int.then_some((self.directed((*state)?), 0))
    }

    fn result(&self, state: &Option<i64>, _: &Reduction) -> Result<AggregateResult, ReduceError> {
        Ok(match (state.map(|x| self.directed(x)), self.ty) {
            (Some(x), ColumnType::Int | ColumnType::Boolean) => AggregateResult::Scalar(Scalar::Int(x)),
            (Some(x), ColumnType::Date) => AggregateResult::Scalar(Scalar::Date(x)),
            (Some(x), ColumnType::Timestamp) => AggregateResult::Scalar(Scalar::Timestamp(x)),
            (x, _) => x.map(|x| from_ordered_bits(x.cast_unsigned() ^ SIGN)).into(),
        })
    }
}

/// Compares two strings, or two numbers. Numbers of different types are compared without rounding, and NaN is greater
/// than every other number.
#[inline]
fn order(a: &InputCell, b: &InputCell) -> Ordering {
    use InputCell::{Date, Decimal as Dec, Float, Int, Timestamp};
    let found = match (a, b) {
        (Float(a), Float(b)) => {
            let [a, b] = [a, b].map(|bits| ordered_bits(f64::from_bits(*bits) + 0.0));
            Some(a.cmp(&b))
        }
        (Int(a), Int(b)) | (Date(a), Date(b)) | (Timestamp(a), Timestamp(b)) => Some(a.cmp(b)),
        (InputCell::String(a), InputCell::String(b)) => Some(a.cmp(b)),
        (Dec(a), Dec(b)) => Some(decimal::order(*a, *b)),
        (Int(a), Float(b)) => math::order(*a, f64::from_bits(*b)),
        (Dec(a), Float(b)) => decimal::order_float(*a, f64::from_bits(*b)),
        (Int(a), Dec(b)) => Decimal::new((*a).into(), 0).map(|a| decimal::order(a, *b)),
        (Float(_), Int(_) | Dec(_)) | (Dec(_), Int(_)) => Some(order(b, a).reverse()),
        _ => Some(Ordering::Equal),
    };
    found.unwrap_or(Ordering::Less)
}

/// The aggregator of `top` and `bottom`. If `rows` is `None`, its result is only the highest or lowest value.
#[derive(Clone, Debug)]
pub(super) struct RankedAggregator {
    highest: bool,
    rows: Option<u32>,
    /// The name of each input as a JSON key, with its colon and the comma before it.
    labels: Arc<[String]>,
}

/// A row's encoded input cells are stored inline, without a heap allocation, up to this many bytes.
const INLINE_BYTES: usize = 24;

#[derive(Clone, Debug)]
struct RankedRow {
    value: InputCell,
    row: u64,
    /// The row's input cells, encoded as they are in a partial.
    inputs: SmallVec<[u8; INLINE_BYTES]>,
}

impl RankedRow {
    fn heap_bytes(&self) -> usize {
        if self.inputs.spilled() { self.inputs.capacity() } else { 0 }
    }
}

/// The highest (for `top`) or lowest (for `bottom`) rows so far, in rank order.
#[derive(Clone, Debug, Default)]
pub(super) struct RankedRows {
    rows: VecDeque<RankedRow>,
    input_bytes: usize,
    /// The last value in `rows` once that list is full. Comparing with it rejects most rows without reading the list.
    worst: Threshold,
}

#[derive(Clone, Copy, Debug, Default)]
enum Threshold {
    #[default]
    None,
    Float(f64),
    Int(i64),
    Decimal(Decimal),
}

impl Threshold {
    fn new(value: &InputCell) -> Self {
        match *value {
            InputCell::Float(bits) => Self::Float(f64::from_bits(bits)),
            InputCell::Int(int) | InputCell::Date(int) | InputCell::Timestamp(int) => Self::Int(int),
            InputCell::Decimal(x) => Self::Decimal(x),
            _ => Self::None,
        }
    }
}

impl RankedAggregator {
    pub(super) fn new(highest: bool, rows: Option<u32>, inputs: &[String]) -> Self {
        let label = |(index, name): (usize, &String)| {
            format!("{}{}:", if index > 0 { "," } else { "" }, serde_json::Value::from(name.as_str()))
        };
        Self { highest, rows, labels: inputs.iter().enumerate().map(label).collect() }
    }

    fn rows_max(&self) -> usize {
        self.rows.unwrap_or(1) as usize
    }

    /// Returns the ordering of a worse value relative to a better one: `Less` for `top`, and `Greater` for `bottom`.
    fn losing_order(&self) -> Ordering {
        if self.highest { Ordering::Less } else { Ordering::Greater }
    }

    #[inline]
    fn offer(
        &self,
        state: &mut RankedRows,
        value: InputCell,
        row: u64,
        inputs: impl FnOnce() -> SmallVec<[u8; INLINE_BYTES]>,
    ) {
        let is_better = |known: &RankedRow| {
            let by_value = if self.highest { order(&value, &known.value) } else { order(&known.value, &value) };
            by_value.then(known.row.cmp(&row)).is_lt()
        };
        if state.rows.len() >= self.rows_max() {
            if state.rows.back().is_some_and(is_better) {
                return;
            }
            state.input_bytes -= state.rows.pop_back().map_or(0, |worst| worst.heap_bytes());
        }
        let index = state.rows.partition_point(is_better);
        let ranked = RankedRow { value, row, inputs: inputs() };
        state.input_bytes += ranked.heap_bytes();
        if state.rows.capacity() == 0 {
            state.rows.reserve_exact(self.rows_max().min(4));
        }
        state.rows.insert(index, ranked);
        state.worst = state.rows.get(self.rows_max() - 1).map_or(Threshold::None, |worst| Threshold::new(&worst.value));
    }
}

impl Aggregator for RankedAggregator {
    type State = RankedRows;

    #[inline]
    fn add(&self, state: &mut RankedRows, rows: &AggregateRows<'_>, row: usize) {
        let columns = if self.rows.is_some() { rows.block.columns.len() } else { 0 };
        let inputs = || {
            let mut cells = Vec::with_capacity(4 * INLINE_BYTES);
            put_cells(&mut cells, rows.block, columns, row);
            SmallVec::from_slice(&cells)
        };
        let value = match rows.values.column.get(row) {
            Scalar::Boolean(x) => InputCell::Int(x.into()),
            value => value.into(),
        };
        self.offer(state, value, rows.number(row), inputs);
    }

    #[inline(always)]
    fn add_quickly(&self, state: &mut RankedRows, x: Numeric) -> bool {
        let order = match (state.worst, x) {
            (Threshold::Float(worst), Numeric::Float(x)) => x.partial_cmp(&worst),
            (Threshold::Int(worst), Numeric::Int(x)) => Some(x.cmp(&worst)),
            _ => None,
        };
        order == Some(self.losing_order())
    }

    #[inline(always)]
    fn add_decimal(&self, state: &mut RankedRows, x: Decimal) -> bool {
        matches!(state.worst, Threshold::Decimal(worst) if decimal::order(x, worst) == self.losing_order())
    }

    fn add_all(&self, state: &mut RankedRows, column: &Column) -> bool {
        // Skip a block in which no row ranks above the worst kept row.
        match (state.worst, column) {
            (Threshold::Float(worst), Column::Float(all)) => {
                let (least, greatest, has_nan) = crate::kernels::bounds(all, crate::lanes::Dense);
                !has_nan && if self.highest { greatest < worst } else { least > worst }
            }
            (Threshold::Int(worst), Column::Int(all) | Column::Date(all) | Column::Timestamp(all)) => {
                let (least, greatest) = quipu_kernel::columns::bounds(all);
                if self.highest { greatest < worst } else { least > worst }
            }
            _ => false,
        }
    }

    /// Selects the strings of a single group that can be among its best rows, without copying any.
    fn add_block(&self, states: &mut [RankedRows], rows: &AggregateRows<'_>, groups: &[u32]) -> Option<Vec<usize>> {
        let ([state], Column::String(texts)) = (states, &rows.values.column) else { return None };
        let by_rank = |a: &str, b: &str| if self.highest { b.cmp(a) } else { a.cmp(b) };
        let mut best = included_rows(groups);
        if let Some(RankedRow { value: InputCell::String(worst), row: known, .. }) = state.rows.get(self.rows_max() - 1)
        {
            let flip = if self.highest { u64::MAX } else { 0 };
            let (heads, bound) = (text::heads(texts), text::head(worst.as_bytes()) ^ flip);
            best.retain(|row| heads[*row] ^ flip <= bound);
            best.retain(|row| by_rank(&texts[*row], worst).then_with(|| rows.number(*row).cmp(known)).is_le());
        }
        if best.len() > self.rows_max() {
            best.select_nth_unstable_by(self.rows_max() - 1, |a, b| by_rank(&texts[*a], &texts[*b]).then(a.cmp(b)));
            best.truncate(self.rows_max());
        }
        Some(best)
    }

    fn leaders(&self) -> Option<Leaders> {
        Leaders::new(self.highest, self.rows_max(), self.rows.is_some())
    }

    fn clear(state: &mut RankedRows) {
        state.rows.clear();
        (state.input_bytes, state.worst) = (0, Threshold::None);
    }

    fn write(&self, state: &RankedRows, out: &mut Vec<u8>) {
        put_count(out, state.rows.len() as u64);
        for ranked in &state.rows {
            put(out, &(&ranked.value, ranked.row));
            out.extend_from_slice(&ranked.inputs);
        }
    }

    fn absorb(&self, state: &mut RankedRows, bytes: &mut &[u8]) -> Option<()> {
        for _ in 0..take_count(bytes).filter(|rows| *rows <= self.rows_max() as u64)? {
            let (value, row) = (take_cell(bytes)?, take_count(bytes)?);
            let inputs = *bytes;
            for _ in 0..take_count(bytes).filter(|cells| *cells <= INPUTS_MAX as u64)? {
                skip_cell(bytes)?;
            }
            let loses = match Threshold::new(&value) {
                Threshold::None => false,
                Threshold::Float(x) => self.add_quickly(state, Numeric::Float(x)),
                Threshold::Int(x) => self.add_quickly(state, Numeric::Int(x)),
                Threshold::Decimal(x) => self.add_decimal(state, x),
            };
            if !loses {
                self.offer(state, value, row, || SmallVec::from_slice(&inputs[..inputs.len() - bytes.len()]));
            }
        }
        Some(())
    }

    fn result(&self, state: &RankedRows, _: &Reduction) -> Result<AggregateResult, ReduceError> {
        if self.rows.is_none() {
            return Ok(result_of(state.rows.front().map(|best| &best.value)));
        }
        let mut json = Vec::new();
        self.text_result(state, &mut json).ok_or(ReduceError::DAMAGED)?;
        String::from_utf8(json).map(AggregateResult::Json).map_err(|_| ReduceError::DAMAGED)
    }

    fn text_result(&self, state: &RankedRows, out: &mut Vec<u8>) -> Option<()> {
        self.rows?;
        out.push(b'[');
        for (rank, ranked) in state.rows.iter().enumerate() {
            out.extend((rank > 0).then_some(b','));
            out.extend_from_slice(br#"{"value":"#);
            write_cell_json(out, &ranked.value)?;
            out.extend_from_slice(br#","row":"#);
            serde_json::to_writer(&mut *out, &ranked.row).ok()?;
            out.extend_from_slice(br#","inputs":{"#);
            let mut cells = &ranked.inputs[..];
            for index in 0..take_count(&mut cells).filter(|cells| *cells <= INPUTS_MAX as u64)? {
                let cell = take_cell(&mut cells)?;
                if let Some(label) = self.labels.get(index as usize) {
                    out.extend_from_slice(label.as_bytes());
                    write_cell_json(out, &cell)?;
                }
            }
            out.extend_from_slice(b"}}");
        }
        out.push(b']');
        Some(())
    }

    fn prefetch_heap(state: &RankedRows) {
        [state.rows.front(), state.rows.back()].into_iter().flatten().for_each(prefetch);
    }

    fn heap_bytes(state: &RankedRows) -> usize {
        state.rows.capacity() * size_of::<RankedRow>() + state.input_bytes
    }
}
