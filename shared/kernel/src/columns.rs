//! Operations on whole columns, used by both the table readers and the engine.

use crate::math;
use multiversion::multiversion;
use quipu_spec::block::Column;
use quipu_spec::job::ColumnType;

/// Replaces `column` with a new column of type `ty`, unless it already has that type. The caller must then overwrite
/// the values.
pub fn become_type(column: &mut Column, ty: ColumnType) {
    match (&column, ty) {
        (Column::Int(_), ColumnType::Int)
        | (Column::Float(_), ColumnType::Float)
        | (Column::Boolean(_), ColumnType::Boolean)
        | (Column::String(_), ColumnType::String)
        | (Column::Date(_), ColumnType::Date)
        | (Column::Timestamp(_), ColumnType::Timestamp)
        | (Column::Decimal(_), ColumnType::Decimal(_)) => {}
        _ => *column = Column::from_type(ty),
    }
}

/// Replaces every NaN with the canonical NaN.
#[multiversion(targets("x86_64+avx512f+avx512bw+avx512cd+avx512dq+avx512vl", "x86_64+avx2"))]
pub fn make_canonical(values: &mut [u64]) {
    // NaNs are rare, so scan for them first, and write nothing if there are none. The scan tests the values in pairs,
    // because one SIMD instruction can test two vectors for NaN. It accumulates 64-bit masks, because the comparison
    // results then need not be packed into narrower lanes.
    let is_nan = |bits: &u64| f64::from_bits(*bits).is_nan();
    let pairs = values.iter().zip(&values[values.len() / 2..]);
    if pairs.fold(0, |any, (a, b)| any | -i64::from(is_nan(a) | is_nan(b))) != 0 {
        for value in values {
            *value = math::canonical(f64::from_bits(*value)).to_bits();
        }
    }
}

/// Replaces `offsets` with the positions of the flags that are set.
pub fn offsets_of(flags: &[bool], offsets: &mut Vec<u32>) {
    /// For each possible byte value, the positions of its set bits.
    static POSITIONS: [[u32; 8]; 256] = {
        let (mut table, mut byte) = ([[0; 8]; 256], 0_usize);
        while byte < 256 {
            let (mut rest, mut count) = (byte, 0);
            while rest != 0 {
                table[byte][count] = rest.trailing_zeros();
                (rest, count) = (rest & (rest - 1), count + 1);
            }
            byte += 1;
        }
        table
    };
    let count_set = |chunk: &[bool]| chunk.iter().fold(0_u8, |count, flag| count.wrapping_add(u8::from(*flag)));
    let total: usize = flags.chunks(128).map(count_set).map(usize::from).sum();
    if total == 0 {
        return offsets.clear();
    }
    offsets.resize(total + 8, 0);
    let (words, rest) = bytemuck::cast_slice::<bool, u8>(flags).as_chunks::<8>();
    let mut last = [0; 8];
    last[..rest.len()].copy_from_slice(rest);
    let (mut count, mut first) = (0_usize, 0_u32);
    for word in words.iter().chain([&last]).map(|word| u64::from_le_bytes(*word)) {
        // `word` holds eight flags, one per byte. The first multiplication packs them into the eight bits of the top
        // byte, and the second sums them in the top byte.
        let positions = &POSITIONS[(word.wrapping_mul(0x0102_0408_1020_4080) >> 56) as usize];
        offsets[count..][..8].copy_from_slice(&positions.map(|position| first.wrapping_add(position)));
        count = count.wrapping_add((word.wrapping_mul(0x0101_0101_0101_0101) >> 56) as usize);
        first = first.wrapping_add(8);
    }
    offsets.truncate(count);
}

/// Returns the least and the greatest value, or `(i64::MAX, i64::MIN)` if there is none.
#[multiversion(targets("x86_64+avx512f+avx512bw+avx512cd+avx512dq+avx512vl", "x86_64+avx2"))]
pub fn bounds(values: &[i64]) -> (i64, i64) {
    let (mut low, mut high) = (i64::MAX, i64::MIN);
    for value in values {
        low = low.min(*value);
        high = high.max(*value);
    }
    (low, high)
}

#[cfg(test)]
mod tests {
    #[test]
    fn nan_at_any_position_becomes_canonical() {
        for (len, position) in (0..40).flat_map(|len| (0..len).map(move |position| (len, position))) {
            let with = |nan: u64| Vec::from_iter((0..len).map(|row| if row == position { nan } else { row }));
            let mut values = with(u64::MAX);
            super::make_canonical(&mut values);
            assert_eq!(values, with(crate::math::canonical(f64::NAN).to_bits()));
        }
    }

    proptest::proptest! {
        #[test]
        fn offsets_are_the_positions_of_the_true_flags(flags: Vec<bool>) {
            let mut offsets = vec![7; 3];
            super::offsets_of(&flags, &mut offsets);
            assert_eq!(offsets, (0..).zip(&flags).filter(|(_, flag)| **flag).map(|(row, _)| row).collect::<Vec<u32>>());
        }
    }
}
