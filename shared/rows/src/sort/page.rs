//! The pages of a sorted run, which are plain or packed. A packed page is its number of rows, followed by its
//! [packed](super::packing) keys and columns.

use super::packing::{PackedColumns, pack};
use super::rows::SortRows;
use arrow_array::cast::AsArray;
use arrow_schema::DataType;
use std::io;
use std::sync::Arc;

/// At least one row of a sorted run.
pub(super) enum Page {
    Plain(SortRows),
    Packed(PackedPage),
}

impl Page {
    pub(super) fn rows(&self) -> io::Result<SortRows> {
        match self {
            Self::Plain(rows) => Ok(rows.clone()),
            Self::Packed(page) => unpacked(&page.bytes, &page.types),
        }
    }

    pub(super) fn into_packed(self) -> PackedPage {
        match self {
            Self::Plain(rows) => PackedPage::new(&rows, column_types(&rows), &mut Vec::new()),
            Self::Packed(page) => page,
        }
    }
}

pub(super) struct PackedPage {
    pub(super) bytes: Vec<u8>,
    pub(super) types: Arc<[DataType]>,
    /// The memory of the page when it is unpacked.
    pub(super) unpacked_bytes: usize,
}

impl PackedPage {
    /// Packs rows whose columns have `types`. `buffer` is scratch space.
    pub(super) fn new(rows: &SortRows, types: Arc<[DataType]>, buffer: &mut Vec<u8>) -> Self {
        let unpacked_bytes = rows.memory_bytes();
        buffer.clear();
        buffer.reserve(unpacked_bytes);
        buffer.extend_from_slice(&(rows.len() as u64).to_le_bytes());
        pack(&rows.keys, buffer);
        rows.columns.iter().for_each(|column| pack(column, buffer));
        Self { bytes: buffer.clone(), types, unpacked_bytes }
    }
}

pub(super) fn column_types(rows: &SortRows) -> Arc<[DataType]> {
    rows.columns.iter().map(|column| column.data_type().clone()).collect()
}

/// Returns the rows in the bytes of a [`PackedPage`].
pub(super) fn unpacked(bytes: &[u8], types: &[DataType]) -> io::Result<SortRows> {
    let (rows, bytes) = bytes.split_first_chunk().ok_or(io::ErrorKind::UnexpectedEof)?;
    let mut packed = PackedColumns { bytes, rows: u64::from_le_bytes(*rows) as usize };
    let keys = packed.unpack(&DataType::LargeBinary)?.as_binary().clone();
    Ok(SortRows { keys, columns: types.iter().map(|ty| packed.unpack(ty)).collect::<io::Result<_>>()? })
}
