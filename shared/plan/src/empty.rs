//! Chooses types for empty columns: columns that have no value in the sampled rows, so that no type can be inferred.

use crate::lookups::OpenLookups;
use quipu_api::workbook::EmptyColumns;
use quipu_calc::formula::FAILING_BRANCH_NOTE;
use quipu_calc::program::{CompileError, JobProgram};
use quipu_calc::table::words;
use quipu_calc::totals::{has_earlier_pass, with_placeholders};
use quipu_dataset::words_of;
use quipu_spec::error::Code;
use quipu_spec::evaluation::{FormulaLimits, TierChoice};
use quipu_spec::job::{ColumnType, JobKind, JobSpec, RowFormat, TableColumn};
use quipu_spec::lookup::LookupJoin;
use quipu_workbook::{BookSchemas, Workbook};
use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap, HashSet};

/// The types that are tried for an empty column, in this order.
const TYPES: [ColumnType; 6] = [
    ColumnType::Float,
    ColumnType::String,
    ColumnType::Timestamp,
    ColumnType::Date,
    ColumnType::Int,
    ColumnType::Boolean,
];
/// The maximum number of type combinations to compile. It bounds the time that a job takes to be refused if no types
/// fit.
const ATTEMPTS_MAX: usize = 2_500;
/// The maximum number of attempts for a workbook, where each attempt compiles all passes.
const WORKBOOK_ATTEMPTS_MAX: usize = 50;
/// Once a compile error has recurred this many times, the search also changes the types of columns that the error does
/// not mention. The value is the number of pairs of types.
const REPEATS_BEFORE_OTHERS: usize = TYPES.len().pow(2);

/// Identifies a column by the name of its lookup (`None` for the job's own table) and its index in the schema.
type EmptyColumn = (Option<String>, usize);

/// If the job does not compile, searches for types for the empty columns (provisionally typed as strings) with which
/// the job compiles. `empty` holds the indexes of the empty columns in the job's input table, and `lookups` holds the
/// open lookup tables. With `as_typed`, text output gets the types that Parquet output would.
pub(crate) fn fit_empty_columns(
    spec: &mut JobSpec,
    empty: &[usize],
    lookups: &OpenLookups,
    as_typed: bool,
    limits: &FormulaLimits,
) {
    let compile = |spec: &JobSpec| JobProgram::compile(&spec.shard_spec(), limits, TierChoice::Auto);
    let mut columns: Vec<EmptyColumn> = empty.iter().map(|index| (None, *index)).collect();
    for (name, table) in lookups {
        let is_text = |index: &&usize| table.schema.columns[**index].ty == ColumnType::String;
        columns.extend(table.empty.iter().filter(is_text).map(|index| (Some(name.clone()), *index)));
    }
    if columns.is_empty() || fit_every_branch(spec, &columns, as_typed, &compile) || !has_earlier_pass(spec, limits) {
        return;
    }
    // Retry with placeholders for the job's totals, because some jobs compile only after their totals are bound, such
    // as a job that also has a window function.
    fit_every_branch(spec, &columns, as_typed, &|spec: &JobSpec| compile(&with_placeholders(spec, limits)?.0));
}

/// Like [`fit`], but prefers types with which no branch has a type error.
fn fit_every_branch(
    spec: &mut JobSpec,
    columns: &[EmptyColumn],
    as_typed: bool,
    compile: &dyn Fn(&JobSpec) -> Result<JobProgram, CompileError>,
) -> bool {
    let without_warning = |spec: &JobSpec| {
        let warning = compile(spec)?.notes().into_iter().find(|note| note.contains(FAILING_BRANCH_NOTE));
        warning.map_or(Ok(()), |message| Err(CompileError::Spec { code: Code::WrongType, message }))
    };
    let fits = fit(spec, columns, &|spec| compile(spec).map(drop));
    if fits {
        fit(spec, columns, &without_warning);
        let typed = |spec: &JobSpec| compile(&JobSpec { format: RowFormat::Parquet, sink: None, ..spec.clone() });
        avoid_text_results(spec, columns, if as_typed { &typed } else { compile });
    }
    fits
}

