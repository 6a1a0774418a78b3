//! Splits the results of a job into files, by row count and by the values of partition columns.
//!
//! A job's results are bit-identical wherever they are computed, so the files split from them are bit-identical too.

use super::partitions::{PartitionRows, scatter};
use super::text_file::TextFile;
use arrow_schema::{DataType, FieldRef, SchemaRef};
use bytes::{Buf, Bytes};
use foldhash::fast::RandomState;
use parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder;
use percent_encoding::percent_encode_byte;
use quipu_calc::render::ParquetJoiner;
use quipu_calc::table::columnar::{Codec, default_type};
use quipu_calc::table::{displaced, variable_of};
use quipu_rows::tasks::{OrderedTasks, map_in_order};
use quipu_spec::dataset::NO_VALUE;
use quipu_spec::job::{ColumnType, RowFormat};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io::{self, BufRead, IoSlice, Read};

/// Buffered rows are written to files once they reach this many bytes.
const HELD_BYTES_MAX: usize = 128 * 1024 * 1024;
/// The maximum number of partitions among the buffered rows. More partitions would give tiny files.
pub(super) const PARTITIONS_MAX: usize = 1024;
/// The most threads that decode row groups, or encode files. Each holds one in memory, and all of them feed one sink.
const THREADS_MAX: usize = 8;
/// The memory for row groups that are decoded ahead of the next one, if each is as large as the largest so far.
const READ_AHEAD_BYTES_MAX: usize = 32 * 1024 * 1024;

/// A callback that receives each finished file: its partition directories (each with a trailing slash), its bytes and
/// its row count.
pub type FileSink<'s> = &'s mut dyn FnMut(&str, &[u8], u64) -> io::Result<()>;
/// Like [`FileSink`], but takes ownership of the file, as consecutive segments. The last has the whole Parquet footer.
pub type SegmentSink<'s> = &'s mut dyn FnMut(&str, Vec<Bytes>, u64) -> io::Result<()>;

/// Frees the spare capacity of `file`, which the limit on uploads would not count.
pub(super) fn one_segment(file: Vec<u8>) -> Vec<Bytes> {
    vec![file.into_boxed_slice().into()]
}

fn contiguous(sink: FileSink<'_>) -> impl FnMut(&str, Vec<Bytes>, u64) -> io::Result<()> {
    move |dirs, segments, rows| {
        let file = if let [whole] = &segments[..] { whole.clone() } else { segments.concat().into() };
        drop(segments);
        sink(dirs, &file, rows)
    }
}

/// Splits the results of a job into files.
pub struct Splitter {
    /// The format of the results and of the files.
    pub format: RowFormat,
    /// The CSV delimiter.
    pub delimiter: u8,
    /// Columns whose values become directories `NAME=VALUE`.
    pub partition_by: Vec<String>,
    /// The number of rows after which new output files are started.
    pub file_rows: u64,
    /// The compression of Parquet files.
    pub codec: Codec,
}

/// Buffered rows, by partition.
pub(super) struct HeldRows<T> {
    /// The values of each partition, each preceded by its length, and the partition's index.
    indexes: HashMap<Vec<u8>, usize, RandomState>,
    /// The directories, the items and the number of rows of each partition.
    partitions: Vec<(String, Vec<T>, u64)>,
    /// A buffer for a key of `indexes`.
    key: Vec<u8>,
    rows: u64,
    bytes: usize,
}

impl<T> HeldRows<T> {
    fn new() -> Self {
        Self { indexes: HashMap::default(), partitions: Vec::new(), key: Vec::new(), rows: 0, bytes: 0 }
    }

    /// Counts further rows of the partition with these `values`, and returns its items for the caller to extend.
    pub(super) fn add<V: AsRef<[u8]>>(
        &mut self,
        splitter: &Splitter,
        values: impl Iterator<Item = V> + Clone,
        (rows, bytes): (u64, usize),
    ) -> &mut Vec<T> {
        self.key.clear();
        for value in values.clone() {
            self.key.extend(value.as_ref().len().to_le_bytes());
            self.key.extend_from_slice(value.as_ref());
        }
        let index = self.indexes.get(&self.key).copied().unwrap_or(self.partitions.len());
        if index == self.partitions.len() {
            self.indexes.insert(self.key.clone(), index);
            self.partitions.push((splitter.dirs(values), Vec::new(), 0));
        }
        let (_, items, count) = &mut self.partitions[index];
        (*count, self.rows, self.bytes) = (*count + rows, self.rows + rows, self.bytes + bytes);
        items
    }
}

