//! Tests of the index and string decoders, on intact and damaged bytes.

use super::hybrid::{Damaged, Hybrid};
use super::values::{append_texts, check_indexes, find_texts};
use bytes::Bytes;
use quipu_spec::block::TextList;

/// Encodes a run of five copies of the first value, followed by all values bit-packed.
fn encoded(values: &[u32; 200], width: usize) -> Bytes {
    let mut bytes = vec![5 << 1];
    bytes.extend(&values[0].to_le_bytes()[..width.div_ceil(8)]);
    bytes.push(25 << 1 | 1);
    let bits: Vec<u8> = values.iter().flat_map(|value| (0..width).map(move |bit| (value >> bit & 1) as u8)).collect();
    bytes.extend(bits.chunks(8).map(|bits| bits.iter().rev().fold(0, |byte, bit| byte << 1 | bit)));
    bytes.into()
}

#[test]
fn values_of_any_bit_width_are_read_from_any_offset() {
    for width in 0..=32 {
        let values: [u32; 200] =
            std::array::from_fn(|index| (((index as u64 + 1) * 0x9e37_79b9) & ((1 << width) - 1)) as u32);
        let expected = [&[values[0]; 5], &values[..]].concat();
        for cut in [0, 3, 5, 6, 13, 100, 205] {
            let mut stream = Hybrid::new(encoded(&values, width), width as u8).unwrap();
            let (picks, mut out) = (Vec::from_iter((0..cut as u32).step_by(3)), Vec::new());
            stream.read(cut, Some(&picks), &mut out).unwrap();
            assert_eq!(out, Vec::from_iter(expected[..cut].iter().step_by(3).copied()), "{width} bits");
            stream.read(205 - cut, None, &mut out).unwrap();
            assert_eq!(out, expected[cut..], "{width} bits from {cut}");
            assert_eq!(stream.read(1, None, &mut out), Err(Damaged));
        }
    }
}

#[test]
fn truncated_stream_is_reported_as_damaged() {
    let bytes = encoded(&[77; 200], 9);
    for len in 0..bytes.len() {
        let mut stream = Hybrid::new(bytes.slice(..len), 9).unwrap();
        assert_eq!(stream.read(205, None, &mut Vec::new()), Err(Damaged), "{len} bytes");
    }
    assert!(Hybrid::new(bytes, 33).is_err());
}

#[test]
fn index_outside_the_dictionary_is_an_error() {
    assert_eq!((check_indexes(&[0, 2], 3), check_indexes(&[0, 3], 3)), (Ok(()), Err(Damaged)));
}

fn texts(values: &[&[u8]]) -> Result<Vec<String>, Damaged> {
    let bytes: Vec<u8> =
        values.iter().flat_map(|value| [&(value.len() as u32).to_le_bytes(), *value].concat()).collect();
    let (mut spans, mut list) = (Vec::new(), TextList::default());
    assert_eq!(find_texts(&bytes[..bytes.len() - 1], values.len(), &mut spans), Err(Damaged));
    assert_eq!(find_texts(&bytes, values.len(), &mut spans), Ok(bytes.len()));
    append_texts(&bytes, &spans, &mut list, usize::MAX, |_, _| panic!("no text is too long"))?;
    Ok(list.iter().map(str::to_owned).collect())
}

#[test]
fn each_string_must_be_utf8() {
    let long = "\u{e4}".repeat(100);
    assert_eq!(texts(&[b"", "\u{e4}b".as_bytes()]).unwrap(), ["", "\u{e4}b"]);
    assert_eq!(texts(&[b"a", long.as_bytes()]).unwrap(), ["a", &long]);
    assert_eq!(texts(&[b"a\xc3", b"\xa4"]), Err(Damaged));
    // The length of the second string, 0xa4, would complete the first one's character.
    assert_eq!(texts(&[b"a\xc3", &[b'x'; 0xa4]]), Err(Damaged));
}
