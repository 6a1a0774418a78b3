//! A stable external merge sort of records, each a key and a value in bytes.
//!
//! Records are collected in memory. When they exceed the memory budget, they are sorted and appended to a temporary
//! file as one run, and all runs are merged in one pass at the end. Keys are compared bytewise, and no key may be a
//! proper prefix of another key.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;
use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read, Seek, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt;

/// The size of a record's header, which holds the lengths of the key and the value as two `u32`s.
const HEADER_BYTES: usize = 8;
/// The number of leading key bytes that are copied into a record's index entry.
const PREFIX_BYTES: usize = 16;
/// With a row limit, the sort collects `2 * limit` records plus this many before it drops the records beyond the limit.
const SLACK_RECORDS: usize = 4_096;
/// The buffer size for writing the temporary file, and for reading each run.
const BUFFER_BYTES: usize = 64 << 10;

/// Provides the memory budget and the spill file for an external sort.
pub trait SortSpace: Send {
    /// Returns the memory budget in bytes. Records beyond it are spilled to a file.
    fn memory_bytes(&self) -> usize {
        128 << 20
    }

    /// Creates the unnamed temporary file to which the sort spills.
    fn create_file(&mut self) -> io::Result<File>;

    /// Reserves disk space before more bytes are written to the spill file. An error ends the sort.
    fn reserve(&mut self, _bytes: u64) -> io::Result<()> {
        Ok(())
    }
}

/// A [`SortSpace`] that spills to the system's temporary directory.
#[derive(Clone, Copy, Debug)]
pub struct TemporarySpace;

impl SortSpace for TemporarySpace {
    fn create_file(&mut self) -> io::Result<File> {
        tempfile::tempfile()
    }
}

pub(super) struct ExternalSort {
    limit: usize,
    memory_bytes: usize,
    space: Box<dyn SortSpace>,
    records: Vec<u8>,
    index: Vec<IndexEntry>,
    has_long_keys: bool,
    /// The largest key among the `limit` records that are kept, or `None` until records have been dropped. A new record
    /// needs a smaller key.
    cutoff: Option<Vec<u8>>,
    file: Option<BufWriter<File>>,
    runs: Vec<Range<u64>>,
}

/// A record's key prefix and its offset in the buffer. Records with equal keys have ascending offsets in arrival order,
/// which makes the sort stable.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct IndexEntry {
    prefix: (u64, u64),
    offset: usize,
}

impl ExternalSort {
    /// Creates a sort that keeps the first `limit` records in key order, and holds about `memory_bytes` of records in
    /// memory.
    pub(super) fn new(limit: usize, memory_bytes: usize) -> Self {
        let (records, index, runs) = Default::default();
        let space = Box::new(TemporarySpace);
        Self { limit, memory_bytes, space, records, index, has_long_keys: false, cutoff: None, file: None, runs }
    }

    /// Like [`Self::new`], within the memory and the disk space of `space`.
    pub(super) fn with_space(limit: usize, space: Box<dyn SortSpace>) -> Self {
        let memory_bytes = space.memory_bytes();
        Self { space, ..Self::new(limit, memory_bytes) }
    }

    /// Returns whether a new record with this key could still be among the first `limit` records.
    pub(super) fn accepts(&self, key: &[u8]) -> bool {
        self.cutoff.as_deref().is_none_or(|cutoff| key < cutoff)
    }

    pub(super) fn push(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        let mut prefix = [0; PREFIX_BYTES];
        let length = key.len().min(PREFIX_BYTES);
        prefix[..length].copy_from_slice(&key[..length]);
        let prefix = u128::from_be_bytes(prefix);
        self.has_long_keys |= key.len() > PREFIX_BYTES;
        self.index.push(IndexEntry { prefix: ((prefix >> 64) as u64, prefix as u64), offset: self.records.len() });
        for part in [key, value] {
            let length =
                u32::try_from(part.len()).map_err(|_| io::Error::other("a row of over 4 GiB cannot be sorted"))?;
            self.records.extend_from_slice(&length.to_le_bytes());
        }
        self.records.extend_from_slice(key);
        self.records.extend_from_slice(value);
        if self.records.len() + size_of_val(&self.index[..]) > self.memory_bytes {
            self.spill()?;
        } else if self.index.len() > self.limit.saturating_mul(2).saturating_add(SLACK_RECORDS) {
            self.compact();
        }
        Ok(())
    }

