//! Resolves the tables of a job: opens them, and adapts the job's spec to their schemas. Clients and masters run the
//! same code.

use crate::copying::plan_copying;
use crate::empty::fit_empty_columns;
use crate::lookups::{OpenLookups, keep_text_keys};
use crate::{OpenTable, PlanError, TableOpener};
use quipu_api::workbook::EmptyColumns;
use quipu_calc::formula::Conjuncts;
use quipu_calc::program::JobProgram;
use quipu_calc::table::similar_column;
use quipu_calc::totals::{has_earlier_pass, with_placeholders};
use quipu_calc::windows::reads_row_number;
use quipu_dataset::{DatasetVersion, TableUse, copied_group_rows, sink_advisories};
use quipu_spec::error::Code;
use quipu_spec::evaluation::TierChoice;
use quipu_spec::job::{JobKind, JobSpec, Scalar, TableSchema};
use quipu_spec::query::JobSources;
use std::collections::BTreeMap;

/// The open tables of a job. They may be temporary copies that are deleted on drop, so this value must outlive the job.
#[derive(Default)]
pub struct JobTables {
    /// The input table of a `map` job, or the table that lists the points of a sweep.
    pub table: Option<OpenTable>,
    /// The tables of the job's lookups, by name.
    pub lookups: BTreeMap<String, OpenTable>,
}

impl JobTables {
    /// Returns the columns of the tables whose types cannot be inferred.
    pub fn empty_columns(&self) -> EmptyColumns {
        let lookups = self.lookups.iter().map(|(name, table)| (Some(name.clone()), table.empty.clone()));
        self.table.iter().map(|table| (None, table.empty.clone())).chain(lookups).collect()
    }

    /// Returns the versions of the datasets that the tables belong to.
    pub fn versions(&self) -> impl Iterator<Item = &DatasetVersion> {
        self.table.iter().chain(self.lookups.values()).flat_map(|table| table.versions())
    }
}

/// Information about how a job uses its table that is needed to open the table, but is not recorded in the spec.
#[derive(Default)]
pub(crate) struct ResolveHints {
    /// See [`PlanOptions::partition_by`](crate::PlanOptions::partition_by).
    pub(crate) partition_by: Option<Vec<String>>,
    /// Whether the job may start while its table is still being copied.
    pub(crate) may_overlap: bool,
}

impl TableOpener {
    /// Opens the tables in `sources`, and records their schemas and the input table's location in `spec`. The caller
    /// must set the locations of the lookup tables.
    pub(crate) fn resolve(
        &self,
        spec: &mut JobSpec,
        sources: &JobSources,
        hints: &ResolveHints,
    ) -> Result<JobTables, PlanError> {
        let input = if sources.is_points { None } else { sources.table.as_ref() };
        let points = if sources.is_points { sources.table.as_ref() } else { None };
        let typed = TableUse { types_all: true, ..TableUse::default() };
        let mut table = points.map(|points| self.open_and_warn(points, typed)).transpose()?;
        let mut lookups = self.open_lookups(spec, &sources.lookups, input)?;
        if let Some(input) = input {
            let usage = || self.table_use(spec, sources, &lookups, hints);
            let suits = |table: &OpenTable| {
                has_partition_columns(spec, hints, &table.schema) && self.compiles(spec, sources, table, &lookups)
            };
            let mut opened = self.open(input, usage())?;
            if opened.has_other_schema
                && !suits(&opened)
                && let Ok(other) = self.open(input, TableUse { wants_other_schema: true, ..usage() })
                && suits(&other)
            {
                opened = other;
            }
            self.match_keys(spec, &opened, &mut lookups);
            self.observer.opened(&opened);
            opened.advisories.iter().for_each(|text| self.observer.advise(text));
            opened.warnings.iter().for_each(|warning| self.observer.warn(warning));
            name_replaced_columns(spec, &opened.schema)?;
            bind_nulls(spec, &opened.schema, &sources.null_as)?;
            table = Some(opened);
        }
        if let (JobKind::Map { schema, input, .. }, Some(table)) = (&mut spec.kind, &table) {
            (*schema, *input) = (table.schema.clone(), table.input());
        }
        let empty = table.as_ref().map_or(&[][..], |table| &table.empty);
        // A manifest records the types of results. Later values could fail in a guessed type, which a string avoids.
        let as_typed = partitions_of(spec, hints).is_some() && table.as_ref().is_some_and(|own| !own.has_unseen_rows);
        fit_empty_columns(spec, empty, &lookups, as_typed, &self.limits.formula);
        if let (Some(table), Some(_)) = (&table, input) {
            plan_copying(spec, table, &self.storage, &self.limits.formula);
        }
        if let (JobKind::Map { schema, .. }, Some(table), Some(_)) = (&spec.kind, &table, input) {
            table.untyped_columns(schema).iter().for_each(|warning| self.observer.warn(warning));
        }
        Ok(JobTables { table, lookups })
    }

    /// Returns whether the job compiles with the schema of `table`.
    fn compiles(&self, spec: &JobSpec, sources: &JobSources, table: &OpenTable, lookups: &OpenLookups) -> bool {
        let (mut spec, limits) = (spec.clone(), &self.limits.formula);
        if let JobKind::Map { schema, .. } = &mut spec.kind {
            schema.clone_from(&table.schema);
        }
        if name_replaced_columns(&mut spec, &table.schema).is_err()
            || bind_nulls(&mut spec, &table.schema, &sources.null_as).is_err()
        {
            return false;
        }
        fit_empty_columns(&mut spec, &table.empty, lookups, false, limits);
        with_placeholders(&spec, limits)
            .is_ok_and(|(job, _)| JobProgram::compile(&job.shard_spec(), limits, TierChoice::Auto).is_ok())
    }

