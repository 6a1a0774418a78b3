//! Reads a Snappy stream directly from its file, if the stream consists only of literals (uncompressed runs of bytes).
//! Pages of incompressible data, such as floating-point measurements, are stored like this.

use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt;

/// Minimum length of a Snappy literal for which a separate read system call pays off. Snappy encoders split their input
/// into blocks of 64 KiB.
pub(super) const LITERAL_BYTES_MIN: usize = 32 * 1024;
/// The maximum length in bytes of the tag that precedes a Snappy literal.
pub(super) const TAG_BYTES_MAX: usize = 5;

/// A reader of a Snappy stream that consists only of literals. Its methods return `None` if a read fails, or if the
/// stream is invalid or contains anything else; the caller then decompresses the whole stream.
pub(super) struct LiteralReader {
    /// The byte range in the file of the part of the stream that has not been read yet.
    stream: Range<u64>,
    /// The number of bytes still to be decoded in the whole stream (`left`) and in the current literal
    /// (`literal_left`).
    left: usize,
    literal_left: usize,
    /// The stream's next bytes, if an earlier read has already fetched them.
    ahead: Option<[u8; TAG_BYTES_MAX]>,
}

impl LiteralReader {
    /// Opens the Snappy stream in the byte range `stream` of `file`. The stream must decode to `len` bytes.
    pub(super) fn open(file: &File, stream: Range<u64>, len: usize) -> Option<Self> {
        let mut head = [0; 2 * TAG_BYTES_MAX];
        file.read_exact_at(&mut head, stream.start).ok()?;
        let digits = 1 + head[..TAG_BYTES_MAX].iter().position(|byte| *byte < 0x80)?;
        let declared = head[..digits].iter().rfold(0, |number, byte| number << 7 | usize::from(byte & 0x7f));
        let (stream, ahead) = (stream.start + digits as u64..stream.end, head[digits..].first_chunk().copied());
        (declared == len).then_some(Self { stream, left: len, literal_left: 0, ahead })
    }

    pub(super) fn bytes_left(&self) -> usize {
        self.left
    }

    /// Decodes the next bytes of the stream into `out`. The last [`TAG_BYTES_MAX`] bytes of `out` are scratch space,
    /// and receive no decoded data.
    pub(super) fn read(&mut self, file: &File, mut out: &mut [u8]) -> Option<()> {
        while out.len() > TAG_BYTES_MAX {
            let (offset, len) = self.advance(file, out.len() - TAG_BYTES_MAX)?;
            // Each read also fetches the next Snappy tag into `out`, where the next literal overwrites it.
            file.read_exact_at(&mut out[..len + TAG_BYTES_MAX], offset).ok()?;
            out = &mut out[len..];
            self.ahead = out.first_chunk().copied();
        }
        Some(())
    }

    /// Skips `len` decoded bytes. Only the Snappy tags are read from the file.
    pub(super) fn skip(&mut self, file: &File, mut len: usize) -> Option<()> {
        while len > 0 {
            len -= self.advance(file, len)?.1;
        }
        Some(())
    }

    /// Consumes up to `wanted` bytes of one literal. Returns their offset in the file and their length.
    fn advance(&mut self, file: &File, wanted: usize) -> Option<(u64, usize)> {
        let ahead = self.ahead.take();
        if self.literal_left == 0 {
            let mut tag = [0; TAG_BYTES_MAX];
            let tag = ahead.or_else(|| file.read_exact_at(&mut tag, self.stream.start).ok().map(|()| tag))?;
            let (tag_bytes, literal) = parse_tag(tag)?;
            self.stream.start += tag_bytes as u64;
            let end = self.stream.start + literal as u64;
            let fits = match self.left.checked_sub(literal)? {
                0 => end == self.stream.end,
                _ => end < self.stream.end && literal >= LITERAL_BYTES_MIN,
            };
            self.literal_left = fits.then_some(literal)?;
        }
        let (offset, len) = (self.stream.start, wanted.min(self.literal_left));
        self.stream.start += len as u64;
        self.left -= len;
        self.literal_left -= len;
        Some((offset, len))
    }
}

/// Parses a Snappy tag. Returns the length of the tag and the length of the literal after it, or `None` if the tag
/// denotes a copy instead of a literal.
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
    use crate::Codec;

    fn noise(len: usize) -> Vec<u8> {
        let step = |state: &u64| Some(state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1));
        std::iter::successors(Some(7), step).map(|state| (state >> 56) as u8).take(len).collect()
    }

    fn read(stream: &[u8], len: usize) -> Option<Vec<u8>> {
        let file = tempfile::tempfile().unwrap();
        file.write_all_at(&[b"PAR1", stream, b"footer PAR1"].concat(), 0).unwrap();
        let mut out = vec![0; len + TAG_BYTES_MAX];
        LiteralReader::open(&file, 4..4 + stream.len() as u64, len)?.read(&file, &mut out).map(|()| out[..len].to_vec())
    }

    #[test]
    fn reader_can_skip_bytes_across_snappy_literals() {
        let (page, file) = (noise(300_000), tempfile::tempfile().unwrap());
        let stream = Codec::Snappy.compress(&page).unwrap();
        file.write_all_at(&[&stream[..], b"footer PAR1"].concat(), 0).unwrap();
        for len in [1_000, 32_768, 65_536, 65_537, 150_000] {
            let mut reader = LiteralReader::open(&file, 0..stream.len() as u64, page.len()).unwrap();
            for (index, part) in page.chunks(len).enumerate() {
                if index % 3 == 0 {
                    reader.skip(&file, part.len()).unwrap();
                } else {
                    let mut out = vec![0; part.len() + TAG_BYTES_MAX];
                    reader.read(&file, &mut out).unwrap();
                    assert!(out.starts_with(part), "part {index} of {len} bytes");
                }
            }
            assert_eq!(reader.skip(&file, 1), None);
        }
    }

    #[test]
    fn snappy_stream_of_incompressible_bytes_is_read() {
        for len in [1, 60, 61, 257, 65_535, 65_536, 65_537, 200_000] {
            let page = noise(len);
            assert!(read(&Codec::Snappy.compress(&page).unwrap(), len) == Some(page), "{len}");
        }
    }

    #[test]
    fn literal_reader_rejects_a_snappy_stream_with_copy_tags() {
        let page = [noise(65_536), vec![0; 100]].concat();
        assert_eq!(read(&Codec::Snappy.compress(&page).unwrap(), page.len()), None);
    }

    #[test]
    fn snappy_stream_of_the_wrong_length_is_rejected() {
        let stream = Codec::Snappy.compress(&noise(100_000)).unwrap();
        assert_eq!(read(&stream, 99_999), None);
        assert_eq!(read(&stream, 100_001), None);
        assert_eq!(read(&stream[..stream.len() - 1], 100_000), None);
        assert_eq!(read(&[&stream[..], &[0]].concat(), 100_000), None);
    }
}