impl Splitter {
    /// Reads `results` to their end, and passes each file to `sink`. Parquet is partitioned and recompressed on
    /// several threads, which changes neither the files nor their order.
    pub fn split(&self, results: impl BufRead, sink: FileSink<'_>) -> io::Result<()> {
        self.split_on(0, results, sink)
    }

    /// Like [`Self::split`], on at most `slots` cores, or on all if it is 0.
    pub(super) fn split_on(&self, slots: u32, results: impl BufRead, sink: FileSink<'_>) -> io::Result<()> {
        let threads = if slots == 0 { quipu_calc::cores() } else { slots as usize };
        self.split_stream(results, threads.min(THREADS_MAX), &mut contiguous(sink))
    }

    fn split_stream(&self, mut results: impl BufRead, threads: usize, sink: SegmentSink<'_>) -> io::Result<()> {
        match self.format {
            RowFormat::Csv => self.split_csv(results, sink),
            RowFormat::Parquet => self.split_parquet(&mut || next_group(&mut results), threads, sink),
            _ => self.split_json(results, sink),
        }
    }

    /// Like [`Self::split`], for results that are already in memory. Parquet row groups are sliced from the buffer
    /// without copying, and text that makes one file is not parsed into fields. All work is done on the calling thread.
    pub fn split_buffer(&self, results: impl Buf, sink: FileSink<'_>) -> io::Result<()> {
        self.split_shared(results, &mut contiguous(sink))
    }

    /// Like [`Self::split_buffer`], but files of unpartitioned Parquet share the memory of `results`.
    pub fn split_shared(&self, mut results: impl Buf, sink: SegmentSink<'_>) -> io::Result<()> {
        if self.format != RowFormat::Parquet {
            return match self.as_one_file(&results) {
                Some(file) => sink("", one_segment(file.bytes), file.rows),
                None => self.split_stream(results.reader(), 1, sink),
            };
        }
        let mut groups = || {
            let len = results.has_remaining().then(|| results.try_get_u64_le()).transpose()?;
            Ok(len.map(|len| results.copy_to_bytes(results.remaining().min(len as usize))))
        };
        self.split_parquet(&mut groups, 1, sink)
    }

    /// Returns the only file of text results, or `None` if they need [`Self::split`].
    fn as_one_file(&self, results: &dyn Buf) -> Option<TextFile> {
        // A shard's results are a header and its rows.
        let mut chunks = [IoSlice::new(&[]); 2];
        results.chunks_vectored(&mut chunks);
        let bytes: usize = chunks.iter().map(|chunk| chunk.len()).sum();
        if !self.partition_by.is_empty() || results.remaining() != bytes || bytes >= HELD_BYTES_MAX {
            return None;
        }
        let chunks = [&*chunks[0], &*chunks[1]];
        let file = match self.format {
            RowFormat::Csv => TextFile::from_csv(&chunks, self.delimiter),
            _ => TextFile::from_lines(&chunks),
        };
        file.filter(|file| (1..=self.file_rows).contains(&file.rows))
    }

