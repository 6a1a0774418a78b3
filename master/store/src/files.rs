//! Durable file operations, and the high-water mark of acknowledged commands.

use super::StoreError;
use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

/// Writes a file so that after a crash it has either the old or the new content.
pub(crate) fn write_durably(path: &Path, bytes: &[u8]) -> Result<(), StoreError> {
    let dir = path.parent().unwrap_or(Path::new("."));
    let written = (|| {
        let mut file = tempfile::NamedTempFile::new_in(dir)?;
        file.write_all(bytes)?;
        file.as_file().sync_all()?;
        file.persist(path).map_err(|error| error.error)?;
        sync_dir(dir)
    })();
    written.map_err(|error: std::io::Error| StoreError::io("write a file of the store", path, error))
}

/// Makes the entries of a directory durable.
pub fn sync_dir(dir: &Path) -> std::io::Result<()> {
    File::open(dir)?.sync_all()
}

/// A reader that keeps the digest of what was read.
pub(crate) struct Hashing<R> {
    inner: R,
    hasher: blake3::Hasher,
}

impl<R> Hashing<R> {
    pub(crate) fn new(inner: R) -> Self {
        Self { inner, hasher: blake3::Hasher::new() }
    }

    pub(crate) fn digest(&self) -> blake3::Hash {
        self.hasher.finalize()
    }
}

impl<R: Read> Read for Hashing<R> {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        let len = self.inner.read(buffer)?;
        self.hasher.update(&buffer[..len]);
        Ok(len)
    }
}

/// Size of one of the two slots of the high-water mark's file: a sector, so that an interrupted write leaves the other
/// slot intact.
const SLOT_BYTES: u64 = 512;

/// The high-water mark: a file with the number of acknowledged commands, written after each commit and before the
/// commit is acknowledged. It reveals lost commands, since fjall drops damaged data at the end of its journal. The file
/// is not synced, so that writing it is cheap: after a power failure it may be behind the tables, but never ahead of
/// them.
#[derive(Debug)]
pub struct HighWater {
    file: File,
    path: PathBuf,
    next_slot: u64,
}

impl HighWater {
    /// Opens the high-water mark of a store, and returns its value.
    pub fn open(path: PathBuf) -> Result<(Self, u64), StoreError> {
        let failed = |error| StoreError::io("open the mark of acknowledged commands", &path, error);
        let file = File::options().create(true).truncate(false).read(true).write(true).open(&path).map_err(failed)?;
        let mark = (0..2).filter_map(|slot| read_slot(&file, slot)).max().unwrap_or(0);
        Ok((Self { file, path, next_slot: 0 }, mark))
    }

    pub fn set(&mut self, acknowledged: u64) -> Result<(), StoreError> {
        let number = acknowledged.to_le_bytes();
        let mut slot = [0; 40];
        slot[..8].copy_from_slice(&number);
        slot[8..].copy_from_slice(blake3::hash(&number).as_bytes());
        self.file
            .write_all_at(&slot, self.next_slot * SLOT_BYTES)
            .map_err(|error| StoreError::io("write the mark of acknowledged commands", &self.path, error))?;
        self.next_slot = 1 - self.next_slot;
        Ok(())
    }

    /// Resets the high-water mark, when an operator accepts the loss of acknowledged commands.
    pub fn reset(path: &Path) -> Result<(), StoreError> {
        match fs::remove_file(path) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                Err(StoreError::io("remove the mark of acknowledged commands", path, error))
            }
            _ => Ok(()),
        }
    }
}

fn read_slot(file: &File, slot: u64) -> Option<u64> {
    let mut bytes = [0; 40];
    file.read_exact_at(&mut bytes, slot * SLOT_BYTES).ok()?;
    let (number, digest) = bytes.split_at(8);
    let number: [u8; 8] = number.try_into().ok()?;
    (blake3::hash(&number).as_bytes() == digest).then(|| u64::from_le_bytes(number))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn high_water_mark_survives_a_torn_write() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("mark");
        let (mut mark, found) = HighWater::open(path.clone()).expect("opens");
        assert_eq!(found, 0);
        mark.set(7).expect("written");
        mark.set(8).expect("written");
        assert_eq!(HighWater::open(path.clone()).expect("opens").1, 8);
        File::options().write(true).open(&path).expect("exists").write_all_at(&[0xff; 3], SLOT_BYTES).expect("torn");
        assert_eq!(HighWater::open(path.clone()).expect("opens").1, 7, "the other slot is intact");
        HighWater::reset(&path).expect("removed");
        assert_eq!(HighWater::open(path).expect("opens").1, 0);
    }

    #[test]
    fn file_is_replaced_atomically() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("file");
        for text in ["old", "new"] {
            write_durably(&path, text.as_bytes()).expect("written");
            assert_eq!(fs::read_to_string(&path).expect("exists"), text);
        }
        assert_eq!(fs::read_dir(dir.path()).expect("a directory").count(), 1, "no temporary file is left");
    }
}
