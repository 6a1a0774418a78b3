//! Decompresses Snappy's raw format.
//!
//! A stream is a sequence of elements: literal bytes, and copies of earlier output. In a column of numbers or words, an
//! element has only a few bytes. The main loop therefore moves a fixed number of bytes for each, and takes a literal
//! together with the copy that follows it.

/// The bytes that are moved for a short element.
const SHORT: usize = 16;
/// The longest copy.
const LONG: usize = 64;
/// The kinds of element, in the low two bits of a tag.
const LITERAL: usize = 0;
const NEAR_COPY: usize = 1;
const COPY: usize = 2;
/// The bits that are clear in the tag of a short literal.
const NOT_SHORT_LITERAL: usize = 0b1100_0011;

/// What a tag says about a short copy whose distance has at most two bytes.
#[derive(Clone, Copy)]
struct CopyTag {
    /// The length; for other elements `u32::MAX`, which exceeds every distance.
    len: u32,
    /// The distance is `base` plus the bits of `mask` in the two bytes after the tag.
    base: u16,
    mask: u16,
}

static COPY_TAGS: [CopyTag; 256] = {
    let (mut all, mut tag) = ([CopyTag { len: u32::MAX, base: 0, mask: 0 }; 256], 0);
    while tag < all.len() {
        match tag % 4 {
            NEAR_COPY => all[tag] = CopyTag { len: tag as u32 / 4 % 8 + 4, base: tag as u16 / 32 * 256, mask: 0xff },
            COPY if tag / 4 < SHORT => all[tag] = CopyTag { len: tag as u32 / 4 + 1, base: 0, mask: 0xffff },
            _ => {}
        }
        tag += 1;
    }
    all
};

/// Decompresses `stream` into `out`. Returns `None` if the stream is invalid, or does not fill `out` exactly. On success,
/// nothing of the earlier contents of `out` remains.
pub fn decompress(stream: &[u8], out: &mut [u8]) -> Option<()> {
    let mut read = 1 + stream.iter().take(5).position(|byte| *byte < 0x80)?;
    if stream[..read].iter().rfold(0, |len, byte| len << 7 | u64::from(byte & 0x7f)) != out.len() as u64 {
        return None;
    }
    let mut written = 0;
    while read < stream.len() {
        (read, written) = short_elements(stream, out, read, written);
        (read, written) = any_element(stream, out, read, written)?;
    }
    (written == out.len()).then_some(())
}

/// Decodes elements up to one that is long, overlaps its source, is invalid or is near the end.
/// Returns the new positions in `stream` and `out`. Later elements overwrite the excess bytes of earlier ones.
#[inline(always)]
fn short_elements(stream: &[u8], out: &mut [u8], mut read: usize, mut written: usize) -> (usize, usize) {
    let (Some(read_max), Some(source_max)) = (stream.len().checked_sub(LONG), out.len().checked_sub(SHORT)) else {
        return (read, written);
    };
    let Some(written_max) = source_max.checked_sub(SHORT) else { return (read, written) };
    while read <= read_max && written <= written_max {
        let Some(ahead) = stream[read..].first_chunk::<LONG>() else { break };
        let (first, mut at) = (usize::from(ahead[0]), 0);
        if first & NOT_SHORT_LITERAL == 0 {
            out[written..][..SHORT].copy_from_slice(&ahead[1..=SHORT]);
            at = first / 4 + 2;
            (read, written) = (read.wrapping_add(at), written.wrapping_add(first / 4 + 1));
        }
        let tag = usize::from(ahead[at]);
        let CopyTag { len, base, mask } = COPY_TAGS[tag];
        let (len, distance) =
            (len as usize, usize::from(u16::from_le_bytes([ahead[at + 1], ahead[at + 2]]) & mask | base));
        let source = written.wrapping_sub(distance);
        if distance < len || source > source_max {
            break;
        }
        let Some(&bytes) = out[source..].first_chunk::<SHORT>() else { break };
        out[written..][..SHORT].copy_from_slice(&bytes);
        (read, written) = (read.wrapping_add(tag % 4 + 1), written.wrapping_add(len));
    }
    (read, written)
}

/// Decodes one element. Returns the new positions in `stream` and `out`.
#[inline(always)]
fn any_element(stream: &[u8], out: &mut [u8], read: usize, written: usize) -> Option<(usize, usize)> {
    let (tag, rest) = stream[read..].split_first()?;
    let number = |bytes: usize| Some(rest.get(..bytes)?.iter().rfold(0, |all, byte| all << 8 | usize::from(*byte)));
    let high = usize::from(tag / 4);
    let (extra, len, distance) = match usize::from(tag % 4) {
        LITERAL => {
            let extra = high.saturating_sub(59);
            let len = if extra == 0 { high } else { number(extra)? }.checked_add(1)?;
            out[written..].get_mut(..len)?.copy_from_slice(rest[extra..].get(..len)?);
            return Some((read + 1 + extra + len, written + len));
        }
        NEAR_COPY => (1, high % 8 + 4, high / 8 * 256 + number(1)?),
        COPY => (2, high + 1, number(2)?),
        _ => (4, high + 1, number(4)?),
    };
    repeat(&mut out[written.checked_sub(distance)?..], distance, len)?;
    Some((read + 1 + extra, written + len))
}

/// Continues the first `distance` of `bytes` periodically for `len` bytes. May also overwrite later bytes.
#[inline(always)]
fn repeat(bytes: &mut [u8], distance: usize, len: usize) -> Option<()> {
    let end = distance + len;
    if distance == 0 || end > bytes.len() {
        return None;
    }
    if end + LONG > bytes.len() {
        (0..len).for_each(|at| bytes[at + distance] = bytes[at]);
    } else if distance >= len {
        bytes.copy_within(..LONG, distance);
    } else if distance <= SHORT {
        let period: [u8; SHORT] = if distance == 1 { [bytes[0]; SHORT] } else { *bytes.first_chunk()? };
        let (mut at, step) = (distance, if distance == 1 { SHORT } else { distance });
        while at < end {
            bytes[at..][..SHORT].copy_from_slice(&period);
            at += step;
        }
    } else {
        (0..LONG / SHORT).map(|chunk| chunk * SHORT).for_each(|at| bytes.copy_within(at..at + SHORT, at + distance));
    }
    Some(())
}
