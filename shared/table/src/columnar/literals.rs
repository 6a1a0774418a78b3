//! Reads a Snappy stream that has only literals, as pages of measured floats do, straight into the page's buffer.

use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt;

/// Shorter literals do not pay for a system call. Encoders cut their input into blocks of 64 KiB.
pub(super) const LITERAL_BYTES_MIN: usize = 32 * 1024;
/// The length of a literal's tag at most.
pub(super) const TAG_BYTES_MAX: usize = 5;

/// Decodes the bytes `stream` of a file into `out`, which has [`TAG_BYTES_MAX`] spare bytes at its end. Returns `None` for
/// any other stream, valid or not, and for read errors.
pub(super) fn read_literals(file: &File, stream: Range<u64>, out: &mut [u8]) -> Option<()> {
    let len = out.len().checked_sub(TAG_BYTES_MAX)?;
    let mut head = [0; 2 * TAG_BYTES_MAX];
    file.read_exact_at(&mut head, stream.start).ok()?;
    let digits = 1 + head[..TAG_BYTES_MAX].iter().position(|byte| *byte < 0x80)?;
    let declared = head[..digits].iter().rfold(0, |number, byte| number << 7 | usize::from(byte & 0x7f));
    let (mut offset, mut written) = (stream.start + digits as u64, 0);
    let mut tag = *head[digits..].first_chunk()?;
    while written < len {
        let (tag_bytes, literal) = parse_tag(tag)?;
        let end = written + literal;
        if literal < LITERAL_BYTES_MIN && end < len {
            return None;
        }
        // Each read also gets the next tag, which the next literal overwrites.
        let bytes = out.get_mut(written..end + TAG_BYTES_MAX)?;
        file.read_exact_at(bytes, offset + tag_bytes as u64).ok()?;
        tag = *bytes.last_chunk()?;
        (offset, written) = (offset + (tag_bytes + literal) as u64, end);
    }
    (declared == len && offset == stream.end).then_some(())
}

/// Returns the lengths of a tag and of its literal, or `None` for the tag of a copy.
fn parse_tag([first, rest @ ..]: [u8; TAG_BYTES_MAX]) -> Option<(usize, usize)> {
    match usize::from(first >> 2) {
        _ if first & 3 != 0 => None,
        short @ ..60 => Some((1, short + 1)),
        long => {
            let digits = &rest[..long - 59];
            Some((1 + digits.len(), 1 + digits.iter().rfold(0, |number, byte| number << 8 | usize::from(*byte))))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::columnar::Codec;

    fn noise(len: usize) -> Vec<u8> {
        let step = |state: &u64| Some(state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1));
        std::iter::successors(Some(7), step).map(|state| (state >> 56) as u8).take(len).collect()
    }

    fn read(stream: &[u8], len: usize) -> Option<Vec<u8>> {
        let file = tempfile::tempfile().unwrap();
        file.write_all_at(&[b"PAR1", stream, b"footer PAR1"].concat(), 0).unwrap();
        let mut out = vec![0; len + TAG_BYTES_MAX];
        read_literals(&file, 4..4 + stream.len() as u64, &mut out).map(|()| out[..len].to_vec())
    }

    #[test]
    fn incompressible_bytes_are_read() {
        for len in [1, 60, 61, 257, 65_535, 65_536, 65_537, 200_000] {
            let page = noise(len);
            assert!(read(&Codec::Snappy.compress(&page).unwrap(), len) == Some(page), "{len}");
        }
    }

    #[test]
    fn streams_with_copies_are_declined() {
        let page = [noise(65_536), vec![0; 100]].concat();
        assert_eq!(read(&Codec::Snappy.compress(&page).unwrap(), page.len()), None);
    }

    #[test]
    fn wrong_lengths_are_declined() {
        let stream = Codec::Snappy.compress(&noise(100_000)).unwrap();
        assert_eq!(read(&stream, 99_999), None);
        assert_eq!(read(&stream, 100_001), None);
        assert_eq!(read(&stream[..stream.len() - 1], 100_000), None);
        assert_eq!(read(&[&stream[..], &[0]].concat(), 100_000), None);
    }
}
