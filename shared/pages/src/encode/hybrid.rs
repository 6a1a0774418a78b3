//! Writes Parquet's hybrid of run-length encoding and bit packing, with the runs that the `parquet` crate chooses.

use crate::deltas::write_varint;

const GROUP_VALUES: usize = 8;
/// The length of the longest bit-packed run whose header takes one byte.
const PACKED_VALUES_MAX: usize = 63 * GROUP_VALUES;

/// Appends `values` of `width` bits each.
pub(super) fn write_hybrid(mut values: &[u16], width: usize, out: &mut Vec<u8>) {
    while let [first, ..] = values {
        let mut len = values.iter().take_while(|value| *value == first).count();
        if len >= values.len().min(GROUP_VALUES) {
            write_run(*first, len, width, out);
        } else {
            let longest = &values[..values.len().min(PACKED_VALUES_MAX)];
            let groups = longest.as_chunks().0.iter().position(|group| *group == [group[0]; GROUP_VALUES]);
            len = groups.map_or(longest.len(), |groups| groups * GROUP_VALUES);
            write_varint(out, (len.div_ceil(GROUP_VALUES) as u64) << 1 | 1);
            let (groups, rest) = values[..len].as_chunks();
            groups.iter().for_each(|group| write_group(group, width, out));
            if !rest.is_empty() {
                write_group(&std::array::from_fn(|at| rest.get(at).copied().unwrap_or(0)), width, out);
            }
        }
        values = &values[len..];
    }
}

/// Appends `len` repetitions of `value`.
pub(super) fn write_run(value: u16, len: usize, width: usize, out: &mut Vec<u8>) {
    write_varint(out, (len as u64) << 1);
    out.extend_from_slice(&value.to_le_bytes()[..width.div_ceil(8)]);
}

#[inline(always)]
fn write_group(group: &[u16; GROUP_VALUES], width: usize, out: &mut Vec<u8>) {
    let packed = |half: &[u16]| u128::from(half.iter().rfold(0, |bits, value| bits << width | u64::from(*value)));
    let (low, high) = group.split_at(GROUP_VALUES / 2);
    let end = out.len() + width;
    // A copy of a constant size is one store.
    out.extend_from_slice(&(packed(high) << (low.len() * width) | packed(low)).to_le_bytes());
    out.truncate(end);
}
