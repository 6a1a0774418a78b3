//! Summarises the columns of a table: nulls, minimum and maximum, examples.

use super::PartSlices;
use crate::cell::{CellKind, classify, is_null_word};
use crate::{TableError, TableReader, arrow_schema};
use quipu_columnar::{Decode, RowsRequest, default_type};
use quipu_kernel::calendar::{parse_date, parse_timestamp};
use quipu_kernel::memory::RunMemory;
use quipu_spec::block::{Block, RowError};
use quipu_spec::job::{ColumnType, Scalar, TableFormat, TableSchema};
use std::collections::{BTreeSet, HashSet};
use std::ops::Range;
use std::sync::Arc;

const EXAMPLES_MAX: usize = 3;

/// Per-column statistics for some rows of a table.
#[derive(Clone, Debug)]
pub struct TableSummary {
    /// The summary of each column; `None` for a column that formulas can't read.
    pub columns: Vec<Option<ColumnSummary>>,
    /// Number of rows with an invalid cell, or with too few or too many cells. The column statistics exclude these
    /// rows.
    pub failed: u64,
    /// The error of the first failed row.
    pub first_error: Option<RowError>,
}

/// The summary of a column.
#[derive(Clone, Debug, Default)]
pub struct ColumnSummary {
    /// The number of null cells.
    pub nulls: u64,
    /// The minimum and maximum, ignoring NaN. Texts are compared bytewise.
    pub range: Option<(Scalar, Scalar)>,
    /// The first few distinct values of the column.
    pub examples: Vec<Scalar>,
    /// The column's texts that commonly mean a missing value, such as `NA`.
    pub null_words: BTreeSet<String>,
    /// The type that all strings of the column look like, ignoring `null_words`: float (for any numbers), date,
    /// timestamp, or else string.
    pub looks_like: Option<ColumnType>,
}

fn is_less(one: &Scalar, other: &Scalar) -> bool {
    match (one, other) {
        (Scalar::Int(one), Scalar::Int(other))
        | (Scalar::Date(one), Scalar::Date(other))
        | (Scalar::Timestamp(one), Scalar::Timestamp(other)) => one < other,
        (Scalar::Float(one), Scalar::Float(other)) => one < other,
        (Scalar::Boolean(one), Scalar::Boolean(other)) => one < other,
        (Scalar::String(one), Scalar::String(other)) => one < other,
        (Scalar::Decimal(one), Scalar::Decimal(other)) => quipu_kernel::decimal::order(*one, *other).is_lt(),
        _ => false,
    }
}

impl ColumnSummary {
    fn add(&mut self, value: Scalar) {
        match &value {
            Scalar::Float(value) if value.is_nan() => return,
            Scalar::String(text) if self.looks_like != Some(ColumnType::String) => self.add_text(text),
            _ => {}
        }
        if self.examples.len() < EXAMPLES_MAX && !self.examples.contains(&value) {
            self.examples.push(value.clone());
        }
        match &mut self.range {
            None => self.range = Some((value.clone(), value)),
            Some((least, _)) if is_less(&value, least) => *least = value,
            Some((_, greatest)) if is_less(greatest, &value) => *greatest = value,
            Some(_) => {}
        }
    }

    fn add_text(&mut self, text: &str) {
        let kind = match text.as_bytes() {
            cell if is_null_word(cell) => return self.null_words.extend([text.trim().to_owned()]),
            cell if matches!(classify(cell), CellKind::Int | CellKind::Float) => ColumnType::Float,
            cell if parse_date(cell).is_some() => ColumnType::Date,
            cell if parse_timestamp(cell).is_some() => ColumnType::Timestamp,
            _ => ColumnType::String,
        };
        self.add_kind(kind);
    }

    fn add_kind(&mut self, kind: ColumnType) {
        self.looks_like = Some(if self.looks_like.is_none_or(|own| own == kind) { kind } else { ColumnType::String });
    }