    /// Calls `emit` with the values in key order.
    pub(super) fn finish(mut self, emit: &mut dyn FnMut(&[u8]) -> io::Result<()>) -> io::Result<()> {
        if self.file.is_some() {
            self.spill()?;
        }
        let Some(file) = self.file.take() else {
            self.sort();
            return self.index.iter().try_for_each(|entry| emit(Record::at(&self.records, entry.offset).value()));
        };
        drop((self.records, self.index));
        merge(&file.into_inner()?, &self.runs, self.limit, emit)
    }

    /// Sorts the index by key, and truncates it to `limit` entries.
    fn sort(&mut self) {
        let key = |entry: &IndexEntry| Record::at(&self.records, entry.offset).key();
        if self.has_long_keys {
            self.index.sort_unstable_by(|a, b| {
                a.prefix.cmp(&b.prefix).then_with(|| key(a).cmp(key(b))).then(a.offset.cmp(&b.offset))
            });
        } else {
            self.index.sort_unstable();
        }
        if self.index.len() > self.limit {
            self.index.truncate(self.limit);
            self.cutoff = Some(self.index.last().map_or(&[][..], key).to_vec());
        }
    }

    /// Sorts the records in memory, and frees all but the first `limit` of them.
    fn compact(&mut self) {
        self.sort();
        let all = std::mem::take(&mut self.records);
        for entry in &mut self.index {
            let offset = std::mem::replace(&mut entry.offset, self.records.len());
            self.records.extend_from_slice(Record::at(&all, offset).0);
        }
    }

    /// Sorts the records in memory, and appends them to the spill file as a new run.
    fn spill(&mut self) -> io::Result<()> {
        self.sort();
        let bytes: usize = self.index.iter().map(|entry| Record::at(&self.records, entry.offset).0.len()).sum();
        self.space.reserve(bytes as u64)?;
        let file = match &mut self.file {
            Some(file) => file,
            None => self.file.insert(BufWriter::with_capacity(BUFFER_BYTES, self.space.create_file()?)),
        };
        for entry in self.index.drain(..) {
            file.write_all(Record::at(&self.records, entry.offset).0)?;
        }
        self.records.clear();
        self.runs.push(self.runs.last().map_or(0, |run| run.end)..file.stream_position()?);
        Ok(())
    }
}

/// The header, key and value of a record.
#[derive(Clone, Copy)]
struct Record<'a>(&'a [u8]);

impl<'a> Record<'a> {
    fn at(records: &'a [u8], offset: usize) -> Self {
        let (key, value) = lengths(&records[offset..]);
        Self(&records[offset..][..HEADER_BYTES + key + value])
    }

    fn key(self) -> &'a [u8] {
        &self.0[HEADER_BYTES..][..lengths(self.0).0]
    }

    fn value(self) -> &'a [u8] {
        &self.0[HEADER_BYTES + lengths(self.0).0..]
    }
}

fn lengths(header: &[u8]) -> (usize, usize) {
    let (words, _) = header.as_chunks();
    (u32::from_le_bytes(words[0]) as usize, u32::from_le_bytes(words[1]) as usize)
}

/// Reads one sorted run: a byte range of the spill file.
struct RunReader<'a> {
    file: &'a File,
    range: Range<u64>,
}

impl Read for RunReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = (self.range.end - self.range.start).min(buffer.len() as u64) as usize;
        let read = self.file.read_at(&mut buffer[..length], self.range.start)?;
        self.range.start += read as u64;
        Ok(read)
    }
}

/// The next record of a sorted run during the merge. If two keys are equal, the record of the earlier run sorts first.
#[derive(Default, PartialEq, Eq, PartialOrd, Ord)]
struct RunHead {
    key: Vec<u8>,
    run: usize,
    value: Vec<u8>,
}

