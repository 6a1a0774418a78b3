//! Writes Parquet's hybrid of run-length encoding and bit packing, with the runs that the `parquet` crate chooses.

use crate::deltas::write_varint;

const GROUP_VALUES: usize = 8;
/// The length of the longest bit-packed run whose header takes one byte.
const PACKED_VALUES_MAX: usize = 63 * GROUP_VALUES;

/// Appends `values` of `width` bits each.
pub(super) fn write_hybrid(mut values: &[u16], width: usize, out: &mut Vec<u8>) {
    while let [first, ..] = values {
        let is_repeated = |group: &[u16]| group.iter().all(|value| *value == group[0]);
        let len;
        if is_repeated(&values[..values.len().min(GROUP_VALUES)]) {
            len = values.iter().take_while(|value| *value == first).count();
            write_varint(out, (len as u64) << 1);
            out.extend_from_slice(&first.to_le_bytes()[..width.div_ceil(8)]);
        } else {
            let longest = &values[..values.len().min(PACKED_VALUES_MAX)];
            let groups = longest.chunks_exact(GROUP_VALUES).position(is_repeated);
            len = groups.map_or(longest.len(), |groups| groups * GROUP_VALUES);
            write_varint(out, (len.div_ceil(GROUP_VALUES) as u64) << 1 | 1);
            for group in values[..len].chunks(GROUP_VALUES) {
                let bits = group.iter().rfold(0, |bits, value| bits << width | u128::from(*value));
                out.extend_from_slice(&bits.to_le_bytes()[..width]);
            }
        }
        values = &values[len..];
    }
}
