//! Options for opening a table.

use super::dialect::{Dialect, TextEncoding};
use super::meanings::WordMeanings;
use super::roles::{RoleFinder, keys_as_headers};
use quipu_calc::formula::{Conjuncts, declare};
use quipu_calc::table::columnar::same_name;
use quipu_calc::table::dataset::{LiteralComparison, NameUses};
use quipu_calc::table::{self, ColumnRole, ColumnRoles, InferRules, similar_column};
use quipu_node::config::LimitsConfig;
use quipu_spec::evaluation::FormulaLimits;
use quipu_spec::job::{Aggregate, JobKind, JobSpec, RowFormat, Scalar, TableColumn, TableFormat, TableSchema};
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// How to read a table. By default the format, compression, delimiter and column types are detected.
#[derive(Clone, Default)]
pub struct ReadOptions {
    /// The format of every file; detected from its first bytes or its extension if `None`.
    pub format: Option<TableFormat>,
    /// The CSV delimiter; detected from the first rows if `None`.
    pub delimiter: Option<u8>,
    /// Column types that override inference, each written as `NAME=TYPE` or a comma-separated list of those.
    pub types: Vec<String>,
    /// How the text deviates from UTF-8 CSV with a header.
    pub dialect: Dialect,
    /// The sheet of a spreadsheet, by name or 1-based number. If `None`, the first visible sheet with values is read.
    pub sheet: Option<String>,
    /// The name of an extra column that holds each row's file name.
    pub file_column: Option<String>,
    /// Do not turn directories such as `year=2024` into columns.
    pub no_partitions: bool,
    /// Whether other machines open the files by path. If so, a file that needs a temporary copy is an error.
    pub shared: bool,
    /// Which columns and partitions the job needs.
    pub usage: TableUse,
    /// Limits on the number of files, the size of copies and requests to object stores.
    pub limits: LimitsConfig,
}

impl ReadOptions {
    pub(super) fn types_text(&self) -> String {
        self.types.join(",")
    }

    /// Returns the options that decide which rows and values a file yields. Manifests store a digest of this text, so
    /// it must not change. Defaults are omitted, so that options can be added.
    pub(super) fn fingerprint(&self) -> String {
        let Dialect {
            no_header,
            names,
            skip_lines,
            skip_footer,
            comment,
            quote,
            pad,
            null,
            decimal,
            thousands,
            date_order,
            trim,
            json_key,
            encoding,
        } = &self.dialect;
        let encoding = encoding.map(|encoding| match encoding {
            TextEncoding::Named(named) => named.name(),
            TextEncoding::Auto => "auto",
        });
        let options = [
            ("comment", json!(comment)),
            ("date_order", json!(date_order)),
            ("decimal", json!(decimal)),
            ("delimiter", json!(self.delimiter)),
            ("encoding", json!(encoding)),
            ("file_column", json!(self.file_column)),
            ("format", json!(self.format)),
            ("json_key", json!(json_key)),
            ("names", json!(names)),
            ("no_header", json!(no_header)),
            ("no_partitions", json!(self.no_partitions)),
            ("null", json!(BTreeSet::from_iter(null))),
            ("pad", json!(pad)),
            ("quote", json!(quote.map(|quote| [quote.0]))),
            ("sheet", json!(self.sheet)),
            ("skip_footer", json!((*skip_footer > 0).then_some(skip_footer))),
            ("skip_lines", json!(skip_lines)),
            ("thousands", json!(thousands)),
            ("trim", json!(trim)),
            ("types", json!(BTreeSet::from_iter(&self.types))),
        ];
        let defaults = [Value::Null, json!(false), json!([])];
        json!(Vec::from_iter(options.into_iter().filter(|(_, value)| !defaults.contains(value)))).to_string()
    }

