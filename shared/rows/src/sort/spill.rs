//! The temporary file of a sort, which holds the [packed pages](super::page) of sorted runs, each after its length. The
//! pages of a run are adjacent, so a range of bytes locates a run of any size.

use super::page::{Page, unpacked};
use super::rows::SortRows;
use super::space::SortSpace;
use crate::tasks::map_in_order;
use arrow_schema::DataType;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

const LENGTH_BYTES: usize = size_of::<u64>();

pub(super) struct SortFile {
    file: File,
    bytes: u64,
    pages: usize,
    /// The size of all pages when they are unpacked.
    unpacked_bytes: usize,
    /// The column types of all pages.
    types: Arc<[DataType]>,
}

impl SortFile {
    pub(super) fn new(space: &mut dyn SortSpace) -> io::Result<Self> {
        Ok(Self { file: space.create_file()?, bytes: 0, pages: 0, unpacked_bytes: 0, types: Arc::default() })
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the mean memory of a page that has been read.
    pub(super) fn mean_page_bytes(&self) -> usize {
        self.unpacked_bytes / self.pages.max(1)
    }

    /// Appends pages. Those that are plain are packed on `threads` threads.
    pub(super) fn write(&mut self, pages: Vec<Page>, threads: usize, space: &mut dyn SortSpace) -> io::Result<()> {
        let threads = if pages.iter().any(|page| matches!(page, Page::Plain(_))) { threads } else { 1 };
        map_in_order(pages, threads, &Page::into_packed, &mut |page| {
            space.reserve((LENGTH_BYTES + page.bytes.len()) as u64)?;
            for bytes in [&(page.bytes.len() as u64).to_le_bytes(), &page.bytes[..]] {
                self.file.write_all_at(bytes, self.bytes)?;
                self.bytes += bytes.len() as u64;
            }
            self.pages += 1;
            self.unpacked_bytes += page.unpacked_bytes;
            self.types = page.types;
            Ok(())
        })
    }

    /// Reads the first page of `run`, and removes it from that range.
    pub(super) fn read(&self, run: &mut Range<u64>) -> io::Result<SortRows> {
        let (mut length, start) = ([0; LENGTH_BYTES], run.start + LENGTH_BYTES as u64);
        self.file.read_exact_at(&mut length, run.start)?;
        let end = start.checked_add(u64::from_le_bytes(length)).filter(|end| *end <= run.end);
        run.start = end.ok_or(io::ErrorKind::InvalidData)?;
        let mut bytes = vec![0_u8; (run.start - start) as usize];
        self.file.read_exact_at(&mut bytes, start)?;
        unpacked(&bytes, &self.types)
    }
}
