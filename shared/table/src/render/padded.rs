//! Checks and appends short texts 16 bytes at a time, which needs no call of `memcpy` or `memchr`.

const WINDOW_BYTES: usize = size_of::<u128>();
const ONES: u128 = u128::from_le_bytes([1; WINDOW_BYTES]);

/// Returns the number of bytes before the first control character, quote or `special`, which must be ASCII.
#[inline(always)]
fn plain_bytes(window: &[u8; WINDOW_BYTES], special: u8) -> usize {
    let word = u128::from_le_bytes(*window);
    // Flipping bit 1 turns a quote into 0x20, next to the control characters. A borrow affects only later bytes.
    let low = (word ^ (ONES * 2)).wrapping_sub(ONES * 0x21);
    let equal = (word ^ (ONES * u128::from(special))).wrapping_sub(ONES);
    ((low | equal) & !word & (ONES * 0x80)).trailing_zeros() as usize / 8
}

/// Returns whether `text` has no control character, quote or `special`.
#[inline(always)]
pub(super) fn is_plain(text: &[u8], special: u8) -> bool {
    let all_plain = |window: &[u8; WINDOW_BYTES]| plain_bytes(window, special) == WINDOW_BYTES;
    // The first and the last bytes may overlap.
    if let Some(last) = text.last_chunk() {
        text.as_chunks().0.iter().all(all_plain) && all_plain(last)
    } else if let (Some(first), Some(last)) = (text.first_chunk::<4>(), text.last_chunk::<4>()) {
        let step = (text.len() - 4).min(4);
        let quarter = |at: usize| text[at..].first_chunk().copied().unwrap_or(*last);
        let quarters = [*first, quarter(step), quarter(text.len() - 4 - step), *last];
        quarters.as_flattened().first_chunk().is_some_and(all_plain)
    } else {
        text.iter().all(|byte| *byte >= b' ' && *byte != b'"' && *byte != special)
    }
}

/// Appends the first `len` bytes of `padded`. Returns false instead if they have a control character, a quote or
/// `special`, or if too few bytes follow them.
#[inline(always)]
pub(super) fn write_if_plain(out: &mut Vec<u8>, padded: &[u8], len: usize, special: u8) -> bool {
    let (start, mut left) = (out.len(), len);
    for window in padded.as_chunks().0 {
        out.extend_from_slice(window);
        match plain_bytes(window, special) {
            plain if plain >= left => {
                out.truncate(start + len);
                return true;
            }
            WINDOW_BYTES => left -= WINDOW_BYTES,
            _ => break,
        }
    }
    out.truncate(start);
    false
}

/// A text that precedes a value in every row, such as `,"y":`.
#[derive(Clone, Debug)]
pub(super) struct Prefix {
    head: [u8; WINDOW_BYTES],
    text: Vec<u8>,
}

impl Prefix {
    pub(super) fn new(text: Vec<u8>) -> Self {
        Self { head: std::array::from_fn(|at| text.get(at).copied().unwrap_or_default()), text }
    }

    #[inline(always)]
    pub(super) fn write(&self, out: &mut Vec<u8>) {
        if self.text.len() > WINDOW_BYTES {
            return out.extend_from_slice(&self.text);
        }
        let end = out.len() + self.text.len();
        out.extend_from_slice(&self.head);
        out.truncate(end);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_plain_up_to_its_first_special_byte() {
        for (byte, at) in
            (0..=b'0').chain([0x7f, 0x80, 0xa2, 0xac, 0xff]).flat_map(|byte| (0..34).map(move |at| (byte, at)))
        {
            let mut padded = [b'#'; 48];
            padded[at] = byte;
            for len in 0..34 {
                let expected = len <= at || !matches!(byte, ..0x20 | b'"' | b',');
                let mut out = b"x".to_vec();
                assert_eq!(write_if_plain(&mut out, &padded, len, b','), expected, "{byte} at {at} of {len}");
                assert_eq!(out[1..], padded[..if expected { len } else { 0 }]);
                assert_eq!(is_plain(&padded[..len], b','), expected, "{byte} at {at} of {len}");
            }
        }
    }
}
