//! Runs a job's lookups on the first rows of its table, to warn about any lookup that matches no row.

use super::LocalTable;
use super::local_windows::LocalLookups;
use quipu_calc::lookup::LoadedLookup;
use quipu_calc::program::{JobProgram, ProgramInput, RunControl};
use quipu_calc::reduce::JobReducers;
use quipu_spec::evaluation::{FormulaLimits, TierChoice};
use quipu_spec::job::{Aggregate, JobKind, JobSpec, OnError, Reduction};
use quipu_spec::lookup::OnMissing;
use std::sync::Arc;

impl LocalTable {
    /// Returns a warning for each lookup that matches none of the table's first rows. Returns no warnings if the job
    /// cannot run. The lookup keys must not use window functions. The table cannot be indexed further afterwards.
    pub fn unmatched_lookups(
        &self,
        spec: &JobSpec,
        lookups: &[Arc<LoadedLookup>],
        limits: &FormulaLimits,
    ) -> Vec<String> {
        let Some((rows, is_whole, results)) = self.probe(spec, lookups, limits) else { return Vec::new() };
        let first = if is_whole { "" } else { "first " };
        let unmatched = spec.lookups.keys().filter(|name| results[format!("found {name}")] == 0);
        let warning = |name: &String| {
            let key = &results[format!("key {name}")];
            (!key.is_null()).then(|| {
                format!(
                    "none of the {first}{rows} rows finds a row in the lookup {name}; the first key is {:.80}. A key can be a \
                     formula, such as k=to_uppercase(trim(k))",
                    key.to_string()
                )
            })
        };
        unmatched.filter_map(warning).collect()
    }

    /// Runs the lookups on the first block of rows. Returns the number of rows tried, whether those are all of the
    /// table's rows, and a JSON object with each lookup's match count and first key.
    fn probe(
        &self,
        spec: &JobSpec,
        lookups: &[Arc<LoadedLookup>],
        limits: &FormulaLimits,
    ) -> Option<(u64, bool, serde_json::Value)> {
        let mut probe = JobSpec { on_error: OnError::Null, exact: false, ..spec.clone() };
        (probe.reductions, probe.aggregates, probe.results) = Default::default();
        (probe.by, probe.by_names, probe.having, probe.select, probe.sort) = Default::default();
        (probe.unique, probe.drop, probe.rename) = Default::default();
        if let JobKind::Map { condition, .. } = &mut probe.kind {
            *condition = None;
        }
        // Skip lookups with `--on-missing error`, because for those the job itself reports missing keys.
        let joined = spec.lookups.iter().filter(|(_, lookup)| lookup.join.compared().next().is_some());
        for (name, lookup) in joined.filter(|(_, lookup)| lookup.join.missing == OnMissing::Null) {
            let aggregate = |reduction, formula, result| Aggregate {
                reduction,
                of: Some(formula),
                with: None,
                name: Some(format!("{result} {name}")),
            };
            probe.aggregates.push(aggregate(Reduction::Count, format!("lookup {name}"), "found"));
            probe
                .aggregates
                .extend(lookup.join.compared().next().map(|key| aggregate(Reduction::First, key.on.clone(), "key")));
        }
        if probe.aggregates.is_empty() {
            return None;
        }
        let program = JobProgram::compile(&probe, limits, TierChoice::Auto).ok()?;
        let (rows, is_whole) = self.index_first_block()?;
        let input = ProgramInput::Dataset(self.spans(&(0..rows)).ok()?);
        // Compute the window functions over zero rows: no lookup key uses a window function, so their values are not
        // needed.
        let lookups = &LocalLookups::new(self, 0, &program, lookups).ok()?.for_rows(&(0..rows)).ok()?;
        let output = program.run_with(0..rows, &input, lookups, &Arc::new(RunControl::default()), &self.memory).ok()?;
        let document = JobReducers::from_bytes(&output.bytes).ok()?.finish(rows, 0).ok()?;
        Some((rows, is_whole, serde_json::from_slice::<serde_json::Value>(&document).ok()?["result"].take()))
    }
}
