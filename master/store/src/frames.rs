//! The framing of records in backups and snapshots: table number, key length, value length, key, value.

use super::record::Table;
use std::io::{self, Read, Write};

/// Maximum size of a key or value. A longer one indicates corruption.
const FRAME_BYTES_MAX: u32 = 1 << 30;

pub type Frame = (Table, Vec<u8>, Vec<u8>);

/// Why a frame cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum RecordFrameError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("a record of no table")]
    UnknownTable,
    #[error("a record is too large")]
    TooLarge,
    #[error("a record is truncated")]
    Truncated,
}

pub fn write_frame(out: &mut impl Write, table: Table, key: &[u8], value: &[u8]) -> io::Result<()> {
    let parts: [&[u8]; 5] =
        [&[table as u8], &(key.len() as u32).to_le_bytes(), &(value.len() as u32).to_le_bytes(), key, value];
    parts.into_iter().try_for_each(|part| out.write_all(part))
}

/// Reads the next frame, or returns `None` at the end of the input.
pub fn read_frame(reader: &mut impl Read) -> Result<Option<Frame>, RecordFrameError> {
    let mut head = [0; 9];
    if reader.read(&mut head[..1])? == 0 {
        return Ok(None);
    }
    reader.read_exact(&mut head[1..])?;
    let table = Table::ALL.get(usize::from(head[0])).copied().ok_or(RecordFrameError::UnknownTable)?;
    let number = |bytes: &[u8]| bytes.try_into().map_or(u32::MAX, u32::from_le_bytes);
    let mut part = |len: u32| {
        if len > FRAME_BYTES_MAX {
            return Err(RecordFrameError::TooLarge);
        }
        // Read with `take`, so that a false length cannot allocate memory for bytes that do not exist.
        let mut bytes = Vec::new();
        reader.take(u64::from(len)).read_to_end(&mut bytes)?;
        if bytes.len() == len as usize { Ok(bytes) } else { Err(RecordFrameError::Truncated) }
    };
    Ok(Some((table, part(number(&head[1..5]))?, part(number(&head[5..9]))?)))
}