/// If a typed output would have a result as text for its mixed types, gives each string column the first type that makes
/// fewer results mixed. So `coalesce(x, 0)` makes `x` an int.
fn avoid_text_results(
    spec: &mut JobSpec,
    columns: &[EmptyColumn],
    compile: &dyn Fn(&JobSpec) -> Result<JobProgram, CompileError>,
) {
    let mixed = |program: JobProgram| (program.mixed_column_count(), program.notes().len());
    let Some(mut least) = compile(spec).ok().filter(|own| !own.stringified_columns().is_empty()).map(mixed) else {
        return;
    };
    let trials = used_columns(spec, columns).into_iter().flat_map(|column| TYPES.map(|ty| (column.clone(), ty)));
    for (column, ty) in trials.take(ATTEMPTS_MAX) {
        let mut other = spec.clone();
        let Some(own) = column_mut(&mut other, &column).filter(|own| own.ty == ColumnType::String) else { continue };
        own.ty = ty;
        if let Ok((count, warnings)) = compile(&other).map(mixed)
            && count < least.0
            && warnings < least.1
        {
            (*spec, least) = (other, (count, warnings));
        }
    }
}

/// Returns the `columns` that the job reads.
fn used_columns(spec: &JobSpec, columns: &[EmptyColumn]) -> Vec<EmptyColumn> {
    let (job_words, mut other) = (words_of(spec), spec.clone());
    let is_word = |name: &str| job_words.iter().any(|word| word.eq_ignore_ascii_case(name));
    let has_null_value = |name: &str| spec.bindings.iter().any(|(own, _)| own == name);
    let mut used = columns.to_vec();
    used.retain(|column| match (&column.0, column_mut(&mut other, column)) {
        (None, Some(own)) => is_word(&own.variable) || has_null_value(&own.variable),
        (Some(name), Some(own)) => is_looked_up(name, &spec.lookups[name].join, own, &is_word),
        (_, None) => false,
    });
    used
}

/// Assigns to `columns` the types that make `compile` succeed. Returns false if there are no such types.
fn fit(spec: &mut JobSpec, columns: &[EmptyColumn], compile: &dyn Fn(&JobSpec) -> Result<(), CompileError>) -> bool {
    if compile(spec).is_ok() {
        return true;
    }
    let (used, mut other) = (used_columns(spec, columns), spec.clone());
    for column in columns.iter().filter(|(lookup, _)| lookup.is_none()) {
        if let Some(column) = column_mut(&mut other, column) {
            column.ty = TYPES[0];
        }
    }
    let names: Vec<_> =
        used.iter().filter_map(|column| Some(column_mut(&mut other, column)?.variable.clone())).collect();
    let is_found = search(&names, ATTEMPTS_MAX, |types| {
        for (column, ty) in used.iter().zip(types) {
            if let Some(column) = column_mut(&mut other, column) {
                column.ty = TYPES[*ty];
            }
        }
        compile(&other).map_err(|error| match error {
            CompileError::Formula { text, error } => format!("{text} {:?} {error}", (error.line, error.column)),
            CompileError::Spec { message, .. } => message,
        })
    });
    if is_found {
        *spec = other;
    }
    is_found
}

/// Returns whether `column` of the lookup `name` is a key, or is read by formulas with these words.
fn is_looked_up(name: &str, join: &LookupJoin, column: &TableColumn, is_word: &dyn Fn(&str) -> bool) -> bool {
    let mut keys = join.compared().map(|key| &key.column).chain(&join.to);
    is_word(name)
        || is_word(&format!("{name}.{}", column.variable))
        || keys.any(|key| key.eq_ignore_ascii_case(&column.name) || *key == column.variable)
}