    fn merge(&mut self, later: Self) {
        self.nulls += later.nulls;
        self.null_words.extend(later.null_words);
        later.looks_like.into_iter().for_each(|kind| self.add_kind(kind));
        let ends = later.range.into_iter().flat_map(<[Scalar; 2]>::from);
        later.examples.into_iter().chain(ends).for_each(|value| self.add(value));
    }
}

impl TableSummary {
    /// Returns an empty summary for a table with this schema.
    ///
    /// # Errors
    /// The schema is not valid.
    pub fn empty(schema: &TableSchema) -> Result<Self, TableError> {
        let types = arrow_schema(schema)?;
        let dotted = schema.columns.iter().filter_map(|column| column.name.split_once('.'));
        let outer: HashSet<&str> = dotted.map(|(outer, _)| outer).collect();
        let is_read = |index: usize| match &types {
            Some(types) => default_type(types.field(index).data_type()).is_some(),
            None => schema.format == TableFormat::Csv || !outer.contains(schema.columns[index].name.as_str()),
        };
        let columns = (0..schema.columns.len()).map(|index| is_read(index).then(ColumnSummary::default)).collect();
        Ok(Self { columns, failed: 0, first_error: None })
    }

    /// Summarises `rows`, reading them from `slices`.
    ///
    /// # Errors
    /// The rows can't be read.
    pub fn from_slices(
        slices: Arc<PartSlices>,
        schema: &TableSchema,
        rows: Range<u64>,
        memory: &Arc<RunMemory>,
    ) -> Result<Self, TableError> {
        Self::with_blocks(slices, schema, rows, memory, &mut |_| {})
    }

    /// Like [`Self::from_slices`], but also passes each block to `inspect`. The blocks contain only the columns that
    /// formulas can read.
    ///
    /// # Errors
    /// As [`Self::from_slices`].
    pub fn with_blocks(
        slices: Arc<PartSlices>,
        schema: &TableSchema,
        rows: Range<u64>,
        memory: &Arc<RunMemory>,
        inspect: &mut dyn FnMut(&Block),
    ) -> Result<Self, TableError> {
        let (mut summary, mut block) = (Self::empty(schema)?, Block::default());
        let wanted: Vec<usize> = (0..summary.columns.len()).filter(|index| summary.columns[*index].is_some()).collect();
        if schema.format.is_columnar() {
            let request = RowsRequest {
                wanted: &wanted,
                decode: Decode::Wanted,
                kept: None,
                whole_blocks: false,
                rows,
                predicates: &[],
            };
            let mut reader = slices.columnar_reader(Arc::default(), schema, request, memory)?;
            while reader.next_block(&mut block)?.is_some() {
                summary.add(&block);
                inspect(&block);
            }
        } else {
            let (bytes, _charge) = slices.records(schema, memory)?;
            let (mut reader, mut records) = (TableReader::new(schema, &wanted, &bytes, rows.start)?, Vec::new());
            while reader.next_block(&mut block, &mut records)? > 0 {
                summary.add(&block);
                inspect(&block);
            }
        }
        Ok(summary)
    }

    fn add(&mut self, block: &Block) {
        let mut is_good = vec![true; block.len];
        block.bad_rows.iter().for_each(|bad| is_good[(bad.row - block.first_row) as usize] = false);
        self.failed += block.bad_rows.len() as u64;
        self.first_error = self.first_error.take().or_else(|| block.bad_rows.first().cloned());
        for ((summary, values), nulls) in self.columns.iter_mut().flatten().zip(&block.columns).zip(&block.nulls) {
            for row in (0..block.len).filter(|row| is_good[*row]) {
                match nulls {
                    Some(nulls) if nulls[row] => summary.nulls += 1,
                    _ => summary.add(values.get(row)),
                }
            }
        }
    }

    /// Merges in the summary of the rows that follow this summary's rows.
    pub fn merge(&mut self, later: Self) {
        self.failed += later.failed;
        self.first_error = self.first_error.take().or(later.first_error);
        let pairs = self.columns.iter_mut().flatten().zip(later.columns.into_iter().flatten());
        pairs.for_each(|(own, later)| own.merge(later));
    }
}
