//! Packs the parts of a file that a shard needs into one byte string, for workers that can't open the file.
//!
//! The byte string, called a packing, has three sections: the length of the table of contents (four bytes, little
//! endian), the table of contents (the file's length and each part's offset), and the parts. The sender can read any
//! range of a packing without building the whole string. The receiver converts the packing to a [`Source`].

use super::guard::invalid;
use super::{ChunkCopy, ColumnarFile, CopyTarget, Source};
use bytes::Bytes;
use quipu_spec::job::TableFormat;
use quipu_table_base::TableError;
use serde::{Deserialize, Serialize};
use std::io;
use std::ops::Range;

/// Size of the prefix that holds the length of the table of contents.
const LENGTH_BYTES: usize = 4;

/// The table of contents at the start of a packed file.
#[derive(Serialize, Deserialize)]
struct Contents {
    file_bytes: u64,
    /// Offset and length of each part, sorted by offset and disjoint.
    parts: Vec<(u64, u64)>,
}

/// The columns of a file that the shards of a job need.
#[derive(Debug, Default)]
pub struct ShardColumns {
    /// All needed columns, sorted.
    pub all: Vec<usize>,
    /// The columns that formulas read.
    pub wanted: Vec<usize>,
    /// The output's columns, if column chunks may be copied to the output without being decoded.
    pub copy_to: Option<CopyTarget>,
}

impl ShardColumns {
    /// Returns the byte ranges of `file` that the shard covering `rows` needs. Column chunks that are copied without
    /// decoding are sent only to the shard in which their row group begins.
    pub fn packing(&self, file: &ColumnarFile, rows: &Range<u64>) -> Packing {
        self.packing_for(self.copy_to.as_ref().and_then(|target| ChunkCopy::new(file, target)), file, rows)
    }

    /// Like [`Self::packing`], for `rows` within a file of a dataset. `positions` has the index in the file of each of
    /// the dataset's columns.
    pub fn part_packing(&self, file: &ColumnarFile, positions: &[Option<usize>], rows: &Range<u64>) -> Packing {
        let stored = |columns: &[usize]| {
            let mut stored = Vec::from_iter(columns.iter().filter_map(|column| *positions.get(*column)?));
            stored.sort_unstable();
            stored
        };
        let copy_to = self.copy_to.as_ref().map(|target| target.in_part(positions));
        let copy = copy_to.as_ref().and_then(|target| ChunkCopy::for_part(file, target, 0));
        Self { all: stored(&self.all), wanted: stored(&self.wanted), copy_to }.packing_for(copy, file, rows)
    }

    fn packing_for(&self, copy: Option<ChunkCopy>, file: &ColumnarFile, rows: &Range<u64>) -> Packing {
        let (Some(copy), Some(target), Some(parquet)) = (copy, &self.copy_to, file.parquet()) else {
            return file.packing(rows, Some(&self.all));
        };
        let mut decoded = [&copy.decoded(target)[..], &self.wanted].concat();
        decoded.sort_unstable();
        let mut parts = parquet.parts_of(rows, Some(&decoded));
        let own_groups = file.next_group_start(rows.start)..file.next_group_start(rows.end);
        parts.extend(parquet.parts_of(&own_groups, Some(&self.all)));
        Packing::new(file.bytes(), parts)
    }
}

/// The byte ranges of a file that a shard needs, as one byte string that is read from the file on demand.
#[derive(Debug)]
pub struct Packing {
    head: Vec<u8>,
    parts: Vec<Range<u64>>,
}

impl Packing {
    /// Packs these parts of a file; they may overlap and come in any order.
    pub(super) fn new(file_bytes: u64, mut parts: Vec<Range<u64>>) -> Self {
        parts.sort_by_key(|part| part.start);
        let mut apart: Vec<Range<u64>> = Vec::with_capacity(parts.len());
        for part in parts.into_iter().filter(|part| !part.is_empty()) {
            match apart.last_mut() {
                Some(last) if part.start <= last.end => last.end = last.end.max(part.end),
                _ => apart.push(part),
            }
        }
        let spans = apart.iter().map(|part| (part.start, part.end - part.start)).collect();
        // Serialising into memory cannot fail, because the list's length is known.
        let contents = postcard::to_stdvec(&Contents { file_bytes, parts: spans }).unwrap_or_default();
        let mut head = u32::try_from(contents.len()).unwrap_or(u32::MAX).to_le_bytes().to_vec();
        head.extend_from_slice(&contents);
        Self { head, parts: apart }
    }

