//! The compression codecs of Parquet pages.
//!
//! The `parquet` crate inflates gzip, Brotli and LZ4 frames without a limit, and checks their length only afterwards.
//! Here a page is decompressed into exactly the size that its header declares, and that size has already been checked
//! and charged to the memory budget.

use parquet::basic::Compression;
use quipu_kernel::snappy;
use std::cell::RefCell;
use std::io::{self, Read, Write};

/// The first bytes of an LZ4 frame.
const LZ4_MAGIC: [u8; 4] = [0x04, 0x22, 0x4d, 0x18];
/// The first byte of Brotli's extension for windows of up to 1 GiB, which Parquet does not use.
const BROTLI_LARGE_WINDOW: u8 = 0x11;
const BROTLI_BUFFER_BYTES: usize = 32 * 1024;
/// The Brotli quality level, from 0 to 11. The highest levels compress only about a megabyte per second.
const BROTLI_QUALITY: u32 = 4;
const BROTLI_WINDOW_BITS: u32 = 22;

thread_local! {
    /// The thread's Zstandard context. Creating one takes longer than decompressing a small page.
    static ZSTD: RefCell<zstd::bulk::Decompressor<'static>> = RefCell::default();
}

/// The compression codec of an output file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Codec {
    None,
    Snappy,
    Gzip,
    Brotli,
    Lz4,
    Zstd,
}

