//! Sorts and limits blocks of results, and writes them in a job's format.

use super::columnar::column_bytes;
use super::spilled_rows::{SpilledRows, encoded_keys};
use quipu_kernel::decimal;
use quipu_reduce::{ReduceError, RowsSink, RunStorage};
use quipu_spec::BLOCK_ROWS;
use quipu_spec::block::{Block, Column, RowState, Values};
use quipu_spec::job::{ColumnType, RowFormat};
use quipu_table::render::{
    ColumnarWriter, OutputCell, OutputColumns, OutputLayout, RowRenderer, RowText, columnar_header,
};
use std::cmp::Ordering;

/// The size in bytes at which a Parquet row group ends.
const ROW_GROUP_BYTES: u64 = 32 << 20;
const BLOCK: usize = BLOCK_ROWS as usize;

/// A column to sort by.
#[derive(Clone, Copy, Debug)]
pub(super) struct SortColumn {
    pub(super) index: usize,
    pub(super) descending: bool,
}

/// Sorts, limits and writes result rows. It accepts blocks of any size but writes whole blocks, so that the output does
/// not depend on how the input was chunked.
pub(super) struct SortedRows<'a> {
    sort: &'a [SortColumn],
    /// The number of rows that the limit still allows.
    rows_left: usize,
    bytes_max: u64,
    pending: Block,
    pending_bytes: u64,
    /// Whether `pending` starts with `limit` sorted rows. A later row is kept only if it sorts before the last of them.
    has_threshold: bool,
    types: Vec<ColumnType>,
    /// The storage to which a sort may spill. Without it, the rows must fit in `bytes_max`.
    storage: Option<&'a dyn RunStorage>,
    /// All rows of a sort, once they have exceeded the storage's limit.
    spilled: Option<SpilledRows<'a>>,
    written: u64,
    renderer: RowRenderer,
    writer: Option<ColumnarWriter>,
    out: RowsSink<'a>,
}

impl<'a> SortedRows<'a> {
    /// Creates a writer for blocks of `columns`. The first `shown` columns are written, and the others only serve as
    /// sort keys.
    pub(super) fn new(
        (columns, shown): (&[(String, ColumnType)], usize),
        format: RowFormat,
        sort: &'a [SortColumn],
        limit: Option<u64>,
        (bytes_max, storage): (u64, Option<&'a dyn RunStorage>),
        out: RowsSink<'a>,
    ) -> Result<Self, ReduceError> {
        let layout = OutputLayout::chosen((0..shown).map(OutputCell::Input).collect(), Vec::new(), 0);
        let names: Vec<String> = columns.iter().map(|(name, _)| name.clone()).collect();
        let renderer = RowRenderer::new(&names, &layout, format);
        let mut writer = None;
        if format.is_columnar() {
            let output = OutputColumns::for_inputs(columns, &layout, Vec::new());
            out(&columnar_header(format, &output).map_err(|error| ReduceError::Write(error.to_string()))?)?;
            writer = ColumnarWriter::new(format, output).map_err(|error| ReduceError::Write(error.to_string()))?;
        } else {
            out(&renderer.header().unwrap_or_default())?;
        }
        let empty = columns.iter().map(|(_, ty)| Column::from_type(*ty)).collect();
        let pending = Block { columns: empty, nulls: vec![Some(Vec::new()); columns.len()], ..Block::default() };
        let rows_left = limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX);
        Ok(Self {
            sort,
            rows_left,
            bytes_max,
            pending,
            pending_bytes: 0,
            has_threshold: false,
            types: columns.iter().map(|(_, ty)| *ty).collect(),
            storage,
            spilled: None,
            written: 0,
            renderer,
            writer,
            out,
        })
    }