    /// Calls `next` to buffer rows until it returns false, and passes each partition's buffered rows through `encode`
    /// to `sink`. If there are no rows at all, writes the file `empty`, so that the dataset has a schema.
    pub(super) fn write_files<T: Send>(
        &self,
        mut next: impl FnMut(&mut HeldRows<T>) -> io::Result<bool>,
        encode: impl Fn(Vec<T>) -> io::Result<Vec<Bytes>> + Sync,
        threads: usize,
        empty: &[u8],
        sink: SegmentSink<'_>,
    ) -> io::Result<()> {
        let (mut goes_on, mut has_rows) = (true, false);
        while goes_on {
            let mut held = HeldRows::new();
            while goes_on && held.rows < self.file_rows && held.bytes < HELD_BYTES_MAX {
                goes_on = next(&mut held)?;
                if held.partitions.len() > PARTITIONS_MAX {
                    return Err(io::Error::other(format!(
                        "--partition-by: the rows have more than {PARTITIONS_MAX} partitions; choose columns with fewer \
                         values, lower --file-rows if the rows are ordered by partition, or write them in several jobs with \
                         --where and --overwrite-partitions"
                    )));
                }
            }
            has_rows |= held.rows > 0;
            held.partitions.sort_unstable_by(|(one, ..), (other, ..)| one.cmp(other));
            map_in_order(
                held.partitions,
                threads,
                &|(dirs, items, rows)| (dirs, encode(items), rows),
                &mut |(dirs, file, rows)| sink(&dirs, file?, rows),
            )?;
        }
        if has_rows || empty.is_empty() { Ok(()) } else { sink("", one_segment(empty.to_vec()), 0) }
    }

    fn dirs<V: AsRef<[u8]>>(&self, values: impl IntoIterator<Item = V>) -> String {
        let dir = |(name, value): (&String, V)| {
            // Escape a leading dot, because a directory whose name begins with a dot would be hidden.
            let name = escaped(name.as_bytes(), name.starts_with('.'));
            match value.as_ref() {
                b"" => format!("{name}={NO_VALUE}/"),
                value => format!("{name}={}/", escaped(value, value == NO_VALUE.as_bytes())),
            }
        };
        self.partition_by.iter().zip(values).map(dir).collect()
    }

    /// Returns the indexes of the partition columns, and of the columns that stay in the files.
    pub(super) fn column_indices(&self, names: &[&str]) -> io::Result<(Vec<usize>, Vec<usize>)> {
        let index = |wanted: &String| {
            names.iter().position(|name| name == wanted).ok_or_else(|| {
                let names = names.join(", ");
                io::Error::other(format!(
                    "--partition-by: the output has no column {wanted}; it has {names}; --set adds one"
                ))
            })
        };
        self.check_blanks(names)?;
        let keys = self.partition_by.iter().map(index).collect::<io::Result<Vec<_>>>()?;
        let others: Vec<usize> = (0..names.len()).filter(|index| !keys.contains(index)).collect();
        if others.is_empty() {
            return Err(io::Error::other("--partition-by leaves no column for the files"));
        }
        self.check_other_names(others.iter().map(|index| names[*index]))?;
        Ok((keys, others))
    }

    /// Fails if a partition column is among `names` only with blanks around it.
    pub(super) fn check_blanks(&self, names: &[&str]) -> io::Result<()> {
        for wanted in self.partition_by.iter().filter(|wanted| !names.contains(&wanted.as_str())) {
            if let Some(name) = names.iter().find(|name| name.trim() == wanted) {
                return Err(io::Error::other(format!(
                    "--partition-by: the header of column {wanted} is {name:?}, and its values may have blanks too; give \
                     that header, or --rename {wanted}={wanted}"
                )));
            }
        }
        Ok(())
    }

