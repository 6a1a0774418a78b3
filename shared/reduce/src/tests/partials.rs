//! Tests of serialized partials. Invalid bytes must give an error, never a panic.

use super::{NUMERIC, TestBlock, any_blocks, booleans, floats, ints, reduced, reduced_exactly, set};
use crate::limits::PARTIAL_BYTES_MAX;
use crate::{ReduceError, ReducerSet};
use proptest::prelude::{any, prop_assert_eq, proptest};

proptest! {
    #[test]
    fn serialized_partials_round_trip(blocks in any_blocks()) {
        let bytes = reduced(NUMERIC, &blocks).to_bytes();
        prop_assert_eq!(ReducerSet::from_bytes(&bytes).unwrap().to_bytes(), bytes);
    }

    #[test]
    fn decoding_random_bytes_as_a_partial_never_panics(
        bytes in proptest::collection::vec(any::<u8>(), 0..200),
        versioned in any::<bool>(),
    ) {
        let mut bytes = bytes;
        if versioned {
            bytes.insert(0, 2);
        }
        if let Ok(set) = ReducerSet::from_bytes(&bytes) {
            let _ = set.finish(0, 0);
        }
    }

    #[test]
    fn decoding_and_merging_a_damaged_partial_never_panics(
        blocks in any_blocks(),
        damage in proptest::collection::vec((any::<proptest::sample::Index>(), any::<u8>()), 1..8),
        cut in proptest::option::of(any::<proptest::sample::Index>()),
    ) {
        let whole = reduced(NUMERIC, &blocks);
        let mut bytes = whole.to_bytes();
        for (at, byte) in damage {
            let at = at.index(bytes.len());
            bytes[at] = byte;
        }
        if let Some(cut) = cut {
            bytes.truncate(cut.index(bytes.len()));
        }
        if let Ok(set) = ReducerSet::from_bytes(&bytes) {
            let mut other = whole.clone();
            let _ = other.merge(set.clone());
            let _ = other.finish(0, 0);
            let mut doubled = set.clone();
            let _ = doubled.merge(set);
            let _ = doubled.finish(0, 0);
        }
    }
}

#[test]
fn each_corruption_has_its_own_error() {
    assert_eq!(ReducerSet::from_bytes(&[]).unwrap_err(), ReduceError::Corrupt("it is empty"));
    assert_eq!(ReducerSet::from_bytes(&[9, 1]).unwrap_err(), ReduceError::Version { found: 9, known: 2 });
    assert_eq!(
        ReducerSet::from_bytes(&vec![1; PARTIAL_BYTES_MAX + 1]).unwrap_err(),
        ReduceError::TooLarge(PARTIAL_BYTES_MAX + 1)
    );
    let mut bytes = reduced("sum", &[ints(&[1])]).to_bytes();
    bytes.push(0);
    assert_eq!(ReducerSet::from_bytes(&bytes).unwrap_err(), ReduceError::Corrupt("it has trailing bytes"));
    // A million reductions of a byte each would take 32 MB.
    let many = [vec![2, 0xc0, 0x84, 0x3d], vec![0; 1_000_000]].concat();
    assert_eq!(ReducerSet::from_bytes(&many).unwrap_err(), ReduceError::Corrupt("it is cut short or damaged"));
    // A list that claims to have 2^60 reductions.
    let claim = [2, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x0f, 1, 1];
    assert_eq!(ReducerSet::from_bytes(&claim).unwrap_err(), ReduceError::Corrupt("it is cut short or damaged"));
}

#[test]
fn partials_of_different_jobs_do_not_merge() {
    let mut sum = set("sum");
    assert_eq!(sum.merge(set("mean")), Err(ReduceError::Mismatch));
    assert_eq!(sum.merge(set("sum,mean")), Err(ReduceError::Mismatch));
    let other_inputs = ReducerSet::new(&[quipu_spec::job::Reduction::Sum], &["x".into()], false).unwrap();
    assert_eq!(sum.merge(other_inputs), Err(ReduceError::Mismatch));
}

#[test]
fn partials_of_simple_reductions_take_under_100_bytes() {
    let bytes = reduced("sum,mean,min,max,variance", &[ints(&[1, 2, 3])]).to_bytes();
    assert!(bytes.len() < 100, "{} bytes", bytes.len());
    let bytes = reduced("any,all,count", &[booleans(&[true])]).to_bytes();
    assert!(bytes.len() < 40, "{} bytes", bytes.len());
}

/// Pins the bytes of partials as they are stored and sent. `golden.txt` has the reductions and their bytes in hex. A
/// changed line needs a new version of the encoding, and a way to read the old one.
#[test]
fn partials_match_golden_bytes() {
    let numbers = [floats(&[0.1, -2.5, f64::INFINITY]), TestBlock { number: 3, ..ints(&[7, -300]) }];
    let finite = [floats(&[0.1, -2.5, 1e300]), TestBlock { number: 3, ..ints(&[7, -300]) }];
    let partials = [
        ("count,sum,mean", reduced("count,sum,mean", &numbers)),
        ("any,all", reduced("any,all", &[booleans(&[true, false, true])])),
        ("min,max,argmin,argmax", reduced("min,max,argmin,argmax", &numbers)),
        ("variance,stddev", reduced("variance,stddev", &finite)),
        ("exact:sum,variance", reduced_exactly("sum,variance", &finite)),
        ("histogram(-10,10,7)", reduced("histogram(-10,10,7)", &numbers)),
        ("quantile(0.5)", reduced("quantile(0.5)", &numbers)),
        ("first,distinct,product,top(1)", reduced("first,distinct,product,top(1)", &finite)),
    ];
    let mut written = String::new();
    for (name, set) in partials {
        let bytes = set.to_bytes();
        assert_eq!(ReducerSet::from_bytes(&bytes).unwrap().to_bytes(), bytes, "{name}");
        written += &format!("{name} {}\n", bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>());
    }
    assert!(written == include_str!("golden.txt"), "the partials differ from golden.txt:\n{written}");
}

#[test]
fn stored_legacy_sketch_still_merges() {
    let hex = "02010c000000000000e03f02016e017300050000000000000000010280d52101d71b0102b3c22101\
               cc18010000010001808080808080b0b9c001808080808080808e40";
    let bytes: Vec<u8> =
        (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()).collect();
    let mut stored = ReducerSet::from_bytes(&bytes).unwrap();
    stored.merge(reduced("quantile(0.5)", &[ints(&[8, 9])])).unwrap();
    assert!((super::result(stored)["quantile(0.5)"].as_f64().unwrap() - 7.0).abs() < 0.007);
}