    pub(super) fn push(&mut self, mut block: Block) -> Result<(), ReduceError> {
        if let Some(spilled) = &mut self.spilled {
            return spilled.push(block);
        }
        if let Some(rows) = self.candidates(&block).filter(|rows| rows.len() < block.len) {
            block = rows_of(&block, &rows);
        }
        self.pending_bytes += block.columns.iter().map(column_bytes).sum::<u64>();
        self.pending.len += block.len;
        self.pending.columns.iter_mut().zip(&mut block.columns).for_each(|(all, more)| all.append(more));
        for (all, more) in self.pending.nulls.iter_mut().flatten().zip(block.nulls) {
            all.extend(more.unwrap_or_else(|| vec![false; block.len]));
        }
        if self.sort.is_empty() && self.pending.len >= BLOCK {
            let rows: Vec<usize> = (0..self.pending.len).collect();
            let (whole, rest) = rows.split_at(rows.len() / BLOCK * BLOCK);
            self.write(whole)?;
            self.keep(rest);
        } else if self.pending.len > self.rows_left.saturating_mul(2).saturating_add(BLOCK) {
            self.keep(&self.order()?);
            self.has_threshold = true;
        }
        if let Some(storage) = self.storage
            && !self.sort.is_empty()
            && self.pending_bytes > self.bytes_max.min(storage.memory_bytes_max() as u64)
        {
            self.spill(storage)?;
        }
        if self.pending_bytes > self.bytes_max { Err(ReduceError::ResultTooLarge(self.bytes_max)) } else { Ok(()) }
    }

    fn spill(&mut self, storage: &dyn RunStorage) -> Result<(), ReduceError> {
        let spilled = self.spilled.insert(SpilledRows::new(self.sort, self.types.clone(), storage)?);
        for start in (0..self.pending.len).step_by(BLOCK) {
            spilled.push(rows_of(&self.pending, &Vec::from_iter(start..self.pending.len.min(start + BLOCK))))?;
        }
        self.keep(&[]);
        Ok(())
    }

    /// Returns the rows of `block` that may be within the limit, judging by the first sort key alone. Returns `None` if
    /// there is no usable threshold to compare that key with.
    fn candidates(&self, block: &Block) -> Option<Vec<usize>> {
        let (SortColumn { index, descending }, last) = (*self.sort.first()?, self.rows_left.checked_sub(1)?);
        if !self.has_threshold || self.pending.nulls[index].as_ref()?[last] {
            return None;
        }
        // Ignore the null flags: a null sorts after the threshold, so keeping or dropping its row is equally correct.
        let losing = Some(if descending { Ordering::Less } else { Ordering::Greater });
        let ties_lose = self.sort.len() == 1;
        let rows = |order: &dyn Fn(usize) -> Option<Ordering>| {
            let loses = |order| order == losing || (ties_lose && order == Some(Ordering::Equal));
            Some((0..block.len).filter(|row| !loses(order(*row))).collect())
        };
        match (&block.columns[index], &self.pending.columns[index]) {
            (Column::Int(new), Column::Int(kept))
            | (Column::Date(new), Column::Date(kept))
            | (Column::Timestamp(new), Column::Timestamp(kept)) => rows(&|row| new[row].partial_cmp(&kept[last])),
            (Column::Float(new), Column::Float(kept)) => rows(&|row| new[row].partial_cmp(&kept[last])),
            (Column::String(new), Column::String(kept)) => rows(&|row| new[row].partial_cmp(&kept[last])),
            (Column::Decimal(new), Column::Decimal(kept)) => {
                rows(&|row| Some(decimal::order(new.get(row), kept.get(last))))
            }
            _ => None,
        }
    }

    pub(super) fn finish(mut self) -> Result<(), ReduceError> {
        if let Some(spilled) = self.spilled.take() {
            self.sort = &[];
            spilled.finish(|block| self.push(block))?;
        }
        self.write(&self.order()?)?;
        let mut bytes = Vec::new();
        self.writer
            .iter_mut()
            .try_for_each(|writer| writer.finish(&mut bytes))
            .map_err(|error| ReduceError::Write(error.to_string()))?;
        (self.out)(&bytes)
    }