    /// Fails if readers could not tell a partition column from another one, or from one of the `other` columns.
    pub(super) fn check_other_names<'n>(&'n self, other: impl Iterator<Item = &'n str>) -> io::Result<()> {
        let keys = BTreeSet::from_iter(self.partition_by.iter().map(String::as_str));
        let headers = Vec::from_iter(other.chain(keys.iter().copied()).map(str::to_owned));
        let Some(key) = displaced(&headers, keys.len()) else { return Ok(()) };
        Err(io::Error::other(format!(
            "--partition-by: column {key:?} could not be read back, because formulas call another column {} too; \
             --rename or --drop one of them",
            variable_of(key)
        )))
    }

    fn split_parquet(
        &self,
        groups: &mut dyn FnMut() -> io::Result<Option<Bytes>>,
        threads: usize,
        sink: SegmentSink<'_>,
    ) -> io::Result<()> {
        let header = groups()?.ok_or(io::ErrorKind::UnexpectedEof)?;
        let empty = ParquetJoiner::join(&header, &[], self.codec)?;
        if self.partition_by.is_empty() {
            // Without partitions, copy the row groups exactly as the workers encoded them.
            let next = |held: &mut HeldRows<Bytes>| {
                let Some(group) = groups()? else { return Ok(false) };
                let rows =
                    ParquetRecordBatchReaderBuilder::try_new(group.clone())?.metadata().file_metadata().num_rows();
                held.add(self, std::iter::empty::<&[u8]>(), (rows.cast_unsigned(), group.len())).push(group);
                Ok(true)
            };
            return self.write_files(
                next,
                |held| ParquetJoiner::with_codec(self.codec).with_threads(threads).join_segments(&header, &held),
                1,
                &empty,
                sink,
            );
        }
        let schema = ParquetRecordBatchReaderBuilder::try_new(header.clone())?.schema().clone();
        let (keys, others) =
            self.column_indices(&schema.fields().iter().map(|field| field.name().as_str()).collect::<Vec<_>>())?;
        let (mut tasks, mut has_input, mut group_bytes_max) = (OrderedTasks::new(threads), true, 0);
        let next = |held: &mut HeldRows<PartitionRows>| {
            let ahead = READ_AHEAD_BYTES_MAX.checked_div(group_bytes_max).unwrap_or(0);
            let mut oldest = None;
            while oldest.is_none() && has_input && tasks.pending() <= ahead {
                let group = groups().transpose();
                has_input = matches!(group, Some(Ok(_)));
                let Some(group) = group else { break };
                let (keys, others) = (keys.clone(), others.clone());
                // A read error is queued too, so that it cannot overtake the error of an earlier row group.
                oldest = tasks.push(Box::new(move || scatter(group?, &keys, &others)))?;
            }
            if oldest.is_none() {
                oldest = tasks.pop()?;
            }
            let Some(partitions) = oldest else { return Ok(false) };
            group_bytes_max = group_bytes_max.max(partitions.iter().map(|(_, part)| part.bytes).sum());
            for (values, part) in partitions {
                held.add(self, values.iter(), (part.rows.len() as u64, part.bytes)).push(part);
            }
            Ok(true)
        };
        let encode = |parts: Vec<PartitionRows>| {
            let batches = parts.into_iter().map(PartitionRows::into_batch).collect::<io::Result<Vec<_>>>()?;
            ParquetJoiner::file_of(&batches, schema.metadata(), self.codec).map(one_segment)
        };
        self.write_files(next, encode, threads, &empty, sink)
    }
}

/// Percent-encodes a partition's name or value for use in a directory name. Non-ASCII characters are not encoded,
/// because Spark would decode each `%XX` byte as a separate character.
fn escaped(text: &[u8], escapes_first: bool) -> String {
    let mut out = String::new();
    for chunk in text.utf8_chunks() {
        for sign in chunk.valid().chars() {
            let stays = sign.is_ascii_alphanumeric() || "-_.".contains(sign) || !(sign.is_ascii() || sign.is_control());
            if stays && !(escapes_first && out.is_empty()) {
                out.push(sign);
            } else {
                out.extend(sign.encode_utf8(&mut [0; 4]).bytes().map(percent_encode_byte));
            }
        }
        out.extend(chunk.invalid().iter().copied().map(percent_encode_byte));
    }
    out
}

/// Returns the file name for a run's file. A table's files are read in name order, so `position` determines the order
/// of the rows.
pub fn file_name(run: &str, position: &str, format: RowFormat) -> String {
    format!("quipu-{run}-{position}.{}", format!("{format:?}").to_lowercase())
}

/// Returns the Arrow type of each column of a Parquet file.
pub fn types_of(file: &[u8]) -> io::Result<BTreeMap<String, String>> {
    Ok(schema_of(file)?.fields().iter().map(|field| (field.name().clone(), type_name(field.data_type()))).collect())
}

/// Returns the Arrow schema of a Parquet file.
pub(super) fn schema_of(file: &[u8]) -> io::Result<SchemaRef> {
    // A Parquet file ends with its footer, the footer's 4-byte length and four magic bytes.
    let (rest, &[a, b, c, d, ..]) = file.split_last_chunk::<8>().ok_or(io::ErrorKind::UnexpectedEof)?;
    let footer = &file[rest.len().saturating_sub(u32::from_le_bytes([a, b, c, d]) as usize)..];
    Ok(ParquetRecordBatchReaderBuilder::try_new(Bytes::copy_from_slice(footer))?.schema().clone())
}