/// Gives the `empty` columns of a workbook's tables the types that its formulas need. Changes nothing if the workbook
/// is valid as it is, or if no choice of types makes it valid.
pub fn fit_empty_workbook_columns(
    book: &Workbook,
    schemas: &mut BookSchemas,
    empty: &EmptyColumns,
    limits: &FormulaLimits,
) {
    let book_words: HashSet<String> = book.formulas().flat_map(words).map(str::to_ascii_lowercase).collect();
    let is_word = |name: &str| book_words.contains(&name.to_ascii_lowercase());
    let name_if_used = |column: EmptyColumn| {
        let own = book_column_mut(schemas, &column)?;
        let name = match &column.0 {
            None => is_word(&own.variable).then(|| own.variable.clone()),
            Some(name) => {
                let is_used = is_looked_up(name, &book.lookups.get(name)?.join, own, &is_word);
                (is_used && own.ty == ColumnType::String).then(|| format!("{name}.{}", own.variable))
            }
        };
        Some((column, name?))
    };
    let columns = empty.iter().flat_map(|(lookup, indexes)| indexes.iter().map(|index| (lookup.clone(), *index)));
    let (used, names): (Vec<_>, Vec<_>) = columns.filter_map(name_if_used).unzip();
    let check = |schemas: &BookSchemas| {
        book.plan(schemas, &book.results(), limits).errors.first().map_or(Ok(()), |error| Err(error.to_string()))
    };
    if used.is_empty() || check(schemas).is_ok() {
        return;
    }
    let mut other = schemas.clone();
    let is_found = search(&names, WORKBOOK_ATTEMPTS_MAX, |types| {
        for (column, ty) in used.iter().zip(types) {
            if let Some(column) = book_column_mut(&mut other, column) {
                column.ty = TYPES[*ty];
            }
        }
        check(&other)
    });
    if is_found {
        *schemas = other;
    }
}

/// Searches for a combination of column types for which `attempt` succeeds, and returns whether one was found.
/// `attempt` gets one index into [`TYPES`] per column.
///
/// This is a best-first search that changes one column's type at a time. It prefers combinations that failed with a new
/// error, and first changes the columns that the error mentions. The work therefore grows with the number of columns,
/// not with the number of type combinations.
fn search(names: &[String], attempts_max: usize, mut attempt: impl FnMut(&[usize]) -> Result<(), String>) -> bool {
    let (mut tried, mut repeats, mut queue) = (HashSet::new(), HashMap::<String, usize>::new(), BinaryHeap::new());
    let (mut candidates, mut depth) = (vec![vec![0; names.len()]], 0);
    loop {
        for types in candidates {
            if tried.len() == attempts_max {
                return false;
            }
            if !tried.insert(types.clone()) {
                continue;
            }
            let Err(error) = attempt(&types) else { return true };
            let mentioned: HashSet<&str> = words(&error).collect();
            let is_named = |index: &usize| mentioned.contains(names[*index].as_str());
            let (named, others): (Vec<_>, Vec<_>) = (0..names.len()).partition(is_named);
            let repeats = repeats.entry(error).or_default();
            queue.push(Reverse((*repeats, depth, tried.len(), types.clone(), named)));
            queue.push(Reverse((*repeats + REPEATS_BEFORE_OTHERS, depth, tried.len(), types, others)));
            *repeats += 1;
        }
        let Some(Reverse((_, parent_depth, _, types, columns))) = queue.pop() else { return false };
        let changed = |(column, ty): (usize, usize)| {
            let mut types = types.clone();
            types[column] = ty;
            types
        };
        let changes = columns.into_iter().flat_map(|column| (0..TYPES.len()).map(move |ty| (column, ty)));
        candidates = changes.take(attempts_max).map(changed).collect();
        depth = parent_depth + 1;
    }
}

fn column_mut<'s>(spec: &'s mut JobSpec, (lookup, index): &EmptyColumn) -> Option<&'s mut TableColumn> {
    let schema = match (lookup, &mut spec.kind) {
        (Some(name), _) => &mut spec.lookups.get_mut(name)?.table.schema,
        (None, JobKind::Map { schema, .. }) => schema,
        (None, _) => return None,
    };
    schema.columns.get_mut(*index)
}

fn book_column_mut<'s>(schemas: &'s mut BookSchemas, (lookup, index): &EmptyColumn) -> Option<&'s mut TableColumn> {
    let schema = if let Some(name) = lookup { schemas.lookups.get_mut(name) } else { schemas.input.as_mut() };
    schema?.columns.get_mut(*index)
}