    /// Returns the indexes of the buffered rows in sort order, truncated to the limit. The sort is stable.
    fn order(&self) -> Result<Vec<usize>, ReduceError> {
        if self.sort.is_empty() {
            return Ok((0..self.pending.len.min(self.rows_left)).collect());
        }
        let keys = encoded_keys(&self.pending, self.sort)?;
        let mut rows = Vec::from_iter(0..self.pending.len);
        let compare = |a: &usize, b: &usize| keys.row(*a).cmp(&keys.row(*b)).then(a.cmp(b));
        if rows.len() > self.rows_left {
            rows.select_nth_unstable_by(self.rows_left, compare);
            rows.truncate(self.rows_left);
        }
        rows.sort_unstable_by(compare);
        Ok(rows)
    }

    fn keep(&mut self, rows: &[usize]) {
        self.pending = rows_of(&self.pending, rows);
        self.pending_bytes = self.pending.columns.iter().map(column_bytes).sum();
    }

    fn write(&mut self, rows: &[usize]) -> Result<(), ReduceError> {
        let rows = &rows[..rows.len().min(self.rows_left)];
        self.rows_left -= rows.len();
        for rows in rows.chunks(BLOCK) {
            let mut block = Block { first_row: self.written, ..rows_of(&self.pending, rows) };
            block.nulls.iter_mut().for_each(|nulls| drop(nulls.take_if(|nulls| !nulls.contains(&true))));
            let witness =
                [Values { first_row: self.written, states: vec![RowState::Valid; block.len], ..Values::default() }];
            self.written += block.len as u64;
            let mut bytes = Vec::new();
            if let Some(writer) = &mut self.writer {
                writer
                    .write_block(&block, &witness, &mut bytes)
                    .map_err(|error| ReduceError::Write(error.to_string()))?;
                if writer.buffered_bytes() >= ROW_GROUP_BYTES {
                    writer.finish(&mut bytes).map_err(|error| ReduceError::Write(error.to_string()))?;
                }
            } else {
                let (mut capacity, mut text) = (BLOCK, RowText::with_limit(BLOCK));
                while !self.renderer.render(&block, &witness, &mut text) {
                    if capacity as u64 > self.bytes_max {
                        return Err(ReduceError::ResultTooLarge(self.bytes_max));
                    }
                    capacity *= 4;
                    text.set_capacity(capacity);
                }
                bytes = text.into_bytes();
            }
            (self.out)(&bytes)?;
        }
        Ok(())
    }
}

