//! Sweeps: the Cartesian product of axes, in which the last axis varies fastest.

use super::axis::{Points, PointsKind};
use super::error::SourceError;
use super::text::check_names;
use super::{AXES_MAX, ROWS_MAX, RowSource, begin_block, booleans, codes, floats, ints, longest_text};
use multiversion::multiversion;
use quipu_spec::BLOCK_ROWS;
use quipu_spec::block::{Block, Column};
use quipu_spec::job::{Axis, ColumnType};
use std::sync::{Arc, OnceLock};

/// The maximum length of an axis whose points are cached in `last_points`.
const TABLE_POINTS_MAX: u64 = 1 << 17;

/// The points of a sweep.
#[derive(Clone, Debug)]
pub struct SweepSource {
    variables: Vec<String>,
    types: Vec<ColumnType>,
    walks: Vec<Walk>,
    rows: u64,
    /// A cache of the fastest-varying axis's points. Used only if they need a division and are read several times.
    last_points: Option<OnceLock<Vec<f64>>>,
}

/// The points of an axis, and its stride in a grid.
#[derive(Clone, Debug)]
pub(crate) struct Walk {
    points: Arc<Points>,
    /// The number of consecutive rows that share one value of this axis: the product of the later axes' lengths.
    stride: u64,
}

impl SweepSource {
    /// Creates a sweep over `axes`.
    ///
    /// # Errors
    /// If a name or value is invalid, or there are too many points.
    pub fn new(axes: &[Axis]) -> Result<Self, SourceError> {
        let variables = check_names("axis", AXES_MAX, axes.iter().map(|axis| &axis.name))?;
        let mut walks = Vec::with_capacity(axes.len());
        for axis in axes {
            let points = Arc::new(Points::new(&axis.name, &axis.values)?);
            walks.push(Walk { points, stride: 1 });
        }
        let mut rows = 1_u64;
        for walk in walks.iter_mut().rev() {
            walk.stride = rows;
            rows = rows.saturating_mul(walk.points.len);
        }
        if rows > ROWS_MAX {
            let lengths: Vec<String> = walks.iter().map(|walk| walk.points.len.to_string()).collect();
            return Err(SourceError::TooMany { what: "rows", found: lengths.join(" x "), max: ROWS_MAX });
        }
        let types = walks.iter().map(|walk| walk.points.column_type()).collect();
        let is_tabulated = walks.iter().rfind(|walk| walk.points.len > 1).is_some_and(|Walk { points, .. }| {
            matches!(points.kind, PointsKind::Floats { divisor, .. } if divisor != 1.0)
                && points.len <= TABLE_POINTS_MAX.min(rows / 4)
        });
        Ok(Self { variables, types, walks, rows, last_points: is_tabulated.then(OnceLock::new) })
    }

    /// Returns the number of points of each axis.
    pub(crate) fn lens(&self) -> Vec<u64> {
        self.walks.iter().map(|walk| walk.points.len).collect()
    }

    pub(crate) fn walk(&self, axis: usize) -> Walk {
        self.walks[axis].clone()
    }
}

impl RowSource for SweepSource {
    fn variables(&self) -> &[String] {
        &self.variables
    }

    fn column_types(&self) -> &[ColumnType] {
        &self.types
    }

    fn rows(&self) -> u64 {
        self.rows
    }

    fn text_bytes_max(&self) -> u64 {
        let text_bytes = |walk: &Walk| match &walk.points.kind {
            PointsKind::List(values) => longest_text(values),
            PointsKind::Ints { .. } | PointsKind::Floats { .. } => 0,
        };
        self.walks.iter().map(text_bytes).sum()
    }

    fn sweep(&self) -> Option<(&SweepSource, usize)> {
        Some((self, self.walks.len()))
    }

    fn fill(&self, first_row: u64, len: usize, block: &mut Block) {
        begin_block(block, self.walks.len(), first_row, len);
        for (walk, column) in self.walks.iter().zip(&mut block.columns) {
            match &self.last_points {
                Some(points) if walk.stride == 1 && walk.points.len > 1 => {
                    walk.fill_list(first_row, len, floats(column), points.get_or_init(|| walk.all_floats()));
                }
                _ => walk.fill_column(first_row, len, column),
            }
        }
    }
}

/// Writes `start + (base + k) * step` for each k, for at most one block of rows.
#[multiversion(targets("x86_64+avx512f+avx512bw+avx512dq+avx512vl", "x86_64+avx2"))]
fn write_floats(out: &mut [f64], start: f64, base: f64, step: f64) {
    for (slot, k) in out.iter_mut().zip(0..BLOCK_ROWS as i32) {
        *slot = start + (base + f64::from(k)) * step;
    }
}

/// Divides each value by `divisor`. Most float axes need no division, so it is a separate pass, made while the values
/// are still in cache.
#[multiversion(targets("x86_64+avx512f+avx512bw+avx512dq+avx512vl", "x86_64+avx2"))]
fn divide(out: &mut [f64], divisor: f64) {
    for slot in out {
        *slot /= divisor;
    }
}

