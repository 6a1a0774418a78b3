//! Reads elements of constant tuples and of indexed draws, for a chunk of rows.

use super::lanes::Lanes;
use multiversion::multiversion;
use quipu_ir::ElementSource;

/// Writes the element of each `taken` row, and marks the rows whose index is out of range. `arguments` are the rows'
/// counters and indexes. Returns whether a row failed.
pub(super) fn read(
    source: &ElementSource,
    arguments: &[Lanes<'_>],
    taken: Lanes<'_>,
    out: &mut [u64],
    marks: &mut [u64],
) -> bool {
    let (counters, indexes) = (arguments[0], arguments[1]);
    let Some(first) = (0..out.len()).find(|row| taken.at(*row) != 0) else { return false };
    let count = match source {
        ElementSource::Tuple(values) => values.len(),
        ElementSource::Draw(draw) => draw.count(),
    } as u64;
    let index = indexes.at(first);
    let is_common = index < count && are_all(index, indexes, taken);
    match (source, counters) {
        (ElementSource::Tuple(values), _) if is_common => out.fill(values[index as usize]),
        (ElementSource::Draw(draw), Lanes::Each(counters)) if is_common => draw.fill(counters, index as usize, out),
        _ => {
            let mut any = false;
            for row in (first..out.len()).filter(|row| taken.at(*row) != 0) {
                match (source, indexes.at(row)) {
                    (_, index) if index >= count => (marks[row], any) = (1, true),
                    (ElementSource::Tuple(values), index) => out[row] = values[index as usize],
                    (ElementSource::Draw(draw), index) => {
                        draw.fill(&[counters.at(row)], index as usize, &mut out[row..=row]);
                    }
                }
            }
            return any;
        }
    }
    false
}

/// Returns whether `indexes` equals `index` in every `taken` row.
#[multiversion(targets("x86_64+avx2"))]
fn are_all(index: u64, indexes: Lanes<'_>, taken: Lanes<'_>) -> bool {
    let mut differences = 0;
    match (indexes, taken) {
        (Lanes::All(_), _) => {}
        (Lanes::Each(indexes), Lanes::All(_)) => indexes.iter().for_each(|own| differences |= own ^ index),
        (Lanes::Each(indexes), Lanes::Each(taken)) => {
            for (own, taken) in indexes.iter().zip(taken) {
                differences |= (own ^ index) & taken.wrapping_neg();
            }
        }
    }
    differences == 0
}