pub(super) fn rows_of(block: &Block, rows: &[usize]) -> Block {
    let rows: Vec<u32> = rows.iter().map(|row| *row as u32).collect();
    let pick = |nulls: &Vec<bool>| rows.iter().map(|row| nulls[*row as usize]).collect();
    let nulls = block.nulls.iter().map(|nulls| nulls.as_ref().map(pick)).collect();
    Block {
        len: rows.len(),
        columns: block.columns.iter().map(|column| column.gather(&rows)).collect(),
        nulls,
        ..Block::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quipu_reduce::{RunFile, column_of_values};
    use quipu_spec::decimal::Decimal;
    use quipu_spec::job::Scalar;
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

    /// Storage whose files are in memory, and which counts them.
    #[derive(Default)]
    struct CountedFiles(AtomicUsize);

    #[derive(Debug)]
    struct MemoryFile(Vec<u8>);

    impl RunStorage for CountedFiles {
        fn memory_bytes_max(&self) -> usize {
            50_000
        }

        fn create(&self) -> Result<Box<dyn RunFile>, ReduceError> {
            self.0.fetch_add(1, Relaxed);
            Ok(Box::new(MemoryFile(Vec::new())))
        }
    }

    impl RunFile for MemoryFile {
        fn append(&mut self, bytes: &[u8]) -> Result<(), ReduceError> {
            self.0.extend_from_slice(bytes);
            Ok(())
        }

        fn read(&self, bytes: std::ops::Range<usize>) -> Result<Vec<u8>, ReduceError> {
            Ok(self.0[bytes].to_vec())
        }
    }

    fn lines(ty: ColumnType, sort: &[SortColumn], limit: Option<u64>) -> Vec<String> {
        let text = output(ty, RowFormat::Ndjson, sort, limit, None);
        String::from_utf8(text).unwrap().lines().map(String::from).collect()
    }

    /// Sorts rows of a key and a row number. The keys include ties, nulls, NaN, -0, and decimals whose scale and size
    /// change from block to block.
    fn output(
        ty: ColumnType,
        format: RowFormat,
        sort: &[SortColumn],
        limit: Option<u64>,
        storage: Option<&dyn RunStorage>,
    ) -> Vec<u8> {
        let key = |row: i64| match (row * 7_919 % 1_009, ty) {
            (..700, _) => Scalar::Empty,
            (700, ColumnType::Float) => Scalar::Float(f64::NAN),
            (701, ColumnType::Float) => Scalar::Float(if row % 2 == 0 { -0.0 } else { 0.0 }),
            (key, ColumnType::String) => Scalar::String("é".repeat(key as usize % 3) + &key.to_string()),
            (key, ColumnType::Boolean) => Scalar::Boolean(key % 2 == 0),
            (key, ColumnType::Date) => Scalar::Date(key),
            (key, ColumnType::Timestamp) => Scalar::Timestamp(-key),
            (key, ColumnType::Decimal(scale)) => {
                let units = i128::from(key) << (row / 9_000 * 70);
                Scalar::Decimal(Decimal::new(units, scale.unwrap_or((row / 4_000) as u8)).unwrap())
            }
            (key, _) => Scalar::Int(key),
        };
        let (columns, mut text) = ([("key".into(), ty), ("row".into(), ColumnType::Int)], Vec::new());
        let mut out = |bytes: &[u8]| {
            text.extend_from_slice(bytes);
            Ok(())
        };
        let mut rows = SortedRows::new((&columns, 2), format, sort, limit, (u64::MAX, storage), &mut out).unwrap();
        for numbers in (0..14).map(|block| block * 1_000..(block + 1) * 1_000) {
            let (keys, nulls) = column_of_values(ty, &mut numbers.clone().map(key));
            let columns = vec![keys, Column::Int(numbers.collect())];
            rows.push(Block { len: 1_000, columns, nulls: vec![nulls, None], ..Block::default() }).unwrap();
        }
        rows.finish().unwrap();
        text
    }

    #[test]
    fn spilling_does_not_change_the_output() {
        use ColumnType::{Boolean, Date, Decimal, Float, Int, String, Timestamp};
        for ty in [Int, Float, Boolean, String, Date, Timestamp, Decimal(Some(2)), Decimal(None)] {
            for (format, descending, limit) in [
                (RowFormat::Csv, false, None),
                (RowFormat::Parquet, true, None),
                (RowFormat::Arrow, false, Some(5_000)),
                (RowFormat::Ndjson, true, Some(3)),
            ] {
                let (sort, files) = (&[SortColumn { index: 0, descending }], CountedFiles::default());
                let is_equal = output(ty, format, sort, limit, Some(&files)) == output(ty, format, sort, limit, None);
                assert!(is_equal, "{ty:?}, {format:?}");
                assert_eq!(files.0.into_inner(), 1);
            }
        }
    }

    #[test]
    fn limit_gives_the_first_rows_of_the_full_sort() {
        for ty in [ColumnType::Int, ColumnType::Float, ColumnType::String, ColumnType::Decimal(Some(0))] {
            for (descending, keys) in [(false, 1), (true, 1), (true, 2)] {
                let sort = &[0, 1].map(|index| SortColumn { index, descending })[..keys];
                let all = lines(ty, sort, None);
                for limit in [1, 20, 3_900] {
                    assert!(lines(ty, sort, Some(limit as u64)) == all[..limit], "{ty:?}, {sort:?}, {limit}");
                }
            }
        }
    }
}