/// Writes `first + k * step` for each k.
#[multiversion(targets("x86_64+avx512f+avx512bw+avx512dq+avx512vl", "x86_64+avx2"))]
fn write_ints(out: &mut [i64], first: i64, step: i64) {
    let mut value = first;
    for slot in out {
        *slot = value;
        value = value.wrapping_add(step);
    }
}

impl Walk {
    /// Returns a copy of this axis with another stride, for use in a subgrid.
    pub(crate) fn with_stride(&self, stride: u64) -> Self {
        Self { stride, ..self.clone() }
    }

    fn all_floats(&self) -> Vec<f64> {
        let mut column = Column::Float(Vec::new());
        self.fill_column(0, self.points.len as usize, &mut column);
        std::mem::take(floats(&mut column))
    }

    /// Fills `column` with this axis's values for the `len` rows starting at `first_row`.
    pub(crate) fn fill_column(&self, first_row: u64, len: usize, column: &mut Column) {
        match &self.points.kind {
            PointsKind::Ints { start, step } => {
                let at = |i: u64| start.wrapping_add((i as i64).wrapping_mul(*step));
                self.fill(first_row, len, ints(column), at, |i, out| {
                    write_ints(out, at(i), *step);
                });
            }
            PointsKind::Floats { start, step, divisor, last } => {
                let (start, step, divisor, count) = (*start, *step, *divisor, self.points.len);
                let at = |i: u64| match last {
                    Some(last) if i + 1 == count => *last,
                    _ => (start + i as f64 * step) / divisor,
                };
                self.fill(first_row, len, floats(column), at, |i, out| {
                    // Compute each index as the float `base` plus a 32-bit offset, because 32-bit ints convert to
                    // floats quickly. The sum is exact, because indexes stay below 2^53.
                    for (number, chunk) in out.chunks_mut(BLOCK_ROWS as usize).enumerate() {
                        let base = (i + number as u64 * BLOCK_ROWS) as f64;
                        write_floats(chunk, start, base, step);
                        if divisor != 1.0 {
                            divide(chunk, divisor);
                        }
                    }
                    if let Some(last) = last
                        && i + out.len() as u64 == count
                        && let Some(slot) = out.last_mut()
                    {
                        *slot = *last;
                    }
                });
            }
            PointsKind::List(Column::Int(list)) => self.fill_list(first_row, len, ints(column), list),
            PointsKind::List(Column::Float(list)) => self.fill_list(first_row, len, floats(column), list),
            PointsKind::List(Column::Boolean(list)) => self.fill_list(first_row, len, booleans(column), list),
            PointsKind::List(Column::String(list)) => {
                let run = |first: u64, out: &mut [u32]| {
                    out.iter_mut().zip(first as u32..).for_each(|(out, code)| *out = code);
                };
                self.fill(first_row, len, codes(column, list), |index| index as u32, run);
            }
            PointsKind::List(points @ (Column::Date(list) | Column::Timestamp(list))) => {
                let mut out = match column {
                    Column::Date(buffer) | Column::Timestamp(buffer) => std::mem::take(buffer),
                    _ => Vec::new(),
                };
                self.fill_list(first_row, len, &mut out, list);
                *column = if matches!(points, Column::Date(_)) { Column::Date(out) } else { Column::Timestamp(out) };
            }
            PointsKind::List(Column::Mixed(_) | Column::Decimal(_)) => {
                unreachable!("a list has values of one type, and no decimals")
            }
        }
    }

    /// Writes this axis's value for each row. `at(i)` returns the axis's point i, and `run(i, out)` fills `out` with
    /// consecutive points starting at point i.
    fn fill<T: Copy + Default>(
        &self,
        first_row: u64,
        rows: usize,
        out: &mut Vec<T>,
        at: impl Fn(u64) -> T,
        run: impl Fn(u64, &mut [T]),
    ) {
        out.resize(rows, T::default());
        let len = self.points.len;
        // The axis's values repeat with a fixed period. Compute the first period of the block, and copy it to the
        // remaining rows.
        let period = usize::try_from(len.saturating_mul(self.stride)).map_or(rows, |period| period.min(rows));
        let mut left = &mut out[..period];
        let mut index = first_row / self.stride % len;
        if self.stride == 1 {
            while !left.is_empty() {
                let n = usize::try_from(len - index).map_or(left.len(), |n| n.min(left.len()));
                let (now, later) = left.split_at_mut(n);
                run(index, now);
                left = later;
                index = 0;
            }
        } else {
            let mut stays = self.stride - first_row % self.stride;
            while !left.is_empty() {
                let n = usize::try_from(stays).map_or(left.len(), |n| n.min(left.len()));
                let (now, later) = left.split_at_mut(n);
                now.fill(at(index));
                left = later;
                stays = self.stride;
                index = if index + 1 == len { 0 } else { index + 1 };
            }
        }
        let mut done = period;
        while done < rows {
            let n = done.min(rows - done);
            out.copy_within(..n, done);
            done += n;
        }
    }

    fn fill_list<T: Copy + Default>(&self, first_row: u64, rows: usize, out: &mut Vec<T>, list: &[T]) {
        let run = |i: u64, out: &mut [T]| out.copy_from_slice(&list[i as usize..i as usize + out.len()]);
        self.fill(first_row, rows, out, |i| list[i as usize], run);
    }
}