    fn table_use(&self, spec: &JobSpec, sources: &JobSources, lookups: &OpenLookups, hints: &ResolveHints) -> TableUse {
        let partitions = partitions_of(spec, hints);
        let mut usage = TableUse::for_partitioned(spec, partitions.unwrap_or_default(), &self.limits);
        usage.records_types = partitions.is_some();
        usage.replaced_nulls = sources.null_as.iter().map(|(name, _)| name.clone()).collect();
        keep_text_keys(&mut usage, spec, lookups);
        let JobKind::Map { formula, name, condition, .. } = &spec.kind else { return usage };
        usage.computed.extend((!formula.is_empty()).then(|| name.clone()));
        let has_totals = has_earlier_pass(spec, &self.limits.formula);
        let reads_computed =
            |text: &String| spec.set.keys().any(|name| text.to_lowercase().contains(&name.to_lowercase()));
        if has_totals || reads_row_number(spec) || condition.as_ref().is_some_and(reads_computed) {
            // Disable partition pruning, because a total may need every file, and a computed column may replace the
            // values of a partition column.
            usage.condition = Conjuncts::default();
        }
        usage.may_overlap = hints.may_overlap && !has_totals && spec.lookups.is_empty();
        usage
    }

    /// Adds to `spec` the information about the input tables that workers need in order to write the job's output,
    /// and reports columns of that output that other programs would misread.
    pub(crate) fn fit_sink(&self, spec: &mut JobSpec, tables: &JobTables) {
        let (Some(sink), dirs) = (&spec.sink, &self.storage.folders) else { return };
        if spec.commit.is_some_and(|commit| commit.mode.replaces_rows()) {
            spec.output_read = DatasetVersion::oldest_read(tables.versions(), &sink.folder, dirs);
        }
        if let Some(table) = &tables.table {
            if let Some(warning) = table.own_output_warning(&sink.folder) {
                self.observer.warn(&warning);
            }
            table.type_empty_columns(spec, &self.storage, &self.limits.formula);
        }
        let table = tables.table.as_deref();
        for text in sink_advisories(spec, table, &self.storage, &self.limits.formula) {
            self.observer.advise(&text);
        }
        spec.copied_group_rows = copied_group_rows(spec, dirs, &self.limits.formula);
    }
}

/// Lets `--set` refer to an existing column by its header: each name in `spec.set` that matches a header is replaced
/// with that column's variable name.
pub(crate) fn name_replaced_columns(spec: &mut JobSpec, schema: &TableSchema) -> Result<(), PlanError> {
    for (name, formula) in std::mem::take(&mut spec.set) {
        let name = quipu_calc::names::set_variable(schema, &name, &formula);
        if spec.set.insert(name.clone(), formula).is_some() {
            return Err(PlanError::new(Code::BadName, format!("the name {name} is given to two formulas")));
        }
    }
    Ok(())
}

/// Returns the partition columns of the job's output, if that is a dataset.
fn partitions_of<'a>(spec: &'a JobSpec, hints: &'a ResolveHints) -> Option<&'a [String]> {
    spec.sink.as_ref().map(|sink| &sink.partition_by[..]).or(hints.partition_by.as_deref())
}

/// Returns false if the output is partitioned by a column that it would copy from the table, and `schema` lacks it.
fn has_partition_columns(spec: &JobSpec, hints: &ResolveHints, schema: &TableSchema) -> bool {
    let exists = |name: &str| {
        let is_formula = matches!(&spec.kind, JobKind::Map { name: own, .. } if own == name);
        is_formula || spec.set.contains_key(name) || similar_column(schema, name).is_some()
    };
    spec.reduces()
        || !spec.select.is_empty()
        || partitions_of(spec, hints).into_iter().flatten().all(|name| exists(spec.old_name(name)))
}

/// Adds the replacement values in `null_as` to the job's bindings. A binding with the name of a column replaces that
/// column's nulls.
pub(crate) fn bind_nulls(
    spec: &mut JobSpec,
    schema: &TableSchema,
    null_as: &[(String, Scalar)],
) -> Result<(), PlanError> {
    let columns = || schema.columns.iter();
    if let Some((name, _)) = spec.bindings.iter().find(|(name, _)| columns().any(|own| own.variable == *name)) {
        return Err(PlanError::new(Code::BoundTwice, format!("{name} is a column of the table and given with -v too"))
            .with_hint("remove one of them; --null-as gives its empty cells a value"));
    }
    for (name, value) in null_as {
        let column = columns().find(|own| own.variable == *name).or_else(|| columns().find(|own| own.name == *name));
        let unknown = || {
            let similar = similar_column(schema, name).map(|index| &schema.columns[index].name);
            let is_nested = name.split_once('.').is_some_and(|(root, _)| columns().any(|own| own.variable == root));
            let advice = match similar {
                Some(similar) => format!("; did you mean {similar}?"),
                None if is_nested => {
                    format!("; in a formula, coalesce({name}, VALUE) replaces the nulls of a nested value")
                }
                None => String::new(),
            };
            PlanError::new(Code::BadSchema, format!("--null-as: the table has no column {name}{advice}"))
        };
        spec.bindings.push((column.ok_or_else(unknown)?.variable.clone(), value.clone()));
    }
    Ok(())
}