    pub(super) fn infer_rules(&self, is_sheet: bool) -> InferRules {
        InferRules {
            numbers: if is_sheet { None } else { self.dialect.numbers() },
            date_order: self.dialect.date_order,
            trim: self.dialect.trim,
            types: self.types_text(),
            is_sheet,
            calculated: self.usage.calculated.clone(),
            roles: self.usage.roles.clone(),
            uses_utc_calendar: self.usage.meanings.uses_utc_calendar(),
            ..InferRules::default()
        }
    }
}

/// How a job uses its table, which determines the columns and files that are read.
#[derive(Clone, Default)]
pub struct TableUse {
    /// The names of computed columns.
    pub computed: Vec<String>,
    /// The identifiers in the job's formulas. A nested JSON value becomes a column if one of them names it.
    pub words: BTreeSet<String>,
    /// The `words` that occur only as a selected column or as a whole key of `unique` or `order_by`. These uses keep a
    /// column's nanoseconds.
    pub copied_words: BTreeSet<String>,
    /// Which of the `words` name no column.
    pub meanings: WordMeanings,
    /// For a lookup's table, the identifiers in the job's formulas, which may name a time zone.
    pub job_words: BTreeSet<String>,
    /// The lowercase names from `words` that the job uses other than as text or as group keys, or `None` if unknown.
    /// Only in these columns are numbers that are stored as text parsed as numbers.
    pub calculated: Option<BTreeSet<String>>,
    /// The roles that each column has in the job, such as key or sort column, as far as they are known.
    pub roles: ColumnRoles,
    /// Whether all nested JSON values become columns.
    pub reads_all: bool,
    /// Whether all columns are parsed as their types, including those that no formula names.
    pub types_all: bool,
    /// The job's `--where` condition. A file is skipped if its partition values and `bindings` make the condition false
    /// for every row.
    pub condition: Conjuncts,
    /// The job's bound variables.
    pub bindings: Vec<(String, Scalar)>,
    /// Columns whose nulls are replaced before formulas see them.
    pub replaced_nulls: Vec<String>,
    /// Whether the job runs in this process and reads every row, so that it can start while a single text file is still
    /// being unpacked or converted. See [`OpenDataset::take_unfinished`](crate::OpenDataset::take_unfinished).
    pub may_overlap: bool,
    /// The comparisons of names with literals in the job's formulas.
    pub comparisons: Vec<LiteralComparison>,
    /// Whether a formula or a constant has the string `"NULL"`, in any letter case. It may then test for a partition of that name.
    pub names_null_text: bool,
    /// If the output has the table's columns without selecting them, the names that it drops or replaces.
    pub copies_all_but: Option<Vec<String>>,
    /// Whether the job's output is text, which has durations as ints without a unit.
    pub writes_text: bool,
    /// Whether the job's output is a dataset, whose manifest records the types of copied columns too.
    pub records_types: bool,
    /// Whether the job does not compile with the table's [first schema](crate::OpenDataset::has_other_schema).
    pub wants_other_schema: bool,
}

/// Returns whether `formula` has the literal `"NULL"`, in any letter case.
fn quotes_null(formula: &str) -> bool {
    formula.split(['"', '\'']).skip(1).any(|text| text.eq_ignore_ascii_case("null"))
}

impl TableUse {
    /// Returns how the `map` job `spec` uses its table. The schema in `spec` is ignored.
    pub fn new(spec: &JobSpec, limits: &LimitsConfig) -> Self {
        Self::for_partitioned(spec, &[], limits)
    }

    /// An alias of [`Self::new`], kept for backward compatibility.
    #[doc(hidden)]
    pub fn of(spec: &JobSpec, limits: &LimitsConfig) -> Self {
        Self::new(spec, limits)
    }

