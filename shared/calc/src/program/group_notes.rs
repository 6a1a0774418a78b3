//! Warns about keys of a grouped job that group or sort otherwise than they seem to.

use super::JobProgram;
use crate::ordering::{bare_key, position_of};
use quipu_reduce::{aggregate_name, reduction_name};
use quipu_spec::job::{JobSpec, Reduction};

impl JobProgram {
    pub(super) fn group_notes(&self) -> impl Iterator<Item = String> {
        position_as_key(&self.spec).into_iter().chain(sort_by_json(&self.spec))
    }
}

/// Warns about `--by 1` written by analogy with SQL's `GROUP BY 1`. A key with a name is taken as intended.
fn position_as_key(spec: &JobSpec) -> Option<String> {
    let is_unnamed = |index: usize| spec.by_names.get(index).is_none_or(Option::is_none);
    let mut keys = spec.by.iter().enumerate().filter(|(index, _)| is_unnamed(*index));
    let position = keys.find_map(|(_, key)| key.trim().parse::<u8>().ok().filter(|position| *position > 0))?;
    Some(format!("--by {position} is a constant, not the position of a column; name the column"))
}

/// Warns if groups are sorted by a result that is JSON text.
fn sort_by_json(spec: &JobSpec) -> Option<String> {
    let plain = spec.reductions.iter().map(|reduction| (reduction_name(reduction), reduction));
    let results = Vec::from_iter(plain.chain(spec.aggregates.iter().map(|own| (aggregate_name(own), &own.reduction))));
    let names = Vec::from_iter(results.iter().map(|(name, _)| name.as_str()));
    spec.sort.iter().find_map(|key| {
        let (name, reduction) = &results[position_of(&names, spec.old_name(&bare_key(&key.column)))?];
        let remedy = match reduction {
            Reduction::Top { .. } => "max(..)",
            Reduction::Bottom { .. } => "min(..)",
            Reduction::Interval { end: None, .. } => "one of its ends",
            _ => return None,
        };
        Some(format!("{name:.80} is JSON text, so it sorts as text and not by its values; sort by {remedy}"))
    })
}
