//! Counts and sums the ints of a block by group, for blocks with few groups.

use quipu_kernel::columns::bounds;

/// Cells for the groups, and one for the rows that are left out.
const CELLS: usize = 256;
/// Consecutive rows add to different copies of a cell, so that no addition waits for the one before it.
const LANES: usize = 4;

/// Returns the count and the sum of each of `count` groups. Rows of any other group are left out. Returns `None` if
/// there are too many groups for so few rows, or a sum might overflow.
pub(super) fn by_group(groups: &[u32], values: &[i64], count: usize) -> Option<Vec<[i64; 2]>> {
    (count < CELLS && values.len() >= LANES * CELLS && groups.len() == values.len()).then_some(())?;
    let (low, high) = bounds(values);
    low.checked_abs()?.max(high).checked_mul(values.len() as i64)?;
    let mut lanes = [[[0_i64; 2]; LANES]; CELLS];
    let mut add = |lane: usize, group: u32, value: i64| {
        let cell = &mut lanes[(group as usize).min(CELLS - 1)][lane];
        *cell = [cell[0].wrapping_add(1), cell[1].wrapping_add(value)];
    };
    let ((groups, last_groups), (values, last_values)) = (groups.as_chunks::<LANES>(), values.as_chunks::<LANES>());
    for (groups, values) in groups.iter().zip(values) {
        (0..LANES).for_each(|lane| add(lane, groups[lane], values[lane]));
    }
    last_groups.iter().zip(last_values).for_each(|(group, value)| add(0, *group, *value));
    Some(lanes[..count].iter().map(|cells| [0, 1].map(|part| cells.iter().map(|cell| cell[part]).sum())).collect())
}

#[cfg(test)]
mod tests {
    use super::by_group;
    use crate::aggregators::NO_GROUP;

    #[test]
    fn totals_leave_out_rows_and_never_overflow() {
        let groups: Vec<u32> = (0..2_003).map(|row| [0, 2, NO_GROUP][row % 3]).collect();
        assert_eq!(by_group(&groups, &[-5; 2_003], 3), Some(vec![[668, -3_340], [0, 0], [668, -3_340]]));
        for extreme in [i64::MIN, i64::MAX / 2_000, i64::MIN / 2_000] {
            assert_eq!(by_group(&groups, &[extreme; 2_003], 3), None);
        }
    }
}