    /// Returns the length of the packed byte string.
    pub fn bytes(&self) -> u64 {
        self.head.len() as u64 + self.parts.iter().map(|part| part.end - part.start).sum::<u64>()
    }

    /// Returns up to `len` bytes of the packing, starting at `offset`. The parts are read from `source`.
    ///
    /// # Errors
    /// The file can't be read.
    pub fn read(&self, source: &Source, offset: u64, len: usize) -> io::Result<Vec<u8>> {
        let end = offset.saturating_add(len as u64).min(self.bytes());
        let mut out = Vec::with_capacity(usize::try_from(end.saturating_sub(offset)).unwrap_or_default());
        let head_len = self.head.len() as u64;
        if offset < head_len {
            out.extend_from_slice(&self.head[offset as usize..end.min(head_len) as usize]);
        }
        let mut at = head_len;
        for part in &self.parts {
            let part_len = part.end - part.start;
            let (from, to) = (offset.max(at), end.min(at + part_len));
            if from < to {
                let wanted = usize::try_from(to - from).map_err(io::Error::other)?;
                source.append_to(&mut out, part.start + (from - at), wanted)?;
            }
            at += part_len;
        }
        Ok(out)
    }
}

/// Parses the bytes of a [`Packing`] into a [`Source`] that serves the packed byte ranges of the original file.
///
/// # Errors
/// The bytes are not a valid packing.
pub fn unpack(format: TableFormat, bytes: &Bytes) -> Result<Source, TableError> {
    let bad = || invalid(format, "the shard's input is damaged");
    let (length, _) = bytes.split_first_chunk::<LENGTH_BYTES>().ok_or_else(bad)?;
    let parts_at = LENGTH_BYTES + u32::from_le_bytes(*length) as usize;
    let contents = bytes.get(LENGTH_BYTES..parts_at).ok_or_else(bad)?;
    let contents: Contents = postcard::from_bytes(contents).map_err(|_| bad())?;
    let mut rest = bytes.slice(parts_at..);
    let mut parts = Vec::new();
    let mut end = 0;
    for (offset, len) in contents.parts {
        let next_end = offset.checked_add(len).filter(|next| *next <= contents.file_bytes).ok_or_else(bad)?;
        let len = usize::try_from(len).ok().filter(|len| *len <= rest.len() && offset >= end).ok_or_else(bad)?;
        parts.push((offset, rest.split_to(len)));
        end = next_end;
    }
    if !rest.is_empty() {
        return Err(bad());
    }
    Ok(Source::Parts { parts, len: contents.file_bytes })
}

#[cfg(test)]
mod tests {
    use super::{Packing, unpack};
    use crate::Source;
    use bytes::Bytes;
    use quipu_spec::job::TableFormat;

    #[test]
    fn packed_byte_ranges_keep_their_file_offsets() {
        let file: Vec<u8> = (0..=255).collect();
        let source = Source::bytes(Bytes::from(file.clone()));
        let packing = Packing::new(256, vec![200..256, 10..20, 15..40, 7..7]);
        for chunk_bytes in [1, 7, 1000] {
            let mut packed = Vec::new();
            while (packed.len() as u64) < packing.bytes() {
                packed.extend(packing.read(&source, packed.len() as u64, chunk_bytes).unwrap());
            }
            let parts = unpack(TableFormat::Parquet, &packed.into()).unwrap();
            assert_eq!(parts.len(), 256);
            assert_eq!(parts.read(10, 30).unwrap(), file[10..40]);
            assert_eq!(parts.read(200, 56).unwrap(), file[200..]);
            assert!(parts.read(39, 2).is_err());
        }
    }

    #[test]
    fn packed_file_of_the_wrong_length_is_refused() {
        let source = Source::bytes(Bytes::from(vec![7; 64]));
        let packing = Packing::new(64, vec![0..8, 32..64]);
        let whole = packing.read(&source, 0, 1000).unwrap();
        assert!(unpack(TableFormat::Arrow, &Bytes::from(whole.clone())).is_ok());
        for len in 0..whole.len() {
            assert!(unpack(TableFormat::Arrow, &Bytes::copy_from_slice(&whole[..len])).is_err(), "{len} bytes");
        }
        let longer = [&whole[..], &[0]].concat();
        assert!(unpack(TableFormat::Arrow, &longer.into()).is_err());
    }
}