    /// Like [`Self::new`], for a job whose output is partitioned by the columns `partitions`.
    pub fn for_partitioned(spec: &JobSpec, partitions: &[String], limits: &LimitsConfig) -> Self {
        let condition = match &spec.kind {
            // Do not skip files by the condition if the job has random draws, because draws depend on row numbers,
            // which skipping would change.
            JobKind::Map { condition: Some(text), .. } if spec.draws.is_none() => {
                Conjuncts::new(text, &spec.symbols, &limits.formula)
            }
            _ => Conjuncts::default(),
        };
        let mut bindings = spec.bindings.clone();
        declare(&mut bindings, &spec.symbols);
        let is_typed = !matches!(spec.format, RowFormat::Csv | RowFormat::Plain);
        let types_all = is_typed && spec.select.is_empty() && !spec.reduces();
        let roles = RoleFinder::find_in_job(spec, partitions, &limits.formula);
        let calculated = roles.iter().filter(|(_, own)| own.contains(&ColumnRole::Calculated));
        let calculated = Some(calculated.map(|(name, _)| name.clone()).collect());
        let comparisons = spec.formulas().flat_map(|formula| LiteralComparison::find(formula, &bindings)).collect();
        let is_null_text = |value: &Scalar| matches!(value, Scalar::String(text) if text.eq_ignore_ascii_case("null"));
        let names_null_text = spec.formulas().any(quotes_null) || bindings.iter().any(|(_, value)| is_null_text(value));
        let copies_all = spec.format != RowFormat::Plain && spec.select.is_empty() && !spec.reduces();
        let copies_all_but = copies_all.then(|| spec.drop.iter().chain(spec.set.keys()).cloned().collect());
        let (mut words, mut copied_words) = (words_of(spec), copied_words(spec));
        // A nested JSON value must be a column to have a type, which the manifest records for a partition.
        for name in partitions.iter().map(|name| spec.old_name(name)).filter(|name| name.contains('.')) {
            if words.insert(name.to_owned()) {
                copied_words.insert(name.to_owned());
            }
        }
        Self {
            words,
            copied_words,
            meanings: WordMeanings::for_job(spec, &limits.formula),
            comparisons,
            names_null_text,
            copies_all_but,
            writes_text: !spec.cell_format().is_columnar(),
            calculated,
            roles,
            types_all,
            condition,
            bindings,
            ..Self::default()
        }
    }

