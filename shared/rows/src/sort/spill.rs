//! The temporary file of a sort, which holds the pages of sorted runs. A page is its length, its number of rows, and
//! its [packed](super::packing) keys and columns. The pages of a run are adjacent, so a range of bytes locates a run of
//! any size.

use super::packing::{PackedColumns, first_word, pack};
use super::rows::SortRows;
use super::space::SortSpace;
use crate::tasks::map_in_order;
use arrow_array::cast::AsArray;
use arrow_schema::DataType;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;

const LENGTH_BYTES: usize = size_of::<u64>();
const HEADER_BYTES: usize = 2 * LENGTH_BYTES;

pub(super) struct SortFile {
    file: File,
    bytes: u64,
    pages: usize,
    /// The size of all pages when they are unpacked.
    unpacked_bytes: usize,
    types: Vec<DataType>,
}

impl SortFile {
    /// Creates a file for pages with the column types of `sample`.
    pub(super) fn new(sample: &SortRows, space: &mut dyn SortSpace) -> io::Result<Self> {
        let types = sample.columns.iter().map(|column| column.data_type().clone()).collect();
        Ok(Self { file: space.create_file()?, bytes: 0, pages: 0, unpacked_bytes: 0, types })
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the mean memory of a page that has been read.
    pub(super) fn mean_page_bytes(&self) -> usize {
        self.unpacked_bytes / self.pages.max(1)
    }

    /// Appends pages, which `threads` threads pack.
    pub(super) fn write(&mut self, pages: Vec<SortRows>, threads: usize, space: &mut dyn SortSpace) -> io::Result<()> {
        self.pages += pages.len();
        self.unpacked_bytes += pages.iter().map(SortRows::memory_bytes).sum::<usize>();
        map_in_order(pages, threads, &packed_page, &mut |page| {
            space.reserve(page.len() as u64)?;
            self.file.write_all_at(&page, self.bytes)?;
            self.bytes += page.len() as u64;
            Ok(())
        })
    }

    /// Reads the first page of `run`, and removes it from that range.
    pub(super) fn read(&self, run: &mut Range<u64>) -> io::Result<SortRows> {
        let (mut header, start) = ([0; HEADER_BYTES], run.start + HEADER_BYTES as u64);
        self.file.read_exact_at(&mut header, run.start)?;
        let end = start.checked_add(first_word(&header)).filter(|end| *end <= run.end);
        run.start = end.ok_or(io::ErrorKind::InvalidData)?;
        let mut bytes = vec![0_u8; (run.start - start) as usize];
        self.file.read_exact_at(&mut bytes, start)?;
        let mut packed = PackedColumns { bytes: &bytes, rows: first_word(&header[LENGTH_BYTES..]) as usize };
        let keys = packed.unpack(&DataType::LargeBinary)?.as_binary().clone();
        Ok(SortRows { keys, columns: self.types.iter().map(|ty| packed.unpack(ty)).collect::<io::Result<_>>()? })
    }
}

fn packed_page(page: SortRows) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(page.memory_bytes());
    bytes.resize(LENGTH_BYTES, 0);
    bytes.extend_from_slice(&(page.len() as u64).to_le_bytes());
    pack(&page.keys, &mut bytes);
    page.columns.iter().for_each(|column| pack(column, &mut bytes));
    let length = (bytes.len() - HEADER_BYTES) as u64;
    bytes[..LENGTH_BYTES].copy_from_slice(&length.to_le_bytes());
    bytes
}
