//! Decompresses Snappy's raw format.
//!
//! A stream is a sequence of elements: literal bytes, and copies of earlier output. In a column of numbers or words, an
//! element has only a few bytes. The main loop therefore moves a fixed number of bytes for each, and takes a literal
//! together with the copy that follows it. Finding the next element then takes most of the time. With AVX2, the decoder
//! parses one at every position of a window, in vector lanes, and then follows the real ones.

use multiversion::multiversion;
use multiversion::target::match_target;
use std::hint::select_unpredictable as select;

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
/// The bytes of a 64-bit number.
const WORD: usize = 8;
/// The number of positions that are parsed together.
const WINDOW: usize = 1024;
/// The bytes that are decoded without windows, after a window that consists mostly of long elements.
const PAUSE: usize = 16 * WINDOW;

/// The bytes of a window, and those of a short element at its end.
type WindowBytes = [u8; WINDOW + SHORT];

/// The decoding step that would begin at each position of a window. A step is a short literal, a short copy, or a
/// literal of at most four bytes followed by a short copy. The copy must not overlap its source.
struct Steps {
    /// The bytes in the stream, or 0 if no step begins here.
    size: [u8; WINDOW],
    /// The lengths of the literal and of the copy, or 0.
    literal: [u8; WINDOW],
    copy: [u8; WINDOW],
    distance: [[u8; 2]; WINDOW],
}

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
    let (mut read, mut written) = (header_bytes(stream, out.len())?, 0);
    while read < stream.len() {
        (read, written) = windows(stream, out, read, written)?;
        let paused = &stream[..stream.len().min(read + PAUSE)];
        while read < paused.len() {
            (read, written) = short_elements(paused, out, read, written);
            (read, written) = any_element(stream, out, read, written)?;
        }
    }
    (written == out.len()).then_some(())
}

/// Returns the `len` bytes that `stream` decodes to, if they are a single literal of more than 60 bytes.
pub fn only_literal(stream: &[u8], len: usize) -> Option<&[u8]> {
    let (tag, rest) = stream[header_bytes(stream, len)?..].split_first()?;
    let (digits, literal) = rest.split_at_checked(usize::from(tag / 4).checked_sub(60)? + 1)?;
    let last = digits.iter().rfold(0, |all, byte| all << 8 | u64::from(*byte));
    (usize::from(tag % 4) == LITERAL && last + 1 == len as u64 && literal.len() == len).then_some(literal)
}

/// Returns the size of the header of `stream`, if it declares `len` bytes of output.
fn header_bytes(stream: &[u8], len: usize) -> Option<usize> {
    let size = 1 + stream.iter().take(5).position(|byte| *byte < 0x80)?;
    (stream[..size].iter().rfold(0, |all, byte| all << 7 | u64::from(byte & 0x7f)) == len as u64).then_some(size)
}

/// Decodes whole windows for as long as they consist mostly of steps. Returns the new positions in `stream` and `out`.
#[multiversion(targets("x86_64+avx2"))]
fn windows(stream: &[u8], out: &mut [u8], mut read: usize, mut written: usize) -> Option<(usize, usize)> {
    let has_wide_lanes = match_target! {
        "x86_64+avx2" => true,
        _ => false,
    };
    if !has_wide_lanes {
        return Some((read, written));
    }
    let mut steps = Steps { size: [0; WINDOW], literal: [0; WINDOW], copy: [0; WINDOW], distance: [[0; 2]; WINDOW] };
    while let Some(window) = stream[read..].first_chunk() {
        parse_steps(window, &mut steps);
        let (mut at, mut stepped) = (0, 0);
        while at < WINDOW {
            let start = at;
            (at, written) = take_steps(window, &steps, out, at, written);
            stepped += at - start;
            if at < WINDOW {
                (at, written) = any_element(&stream[read..], out, at, written)?;
            }
        }
        read += at;
        if stepped < WINDOW / 3 {
            break;
        }
    }
    Some((read, written))
}

/// Fills `steps`. The loop has no branches and computes only with bytes, so that it is vectorised.
#[inline(always)]
fn parse_steps(window: &WindowBytes, steps: &mut Steps) {
    for at in 0..WINDOW {
        let first = window[at];
        let is_literal = first & NOT_SHORT_LITERAL as u8 == 0;
        let literal = select(is_literal, first / 4 + 1, 0);
        // The bytes after a literal of at most four bytes, and otherwise those from `at`.
        let byte = |at: usize| {
            let after = |len: u8, other| select(first == 4 * (len - 1), window[at + 1 + usize::from(len)], other);
            after(1, after(2, after(3, after(4, window[at]))))
        };
        let (tag, low, high) = (byte(at), byte(at + 1), byte(at + 2));
        let is_near = tag % 4 == NEAR_COPY as u8;
        let (len, high) = (select(is_near, tag / 4 % 8 + 4, tag / 4 + 1), select(is_near, tag / 32, high));
        let is_copy = (is_near | (tag & NOT_SHORT_LITERAL as u8 == COPY as u8)) & ((high > 0) | (low >= len));
        steps.size[at] = (literal + u8::from(is_literal)).wrapping_add(select(is_copy, tag % 4 + 1, 0));
        steps.literal[at] = literal;
        steps.copy[at] = select(is_copy, len, 0);
        // An empty copy reads older bytes, because a load from a store in progress stalls.
        steps.distance[at] = [low, select(is_copy, high, 1)];
    }
}

/// Takes steps until the window ends, or an element is no step, is invalid or is near an end of `out`. Returns the new
/// positions in `window` and `out`. Later elements overwrite the excess bytes of earlier ones.
#[inline(always)]
fn take_steps(
    window: &WindowBytes,
    steps: &Steps,
    out: &mut [u8],
    mut at: usize,
    mut written: usize,
) -> (usize, usize) {
    let Some(last) = out.len().checked_sub(SHORT) else { return (at, written) };
    while at < WINDOW && written <= last && steps.size[at] > 0 {
        let (literal, distance) = (steps.literal[at], usize::from(u16::from_le_bytes(steps.distance[at])));
        // An ascending number repeats the high bytes of the previous one. If it is stored whole, the processor can
        // forward it to the next load.
        if distance == WORD
            && literal.wrapping_add(steps.copy[at]) == WORD as u8
            && let (Some(previous), Some(own)) = (out[..written].last_chunk(), window[at + 1..].first_chunk())
        {
            let high = u64::MAX.wrapping_shl(8 * u32::from(literal));
            let word = (u64::from_le_bytes(*previous) & high) | (u64::from_le_bytes(*own) & !high);
            out[written..][..WORD].copy_from_slice(&word.to_le_bytes());
            (at, written) = (at + usize::from(steps.size[at]), written + WORD);
            continue;
        }
        let middle = written.wrapping_add(literal.into());
        let source = middle.wrapping_sub(distance);
        if middle > last {
            break;
        }
        out[written..][..SHORT].copy_from_slice(&window[at + 1..][..SHORT]);
        if source > last {
            break;
        }
        let Some(&bytes) = out[source..].first_chunk::<SHORT>() else { break };
        out[middle..][..SHORT].copy_from_slice(&bytes);
        (at, written) = (at + usize::from(steps.size[at]), middle.wrapping_add(steps.copy[at].into()));
    }
    (at, written)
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