    /// Returns a `TableUse` in which all columns are parsed, with the names and column roles taken from `formulas` and
    /// `keys`.
    pub fn for_formulas<'f>(
        formulas: impl Iterator<Item = &'f str>,
        keys: impl Iterator<Item = &'f str>,
        limits: &FormulaLimits,
    ) -> Self {
        let (formulas, keys): (Vec<_>, Vec<_>) = (formulas.collect(), keys.collect());
        let words = formulas.iter().flat_map(|text| table::words(text)).chain(keys.iter().copied());
        let roles = RoleFinder::find_in_formulas(&formulas, &keys, limits);
        let comparisons = formulas.iter().flat_map(|formula| LiteralComparison::find(formula, &[])).collect();
        Self {
            words: words.map(str::to_owned).collect(),
            meanings: WordMeanings::for_formulas(formulas.iter().chain(&keys).copied(), limits),
            names_null_text: formulas.iter().copied().any(quotes_null),
            comparisons,
            roles,
            types_all: true,
            ..Self::default()
        }
    }

    pub(super) fn has(&self, role: ColumnRole, column: &TableColumn) -> bool {
        role.applies(&self.roles, column)
    }

    /// Returns whether the output has the column with this header, without selecting it.
    pub(super) fn copies(&self, header: &str) -> bool {
        self.copies_all_but.as_ref().is_some_and(|but| !but.iter().any(|own| same_name(own, header)))
    }

    /// Returns whether a formula reads the column with this variable and header, as opposed to the job copying it.
    pub(super) fn evaluates(&self, variable: &str, header: &str) -> bool {
        self.words.difference(&self.copied_words).any(|word| same_name(word, variable) || same_name(word, header))
    }

    /// Returns whether the job may need the parsed values of `column`, as opposed to only copying its text to the
    /// output.
    pub(super) fn parses(&self, column: &TableColumn) -> bool {
        let is_named = |word: &String| same_name(word, &column.variable) || same_name(word, &column.name);
        self.types_all || self.has(ColumnRole::Key, column) || self.variables().any(is_named)
    }

    pub(super) fn name_uses(&self) -> NameUses<'_> {
        NameUses { words: &self.words, roles: &self.roles, comparisons: &self.comparisons }
    }

    /// Returns whether a formula names a value inside `column`.
    pub(super) fn names_field_of(&self, column: &TableColumn) -> bool {
        self.words.iter().filter_map(|word| word.split_once('.')).any(|(outer, _)| same_name(outer, &column.variable))
    }

    /// Returns the `words` that are variables, and so may name columns.
    pub(super) fn variables(&self) -> impl Iterator<Item = &String> {
        self.words.difference(&self.meanings.non_variables)
    }

    /// Returns the variables that the job does not define.
    fn inputs(&self) -> impl Iterator<Item = &String> {
        self.variables().filter(|name| !self.meanings.own_names.contains(*name))
    }

    /// Returns whether the job refers to the column or JSON key `header`, or to a value nested in it. Case is ignored.
    pub(super) fn names(&self, header: &str) -> bool {
        any_names(self.inputs(), header)
    }

    /// Returns the names that the job reads, but neither defines nor finds in `schema`.
    pub(super) fn unknown_names<'a>(&'a self, schema: &TableSchema) -> impl Iterator<Item = &'a str> {
        self.inputs().map(String::as_str).filter(|name| similar_column(schema, name).is_none())
    }

    /// Returns whether a word of the job equals `header`, whatever it means there.
    pub(super) fn mentions(&self, header: &str) -> bool {
        self.words.iter().any(|word| same_name(word, header))
    }

    /// Returns whether the job may test `column` for a cell with the text `label`.
    pub(super) fn may_test_for(&self, column: &TableColumn, label: &str) -> bool {
        (self.names(&column.name) || self.names(&column.variable))
            && label.split([' ', '-', ':']).any(|part| any_names(self.meanings.texts.iter(), part))
    }
}

fn any_names<'w>(words: impl Iterator<Item = &'w String>, header: &str) -> bool {
    let is_gap = |c: char| !(c.is_alphanumeric() || c == '.');
    let plain =
        |name: &str| name.split(is_gap).filter(|part| !part.is_empty()).collect::<Vec<_>>().join("_").to_lowercase();
    let header = plain(header);
    let leads_in =
        |word: String| word.strip_prefix(&header).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'));
    !header.is_empty() && words.map(|word| plain(word)).any(leads_in)
}

/// Returns [`TableUse::copied_words`].
fn copied_words(spec: &JobSpec) -> BTreeSet<String> {
    let is_formula = |text: &String| !table::words(text).any(|word| word == text.trim().trim_matches('`'));
    let mut evaluated = spec.clone();
    evaluated.unique.iter_mut().for_each(|keys| keys.retain(is_formula));
    evaluated.order_by.retain(|key| is_formula(&key.column));
    // Reductions such as `top` report the selected columns as formulas read them.
    evaluated.select.retain(|_| spec.reduces());
    &words_of(spec) - &words_of(&evaluated)
}

/// Returns a superset of the names of the columns that a job reads or selects.
pub fn words_of(spec: &JobSpec) -> BTreeSet<String> {
    // Include these texts unsplit, because each of them may be a column's exact header rather than a formula.
    let headers = spec.by.iter().chain(&spec.select).chain(spec.aggregates.iter().flat_map(Aggregate::formulas));
    let headers = headers.chain(spec.unique.iter().flatten()).chain(spec.order_by.iter().map(|key| &key.column));
    let words = spec.formulas().chain(spec.select.iter().map(String::as_str)).flat_map(table::words);
    words.chain(headers.map(|text| text.trim())).map(str::to_owned).chain(keys_as_headers(spec)).collect()
}
