//! Warnings and errors about columns that a job would misinterpret, such as months that pandas stores as ints. These
//! caveats come from a file's schema or from the host program, and the job must be compiled to see whether it uses the
//! columns.

use crate::units::unit_warnings;
use quipu_calc::program::{JobProgram, sort_column};
use quipu_calc::render::OutputCell;
use quipu_calc::table::columnar::period_columns;
use quipu_dataset::words_of;
use quipu_spec::error::{Code, ErrorKind, ServiceError};
use quipu_spec::evaluation::{FormulaLimits, TierChoice};
use quipu_spec::job::{Aggregate, JobKind, JobSpec, Reduction, RowFormat};
use std::collections::BTreeSet;

/// A warning or error that applies if a job computes with a column, or groups, joins or sorts by it.
#[derive(Clone, Debug)]
pub struct ColumnCaveat {
    /// The lookup that has the column, or `None` for the job's own table.
    pub lookup: Option<String>,
    /// The column's header.
    pub column: String,
    /// The problem with the column, and its remedy.
    pub message: String,
    /// Whether the job is refused. Otherwise the message is a warning.
    pub is_error: bool,
    /// Whether the caveat also applies if the column is only copied to an output format without Arrow types, such as
    /// CSV.
    pub applies_to_text: bool,
}

/// Returns the warnings that apply to a job, from the `known` caveats and from the schemas of the job's tables.
/// `keeps_types` says whether the job's output format preserves Arrow types.
///
/// # Errors
/// A caveat with `is_error` applies to the job, or a lookup compares times or durations in different units.
pub fn column_warnings(
    spec: &JobSpec,
    known: &[ColumnCaveat],
    keeps_types: bool,
    limits: &FormulaLimits,
) -> Result<Vec<String>, ServiceError> {
    let caveats = [known, &schema_caveats(spec)].concat();
    let units = unit_warnings(spec, limits)?;
    if caveats.is_empty() {
        return Ok(units);
    }
    let used = UsedColumns::new(spec, limits).unwrap_or_default();
    let applies = |caveat: &&ColumnCaveat| match &caveat.lookup {
        Some(lookup) => reads_lookup_column(spec, lookup, &caveat.column),
        None => {
            used.read.contains(&caveat.column)
                || (caveat.applies_to_text && !keeps_types && used.copied.contains(&caveat.column))
        }
    };
    let warning = |caveat: &ColumnCaveat| match caveat.message.clone() {
        message if caveat.is_error => {
            Err(ServiceError::new(Code::UnreadableColumn, message).with_kind(ErrorKind::Usage))
        }
        message => Ok(message),
    };
    caveats.iter().filter(applies).map(warning).chain(units.into_iter().map(Ok)).collect()
}

/// Returns an advisory if a job selects columns that none of its reductions uses: each has its own argument, and none
/// reports a row.
pub fn select_advisory(spec: &JobSpec) -> Option<&'static str> {
    use Reduction::{Argmax, Argmin, Bottom, Top};
    let uses_selection =
        |own: &Aggregate| own.of.is_none() || matches!(own.reduction, Argmin | Argmax | Top { .. } | Bottom { .. });
    let is_used = !spec.reductions.is_empty()
        || spec.aggregates.iter().any(uses_selection)
        || spec.uncertainty.sensitivity
        || spec.unique.as_ref().is_some_and(Vec::is_empty);
    (spec.reduces() && !spec.select.is_empty() && !is_used)
        .then_some("--select does not choose among the results of reductions; --drop omits results")
}

/// Returns the caveats that can be detected from the schemas of the job's table and lookups.
fn schema_caveats(spec: &JobSpec) -> Vec<ColumnCaveat> {
    let own = if let JobKind::Map { schema, .. } = &spec.kind { Some((None, schema)) } else { None };
    let lookups = spec.lookups.iter().map(|(name, lookup)| (Some(name), &lookup.table.schema));
    let mut caveats = Vec::new();
    for (lookup, schema) in own.into_iter().chain(lookups) {
        caveats.extend(period_columns(schema).into_iter().map(|column| ColumnCaveat {
            lookup: lookup.cloned(),
            message: format!(
                "column {column:?} holds periods of pandas, which are read as ints that count from 1970; write the input \
                 with .astype(str) or .dt.to_timestamp()"
            ),
            column,
            is_error: false,
            applies_to_text: true,
        }));
    }
    caveats
}

/// The headers of the input columns that a job reads or copies.
#[derive(Default)]
struct UsedColumns {
    read: BTreeSet<String>,
    copied: BTreeSet<String>,
}

impl UsedColumns {
    /// Finds the input columns that the job uses. Returns `None` if the job has no table or does not compile.
    fn new(spec: &JobSpec, limits: &FormulaLimits) -> Option<Self> {
        let JobKind::Map { schema, .. } = &spec.kind else { return None };
        let unsorted = JobSpec { sort: Vec::new(), ..spec.clone() };
        let program = JobProgram::compile(&unsorted, limits, TierChoice::Auto).ok()?;
        let header = |index: &usize| schema.columns.get(*index).map(|column| column.name.clone());
        let programs = program.window_passes().iter().map(|pass| &pass.arguments).chain([&program]);
        let mut read: BTreeSet<_> = programs.flat_map(JobProgram::source_columns).filter_map(header).collect();
        if spec.reduces() {
            return Some(Self { read, copied: BTreeSet::new() });
        }
        let input = |cell: &OutputCell| if let OutputCell::Input(index) = cell { header(index) } else { None };
        let inputs: Vec<Option<String>> = program.layout().cells().iter().map(input).collect();
        let mut computed = program.layout().names().iter().map(String::as_str);
        let names: Vec<&str> = inputs.iter().filter_map(|input| input.as_deref().or_else(|| computed.next())).collect();
        read.extend(spec.sort.iter().filter_map(|key| inputs[sort_column(key, &names).ok()?].clone()));
        let has_only_results = spec.format == RowFormat::Plain && spec.select.is_empty();
        let copied = if has_only_results { BTreeSet::new() } else { inputs.into_iter().flatten().collect() };
        Some(Self { read, copied })
    }
}

/// Returns whether the job uses the column `header` of the lookup `name`, either as a join key or in a formula.
fn reads_lookup_column(spec: &JobSpec, name: &str, header: &str) -> bool {
    let Some(lookup) = spec.lookups.get(name) else { return false };
    let columns = &lookup.table.schema.columns;
    let Some(column) = columns.iter().find(|column| column.name == header) else { return false };
    // Compare names ignoring letter case, spaces, underscores and backticks.
    let folded = |text: &str| text.to_lowercase().replace([' ', '_', '`'], "");
    let keys = lookup.join.compared().map(|key| &key.column).chain(&lookup.join.to);
    let keys: BTreeSet<String> = keys.map(|key| folded(key)).collect();
    let words: BTreeSet<String> = words_of(spec).iter().map(|word| folded(word)).collect();
    let is_named = |own: &str| keys.contains(&folded(own)) || words.contains(&folded(&format!("{name}.{own}")));
    let is_only_value = columns.len() == keys.len() + 1;
    is_named(&column.name) || is_named(&column.variable) || (is_only_value && words.contains(&folded(name)))
}