/// Returns the name under which the manifest records an Arrow type. A dictionary is recorded as its value type.
pub(super) fn type_name(ty: &DataType) -> String {
    match ty {
        DataType::Dictionary(_, values) => values.to_string(),
        ty => ty.to_string(),
    }
}

/// Maps each column of Parquet results to its formula type, spelled as in `--types`. Two kinds of partition
/// columns are strings instead: decimals that formulas read as floats, because rounding would make different partitions
/// equal, and times of day, which formulas read as ints.
pub(super) fn column_types(mut results: &[u8], partition_by: &[String]) -> io::Result<BTreeMap<String, String>> {
    let Some(header) = next_group(&mut results)? else { return Ok(BTreeMap::new()) };
    let schema = ParquetRecordBatchReaderBuilder::try_new(header)?.schema().clone();
    let typed = schema.fields().iter().filter(|field| !field.data_type().is_null());
    let named = |field: &FieldRef| {
        let (name, ty) = (field.name(), default_type(field.data_type())?);
        let is_rounded = ty == ColumnType::Float && field.data_type().is_decimal();
        let is_time = matches!(field.data_type(), DataType::Time32(_) | DataType::Time64(_));
        let ty = if (is_rounded || is_time) && partition_by.contains(name) { ColumnType::String } else { ty };
        Some((name.clone(), ty.name().into()))
    };
    Ok(typed.filter_map(named).collect())
}

/// Reads the first part of Parquet results, a header without rows, and returns it with its length prefix.
pub(super) fn read_header(results: &mut impl BufRead) -> io::Result<Vec<u8>> {
    let header = next_group(results)?.ok_or(io::ErrorKind::UnexpectedEof)?;
    Ok([&(header.len() as u64).to_le_bytes(), &header[..]].concat())
}

/// Estimates the size in bytes of Parquet results once they are decoded.
pub fn decoded_bytes(mut results: &[u8]) -> io::Result<u64> {
    const VALUE_BYTES: i64 = 16;
    let mut bytes = 0;
    while let Some(group) = next_group(&mut results)? {
        let reader = ParquetRecordBatchReaderBuilder::try_new(group)?;
        for chunk in reader.metadata().row_groups().iter().flat_map(|group| group.columns()) {
            let width = VALUE_BYTES.max(chunk.column_descr().type_length().into());
            let texts = chunk.unencoded_byte_array_data_bytes().unwrap_or_default();
            bytes += (chunk.num_values() * width + texts).cast_unsigned();
        }
    }
    Ok(bytes)
}