impl RunHead {
    /// Reads the next record, or returns false at the end of the run.
    fn advance(&mut self, reader: &mut BufReader<RunReader<'_>>) -> io::Result<bool> {
        if reader.buffer().is_empty() && reader.get_ref().range.is_empty() {
            return Ok(false);
        }
        let mut header = [0; HEADER_BYTES];
        reader.read_exact(&mut header)?;
        let (key, value) = lengths(&header);
        for (part, length) in [(&mut self.key, key), (&mut self.value, value)] {
            part.resize(length, 0);
            reader.read_exact(part)?;
        }
        Ok(true)
    }
}

fn merge(
    file: &File,
    runs: &[Range<u64>],
    limit: usize,
    emit: &mut dyn FnMut(&[u8]) -> io::Result<()>,
) -> io::Result<()> {
    let (mut readers, mut heads) = (Vec::new(), BinaryHeap::new());
    for (run, range) in runs.iter().cloned().enumerate() {
        let mut reader = BufReader::with_capacity(BUFFER_BYTES, RunReader { file, range });
        let mut head = RunHead { run, ..RunHead::default() };
        if head.advance(&mut reader)? {
            heads.push(Reverse(head));
        }
        readers.push(reader);
    }
    for _ in 0..limit {
        let Some(mut first) = heads.peek_mut() else { break };
        let Reverse(head) = &mut *first;
        emit(&head.value)?;
        if !head.advance(&mut readers[head.run])? {
            PeekMut::pop(first);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns records whose keys have one length, many duplicates, and differ only in their last two bytes. The values
    /// number the records.
    fn records(count: u32, key_bytes: usize) -> Vec<(Vec<u8>, Vec<u8>)> {
        let key = |n: u32| [vec![7; key_bytes - 2], ((n * 7919 % 1009) as u16).to_be_bytes().to_vec()].concat();
        (0..count).map(|n| (key(n), n.to_string().into_bytes())).collect()
    }

    #[test]
    fn external_sort_matches_a_stable_sort_for_any_memory_budget() {
        for (count, key_bytes) in [(0, 2), (1, 2), (10_000, 2), (10_000, 16), (10_000, 17), (10_000, 40)] {
            let records = records(count, key_bytes);
            let mut expected = records.clone();
            expected.sort_by(|a, b| a.0.cmp(&b.0));
            for (limit, memory_bytes) in
                [0, 1, 25, 3_000, usize::MAX].into_iter().flat_map(|limit| [(limit, 20_000), (limit, usize::MAX)])
            {
                let mut sort = ExternalSort::new(limit, memory_bytes);
                for (key, value) in &records {
                    if sort.accepts(key) {
                        sort.push(key, value).unwrap();
                    }
                }
                assert_eq!(sort.runs.is_empty(), count <= 1 || memory_bytes == usize::MAX);
                let mut values = Vec::new();
                let mut collect = |value: &[u8]| {
                    values.push(value.to_vec());
                    Ok(())
                };
                sort.finish(&mut collect).unwrap();
                let expected = expected.iter().take(limit).map(|(_, value)| value);
                assert!(values.iter().eq(expected), "{count} keys of {key_bytes} bytes, {limit}, {memory_bytes}");
            }
        }
    }

    #[test]
    fn sort_fails_when_disk_space_is_refused() {
        struct NoSpace;
        impl SortSpace for NoSpace {
            fn memory_bytes(&self) -> usize {
                0
            }

            fn create_file(&mut self) -> io::Result<File> {
                tempfile::tempfile()
            }

            fn reserve(&mut self, bytes: u64) -> io::Result<()> {
                Err(io::Error::other(format!("{bytes} bytes")))
            }
        }
        let mut sort = ExternalSort::with_space(usize::MAX, Box::new(NoSpace));
        assert_eq!(sort.push(b"key", b"value").unwrap_err().to_string(), "16 bytes");
    }

    #[test]
    fn sort_with_a_small_row_limit_buffers_few_records() {
        let mut sort = ExternalSort::new(10, usize::MAX);
        for n in (0..50_000_u32).rev() {
            sort.push(&n.to_be_bytes(), b"value").unwrap();
            assert!(sort.index.len() <= 20 + SLACK_RECORDS);
        }
    }
}