impl Codec {
    /// Every codec with its name.
    pub const NAMES: [(&'static str, Self); 6] = [
        ("none", Self::None),
        ("snappy", Self::Snappy),
        ("gzip", Self::Gzip),
        ("brotli", Self::Brotli),
        ("lz4", Self::Lz4),
        ("zstd", Self::Zstd),
    ];

    /// Returns the codec with this name.
    pub fn named(name: &str) -> Option<Self> {
        Self::NAMES.into_iter().find(|(known, _)| *known == name).map(|(_, codec)| codec)
    }

    /// Returns the `parquet` crate's equivalent of the codec.
    pub fn to_parquet(self) -> Compression {
        match self {
            Self::None => Compression::UNCOMPRESSED,
            Self::Snappy => Compression::SNAPPY,
            Self::Gzip => Compression::GZIP(Default::default()),
            Self::Brotli => Compression::BROTLI(Default::default()),
            Self::Lz4 => Compression::LZ4_RAW,
            Self::Zstd => Compression::ZSTD(Default::default()),
        }
    }

    /// An alias of [`Self::to_parquet`], kept because earlier releases used this name.
    #[doc(hidden)]
    pub fn of_parquet(self) -> Compression {
        self.to_parquet()
    }

    /// Compresses a Parquet page or a chunk of a text file. For gzip and Zstandard, the output is one complete member
    /// or frame, so the outputs of several calls can be concatenated into a valid compressed file.
    ///
    /// # Errors
    /// If the input is too large for the codec.
    pub fn compress(self, bytes: &[u8]) -> io::Result<Vec<u8>> {
        match self {
            Self::None => Ok(bytes.to_vec()),
            Self::Snappy => Ok(snap::raw::Encoder::new().compress_vec(bytes)?),
            Self::Lz4 => Ok(lz4_flex::block::compress(bytes)),
            Self::Zstd => zstd::bulk::compress(bytes, zstd::DEFAULT_COMPRESSION_LEVEL),
            Self::Gzip => {
                let mut packer = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
                packer.write_all(bytes).and_then(|()| packer.finish())
            }
            Self::Brotli => {
                let mut packer =
                    brotli::CompressorWriter::new(Vec::new(), BROTLI_BUFFER_BYTES, BROTLI_QUALITY, BROTLI_WINDOW_BITS);
                packer.write_all(bytes).map(|()| packer.into_inner())
            }
        }
    }
}

/// Decompresses a page, which must fill `out` exactly.
pub(super) fn decompress(codec: Compression, packed: &[u8], out: &mut [u8]) -> io::Result<()> {
    let len = match codec {
        _ if out.is_empty() => 0,
        Compression::SNAPPY => {
            snappy::decompress(packed, out).ok_or_else(|| io::Error::other("its Snappy data is damaged"))?;
            out.len()
        }
        Compression::ZSTD(_) => ZSTD.with_borrow_mut(|context| context.decompress_to_buffer(packed, out))?,
        Compression::GZIP(_) => read_into(flate2::bufread::MultiGzDecoder::new(packed), out)?,
        Compression::BROTLI(_) if packed.first() != Some(&BROTLI_LARGE_WINDOW) => {
            read_into(brotli::Decompressor::new(packed, BROTLI_BUFFER_BYTES), out)?
        }
        // Writers have stored three formats under the legacy LZ4 codec id, so try each: Hadoop framing, an LZ4 frame
        // and a raw block.
        Compression::LZ4 if hadoop_lz4(packed, out).is_some() => out.len(),
        Compression::LZ4 if packed.starts_with(&LZ4_MAGIC) => {
            read_into(lz4_flex::frame::FrameDecoder::new(packed), out)?
        }
        Compression::LZ4 | Compression::LZ4_RAW => lz4_block(packed, out)?,
        _ => return Err(io::Error::other("its codec is not read")),
    };
    if len == out.len() { Ok(()) } else { Err(io::Error::other("it has another length than its header says")) }
}

/// Fills `out` from `reader`. Returns more than the length of `out` if data is left over.
fn read_into(mut reader: impl Read, out: &mut [u8]) -> io::Result<usize> {
    reader.read_exact(out)?;
    Ok(out.len() + reader.read(&mut [0])?)
}

fn lz4_block(packed: &[u8], out: &mut [u8]) -> io::Result<usize> {
    // Zero the buffer first, because LZ4 decoders have had bugs in which a damaged block exposed the buffer's previous
    // contents.
    out.fill(0);
    lz4_flex::block::decompress_into(packed, out).map_err(io::Error::other)
}

/// Decompresses Hadoop's LZ4 framing, in which each block starts with its uncompressed and compressed length.
fn hadoop_lz4(mut packed: &[u8], mut out: &mut [u8]) -> Option<()> {
    while !packed.is_empty() {
        let mut length = || Some(u32::from_be_bytes(packed.split_off(..4)?.try_into().ok()?) as usize);
        let (unpacked, len) = (length()?, length()?);
        lz4_block(packed.split_off(..len)?, out.split_off_mut(..unpacked)?)
            .ok()
            .filter(|written| *written == unpacked)?;
    }
    out.is_empty().then_some(())
}

#[test]
fn decompressed_page_must_have_its_declared_length() {
    let page = vec![7; 100_000];
    let mut frame = lz4_flex::frame::FrameEncoder::new(Vec::new());
    frame.write_all(&page).unwrap();
    let legacy =
        [frame.finish().unwrap(), Codec::Lz4.compress(&page).unwrap()].map(|packed| (Compression::LZ4, packed));
    let all = Codec::NAMES[1..].iter().map(|(_, codec)| (codec.to_parquet(), codec.compress(&page).unwrap()));
    for (codec, packed) in all.chain(legacy) {
        for len in [10, page.len(), page.len() + 1] {
            let mut out = vec![1; len];
            let unpacked = decompress(codec, &packed, &mut out).ok().map(|()| &out);
            assert!(unpacked == (len == page.len()).then_some(&page), "{codec} {len}");
        }
    }
}

#[test]
fn snappy_decoder_agrees_with_the_snap_crate_on_intact_and_damaged_streams() {
    let mut state = 1_u64;
    let mut below = |end: usize| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (state >> 33) as usize % end
    };
    for case in 0..2_000 {
        // Generate every kind of element, including those that no encoder prefers.
        let (mut stream, mut len) = (vec![0; 3], 0);
        for _ in 0..=below(if case % 8 == 0 { 1_000 } else { 150 }) {
            let (longest, farthest) = ([4, 18, 60][below(3)], [3, 20, 70, 2_047][below(4)]);
            let (mut size, distance) = (1 + below(longest), 1 + below(farthest.min(len).max(1)));
            let [low, high] = (distance as u16).to_le_bytes();
            match if len == 0 { 0 } else { below(8) } {
                0..=2 => {
                    match below(20).checked_sub(16) {
                        None => stream.push(4 * (size as u8 - 1)),
                        Some(zeros) => stream.extend(&[4 * (60 + zeros as u8), size as u8 - 1, 0, 0, 0][..2 + zeros]),
                    }
                    stream.extend((0..size).map(|_| below(256) as u8));
                }
                3 | 4 => {
                    size = 4 + size % 8;
                    stream.extend([32 * high + 4 * (size as u8 - 4) + 1, low]);
                }
                5 | 6 => {
                    size += below(5);
                    stream.extend([4 * (size as u8 - 1) + 2, low, high]);
                }
                _ => stream.extend([4 * (size as u8 - 1) + 3, low, high, 0, 0]),
            }
            len += size;
        }
        stream[..3].copy_from_slice(&[len as u8 | 0x80, (len >> 7) as u8 | 0x80, (len >> 14) as u8]);
        for damages in 0..4 {
            let (mut out, mut expected) = (vec![1; len], vec![2; len]);
            let is_valid = snap::raw::Decoder::new().decompress(&stream, &mut expected) == Ok(len);
            assert!(is_valid || damages > 0);
            assert_eq!(snappy::decompress(&stream, &mut out).map(|()| out), is_valid.then_some(expected), "{stream:?}");
            let at = below(stream.len());
            if damages == 2 { stream.truncate(at + 1) } else { stream[at] = (below(2) * below(256)) as u8 }
        }
    }
}

#[test]
fn snappy_decoder_agrees_with_the_snap_crate_on_numbers_with_a_flipped_bit() {
    for bits in [0, 8, 12, 24, 32, 40, 64] {
        let number =
            |index: u64| index.wrapping_mul(0x9e37_79b9_7f4a_7c15).checked_shr(64 - bits).unwrap_or(index << 1);
        let page = Vec::from_iter((1..700).map(number).flat_map(u64::to_le_bytes));
        let intact = Codec::Snappy.compress(&page).unwrap();
        assert_eq!(snappy::only_literal(&intact, page.len()).is_some(), bits == 64);
        for bit in (0..64).chain((64..8 * intact.len()).step_by(37)) {
            let mut stream = intact.clone();
            stream[bit / 8] ^= 1 << (bit % 8);
            let (mut out, mut expected) = (vec![1; page.len()], vec![2; page.len()]);
            let is_valid = snap::raw::Decoder::new().decompress(&stream, &mut expected) == Ok(page.len());
            assert!(snappy::only_literal(&stream, page.len()).is_none_or(|bytes| is_valid && bytes == expected));
            assert_eq!(snappy::decompress(&stream, &mut out).map(|()| out), is_valid.then_some(expected), "{stream:?}");
        }
    }
}