/// Reads the next row group of Parquet results. Each row group is a complete Parquet file, preceded by its length.
fn next_group(results: &mut impl BufRead) -> io::Result<Option<Bytes>> {
    if results.fill_buf()?.is_empty() {
        return Ok(None);
    }
    let mut len = [0; 8];
    results.read_exact(&mut len)?;
    let len = u64::from_le_bytes(len);
    let mut group = Vec::with_capacity(HELD_BYTES_MAX.min(len as usize));
    results.take(len).read_to_end(&mut group)?;
    Ok(Some(group.into()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use arrow_array::types::Int64Type;
    use arrow_array::{ArrayRef, BooleanArray, Int64Array, ListArray, RecordBatch, StringViewArray, UInt32Array};
    use arrow_select::take::take_record_batch;
    use std::sync::Arc;

    const GROUP_ROWS: i64 = 7_000;

    /// Partition 0 has no nulls, and enough rows to overflow a dictionary, so that batching affects its pages.
    fn partition(row: i64) -> i64 {
        if row % 10 == 0 { row % 7 } else { 0 }
    }

    fn batch(group: i64, is_nested: bool) -> RecordBatch {
        let rows = group * GROUP_ROWS..(group + 1) * GROUP_ROWS;
        let values = || rows.clone().map(|row| (partition(row) == 0 || row % 3 > 0).then_some(row));
        let last: ArrayRef = if is_nested {
            Arc::new(ListArray::from_iter_primitive::<Int64Type, _, _>(values().map(|value| Some([value]))))
        } else {
            Arc::new(BooleanArray::from_iter(values().map(|value| Some(value? % 3 == 1))))
        };
        let texts = values().map(|value| Some(format!("é{}", value?).repeat(value? as usize % 4)));
        let columns: [(_, ArrayRef); 4] = [
            ("k", Arc::new(Int64Array::from_iter_values(rows.clone().map(partition)))),
            ("n", Arc::new(Int64Array::from_iter(values()))),
            ("s", Arc::new(StringViewArray::from_iter(texts))),
            ("last", last),
        ];
        RecordBatch::try_from_iter(columns).unwrap()
    }

    fn file(batches: &[RecordBatch]) -> Bytes {
        ParquetJoiner::file_of(batches, batches[0].schema_ref().metadata(), Codec::Snappy).unwrap().into()
    }

    fn splitter() -> Splitter {
        let (partition_by, file_rows) = (vec!["k".into()], 2 * GROUP_ROWS as u64);
        Splitter { format: RowFormat::Parquet, delimiter: b',', partition_by, file_rows, codec: Codec::Snappy }
    }

    fn split(groups: Vec<io::Result<Bytes>>, threads: usize, sink: FileSink<'_>) -> io::Result<()> {
        let mut groups = [Ok(file(&[batch(0, false).slice(0, 0)]))].into_iter().chain(groups);
        splitter().split_parquet(&mut || groups.next().transpose(), threads, &mut contiguous(sink))
    }

    #[test]
    fn partitioned_files_match_a_batch_per_row_group_on_any_threads() {
        for is_nested in [false, true] {
            let batches = Vec::from_iter((0..5).map(|group| (group, batch(group, is_nested))));
            let mut expected = Vec::new();
            for (held, key) in batches.chunks(2).flat_map(|held| (0..7).map(move |key| (held, key))) {
                let own = Vec::from_iter(held.iter().map(|(group, batch)| {
                    let rows =
                        (0..GROUP_ROWS as u32).filter(|row| partition(group * GROUP_ROWS + i64::from(*row)) == key);
                    take_record_batch(&batch.project(&[1, 2, 3]).unwrap(), &UInt32Array::from_iter_values(rows))
                        .unwrap()
                }));
                let rows: usize = own.iter().map(RecordBatch::num_rows).sum();
                expected.push((format!("k={key}/"), file(&own).to_vec(), rows as u64));
            }
            let groups = Vec::from_iter(batches.into_iter().map(|(_, batch)| file(&[batch])));
            for threads in [1, 3] {
                let mut files = Vec::new();
                let mut sink = |dirs: &str, bytes: &[u8], rows| {
                    files.push((dirs.to_owned(), bytes.to_vec(), rows));
                    Ok(())
                };
                split(groups.iter().cloned().map(Ok).collect(), threads, &mut sink).unwrap();
                assert!(files == expected, "nested: {is_nested}, {threads} threads");
            }
        }
    }

    #[test]
    fn read_ahead_keeps_the_order_of_errors() {
        let group = file(&[batch(0, false)]);
        let groups = || vec![Ok(group.clone()), Ok(group.clone()), Err(io::Error::other("read"))];
        assert_eq!(split(groups(), 2, &mut |_, _, _| Ok(())).unwrap_err().to_string(), "read");
        assert_eq!(split(groups(), 2, &mut |_, _, _| Err(io::Error::other("sink"))).unwrap_err().to_string(), "sink");
    }

    #[test]
    fn slots_limit_the_row_groups_that_are_decoded_at_once() {
        let framed = |file: Bytes| [&(file.len() as u64).to_le_bytes(), &file[..]].concat();
        let group = framed(file(&[batch(0, false)]));
        let results = [framed(file(&[batch(0, false).slice(0, 0)])), group.repeat(12)].concat();
        for (slots, ahead) in [(1, 0), (3, 3), (100, THREADS_MAX)] {
            let mut unread = &results[..];
            splitter().split_on(slots, &mut unread, &mut |_, _, _| Err(io::Error::other("sink"))).unwrap_err();
            assert_eq!(unread.len() / group.len(), 10 - ahead, "the first files take two row groups");
        }
    }
}
