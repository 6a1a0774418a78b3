//! Options that several commands share.

use crate::cmd::lookup::LookupArgs;
use crate::cmd::parse::{Definitions, Formulas, Reductions, VarsOnly};
use crate::cmd::{Context, parse};
use crate::failure::Failure;
use crate::output::Format;
use clap::{Args, ValueEnum};
use quipu_calc::formula::{FunctionLibrary, add_needed, defined_name};
use quipu_calc::reduce::plain_reductions;
use quipu_calc::table::columnar::Codec;
use quipu_spec::job::{
    Aggregate, FunctionSet, JobKind, JobSpec, OnError, QueueOptions, RowFormat, Scalar, SymbolPolicy,
};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The variables and functions that a formula may name.
#[derive(Debug, Args)]
#[command(next_help_heading = "Formula")]
pub(crate) struct FormulaArgs {
    /// Give a variable one value for all rows; repeats
    ///
    /// The value is a literal: 3, -0.5, true, "text", (1, 2).
    #[arg(short = 'v', long = "var", value_name = "NAME=VALUE", value_parser = parse::binding)]
    vars: Vec<(String, Scalar)>,

    /// Allow only these variables, and these types where given
    #[arg(long, value_name = "NAME[:TYPE],..", value_parser = parse::vars_only)]
    vars_only: Option<VarsOnly>,

    /// Allow only these functions
    #[arg(long, value_name = "SET", default_value = "all")]
    functions: FunctionsArg,

    /// Define a function that formulas may call, such as 'bmi(kg, m) = kg / (m * m)'; repeats
    ///
    /// 'steps(int) -> int = "steps.wasm"' is one that a module in WebAssembly exports.
    #[arg(long = "define", value_name = "DEFINITION", value_parser = parse::definition)]
    definitions: Vec<String>,

    /// Read definitions of functions from a file, one a line; repeats
    ///
    /// A line that begins with white space belongs to the definition before it; one that begins with // is left out. A
    /// definition of --define takes the place of one of a file, and that of one of the configuration (functions.define).
    #[arg(long, value_name = "FILE", value_parser = parse::definitions)]
    functions_from: Vec<Definitions>,
}

/// A job's name, and its order among other jobs.
#[derive(Debug, Args)]
#[command(next_help_heading = "Job")]
pub(crate) struct JobArgs {
    /// Give up after this time, such as 90s, 5m, 1h30m (exit code 124)
    #[arg(long, value_name = "DURATION", value_parser = parse::duration)]
    deadline: Option<Duration>,

    /// Name the job for `quipu job list`
    #[arg(long, value_name = "TEXT")]
    name: Option<String>,

    /// Mark the job for selecting it; repeats
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = parse::label)]
    labels: Vec<(String, String)>,

    /// Serve the job before those of lower priority: -100 to 100
    #[arg(
        long, value_name = "N", default_value = "0", allow_negative_numbers = true, value_parser = parse::priority
    )]
    priority: i8,

    /// Never make a second job of this key: with the same command it is the same job, with another it is refused
    ///
    /// Without it, each command has a key of its own, which keeps a lost connection from making two jobs. Where a
    /// command makes several jobs, the second has -2 behind its key, and so on.
    #[arg(long, value_name = "KEY", value_parser = parse::idempotency_key)]
    idempotency_key: Option<String>,

    /// Keep the outputs of shards, and don't run those again that an earlier job has kept
    ///
    /// A shard is known by its formulas, options and the content of its rows: of a table that has grown, only the end is
    /// computed. The folder is worker.cache_dir; without a cluster, ~/.cache/quipu unless that is set.
    #[arg(long)]
    cache: bool,

    /// Don't wait for a place where the cluster has too many jobs (exit code 75)
    #[arg(long)]
    pub(crate) no_wait: bool,
}

/// [`FunctionSet`] on the command line.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum FunctionsArg {
    /// No function
    None,
    /// math::*, min, max, floor, round, ceil, if, and bit operations
    Math,
    /// Every function
    All,
}

impl FormulaArgs {
    pub(crate) fn bindings(&self) -> Result<Vec<(String, Scalar)>, Failure> {
        for (i, (name, _)) in self.vars.iter().enumerate() {
            if self.vars[..i].iter().any(|(earlier, _)| earlier == name) {
                return Err(Failure::usage(format!("variable {name} is given twice with -v")));
            }
        }
        Ok(self.vars.clone())
    }

    /// The symbols that these formulas may use.
    pub(crate) fn symbols<'f>(&self, context: &Context, formulas: impl Iterator<Item = &'f str>) -> SymbolPolicy {
        let is_given = |name: &str| self.definitions.iter().any(|definition| defined_name(definition) == name);
        let of_files = self.functions_from.iter().flat_map(|definitions| definitions.iter());
        let of_files = of_files.filter(|definition| !is_given(defined_name(definition)));
        let mut definitions = self.definitions.iter().chain(of_files).cloned().collect();
        add_needed(&mut definitions, &[&FunctionLibrary::read(&context.config().functions.define)], formulas);
        SymbolPolicy {
            definitions,
            vars_only: self.vars_only.as_ref().map(|list| list.to_vec()),
            functions: match self.functions {
                FunctionsArg::None => FunctionSet::None,
                FunctionsArg::Math => FunctionSet::Math,
                FunctionsArg::All => FunctionSet::All,
            },
        }
    }
}

impl JobArgs {
    pub(crate) fn deadline(&self) -> Option<Duration> {
        self.deadline
    }

    pub(crate) fn deadline_ms(&self) -> Option<u64> {
        self.deadline.map(|d| u64::try_from(d.as_millis()).unwrap_or(u64::MAX))
    }

    pub(crate) fn name(&self) -> Option<String> {
        self.name.clone()
    }

    /// The options for the job's place in the queue.
    pub(crate) fn queue(&self) -> Result<QueueOptions, Failure> {
        Ok(QueueOptions {
            labels: parse::labels(&self.labels)?,
            priority: self.priority,
            cache: self.cache,
            ..QueueOptions::default()
        })
    }

    /// Whether the formula can be evaluated without a job: no option needs one.
    pub(crate) fn needs_no_job(&self) -> bool {
        let Self { deadline, name, labels, priority, idempotency_key, cache: _, no_wait: _ } = self;
        (deadline.is_none() && name.is_none() && labels.is_empty() && *priority == 0) && idempotency_key.is_none()
    }

    /// The idempotency key of the command's n-th job, counted from 1.
    pub(crate) fn key(&self, number: u64) -> String {
        match (&self.idempotency_key, number) {
            (None, _) => uuid::Uuid::new_v4().to_string(),
            (Some(key), 1) => key.clone(),
            (Some(key), _) => format!("{key}-{number}"),
        }
    }
}

/// Options that `map`, `sweep` and `sample` take beside where their rows come from.
#[derive(Debug, Args)]
pub(crate) struct RowJobArgs {
    #[command(flatten)]
    pub(crate) columns: ColumnArgs,

    #[command(flatten)]
    pub(crate) lookups: LookupArgs,
    #[command(flatten)]
    pub(crate) rows: RowArgs,
    #[command(flatten)]
    formula: FormulaArgs,
    #[command(flatten)]
    pub(crate) job: JobArgs,
}

impl RowJobArgs {
    pub(crate) fn check(&self) -> Result<(), Failure> {
        self.formula.bindings()?;
        self.columns.named(&self.rows.column)?;
        self.job.queue().map(drop)
    }

    /// The spec of the job over these rows, rendered in this format.
    pub(crate) fn spec(&self, context: &Context, kind: JobKind, format: RowFormat) -> Result<JobSpec, Failure> {
        let (set, lets) = self.columns.named(&self.rows.column)?;
        let (reductions, aggregates) = plain_reductions(self.rows.aggregates());
        let mut spec = JobSpec {
            bindings: self.formula.bindings()?,
            symbols: SymbolPolicy::default(),
            kind,
            on_error: self.rows.on_error(),
            reductions,
            exact: self.rows.exact,
            format,
            deadline_ms: self.job.deadline_ms(),
            name: self.job.name(),
            queue: self.job.queue()?,
            set,
            lets,
            lookups: Default::default(),
            over: Vec::new(),
            draws: None,
            select: self.columns.select.clone(),
            aggregates,
            by: self.rows.by(),
            sink: None,
        };
        spec.symbols = self.formula.symbols(context, spec.formulas().chain(self.lookups.formulas()));
        Ok(spec)
    }
}

/// Formulas by name.
type Named = BTreeMap<String, String>;

/// Several formulas in one pass.
#[derive(Debug, Args)]
#[command(next_help_heading = "Columns")]
pub(crate) struct ColumnArgs {
    /// Compute a column, in place of FORMULA; repeats
    ///
    /// Formulas may read columns, variables and each other by name. Their order changes nothing: the output has its
    /// computed columns last, by name. What formulas share is computed once.
    #[arg(long, value_name = "NAME=FORMULA", value_parser = parse::named_formula)]
    set: Vec<(String, String)>,

    /// Name a formula for others to read, without a column; repeats
    #[arg(long = "let", value_name = "NAME=FORMULA", value_parser = parse::named_formula)]
    lets: Vec<(String, String)>,

    /// Read formulas from a file, in place of FORMULA; repeats
    ///
    /// Each is a line `NAME = FORMULA` as for --set, or `let NAME = FORMULA`. A line that begins with white space belongs to
    /// the one before it; one that begins with // is left out. A file named *.formula is one formula without a name.
    #[arg(short = 'f', long, value_name = "FILE", value_parser = parse::formula_file)]
    file: Vec<parse::FormulaFile>,

    /// Write these columns alone, in this order
    ///
    /// What no selected column needs is neither computed nor read.
    #[arg(long, value_name = "NAME,..", value_delimiter = ',')]
    select: Vec<String>,
}

impl ColumnArgs {
    /// The formulas of columns, and the others. `unnamed` is the column of a formula without a name.
    fn named(&self, unnamed: &str) -> Result<(Named, Named), Failure> {
        let (mut set, mut lets) = (self.set.clone(), self.lets.clone());
        for file in &self.file {
            set.extend(file.set.iter().cloned().chain(file.unnamed.clone().map(|text| (unnamed.to_owned(), text))));
            lets.extend(file.lets.iter().cloned());
        }
        let mut seen = BTreeSet::new();
        for (name, _) in set.iter().chain(&lets) {
            if !seen.insert(name) {
                return Err(Failure::usage(format!("the name {name} is given to two formulas")));
            }
        }
        Ok((set.into_iter().collect(), lets.into_iter().collect()))
    }

    /// Whether a job needs no FORMULA beside these; `has_none` says that no argument could be one.
    pub(crate) fn may_stand_alone(&self, has_none: bool) -> bool {
        !self.file.is_empty() || (has_none && !self.select.is_empty())
    }

    /// The names of columns.
    pub(crate) fn names(&self) -> impl Iterator<Item = &String> {
        self.set.iter().map(|(name, _)| name)
    }
}

/// Options for the output of rows.
#[derive(Debug, Args)]
#[command(next_help_heading = "Rows")]
pub(crate) struct RowArgs {
    /// Name the computed column
    #[arg(long = "as", value_name = "NAME", default_value = "result", conflicts_with = "set")]
    pub(crate) column: String,

    /// Reduce the rows: a list such as sum,mean,median; repeats
    ///
    /// count sum mean min max argmin argmax variance stddev any all
    /// median first last distinct product geomean top(K) bottom(K)
    /// histogram(LO,HI,BINS) histogram(auto,BINS) quantile(P) quantile(P,exact)
    ///
    /// Each may say what it reduces, and have a name: sum(price * qty),share=mean(paid)
    /// histogram(X,LO,HI,BINS) quantile(X,P) quantile(X,P,lower|higher|nearest) top(K,X)
    /// Of two formulas: mean(X,WEIGHT) cov(Y,X) corr(Y,X) slope(Y,X) intercept(Y,X)
    #[arg(long, value_name = "LIST", value_parser = parse::reductions, verbatim_doc_comment)]
    reduce: Vec<Reductions>,

    /// Reduce by group: a list of columns or formulas, such as region,year(date); repeats
    ///
    /// The output has a row for each group, in the order of the keys; nulls are a group, and the last one.
    #[arg(long, value_name = "KEY,..", value_parser = parse::formulas, requires = "reduce")]
    by: Vec<Formulas>,

    /// Round sum, mean, variance and stddev once, from exact values
    ///
    /// Every element counts exactly, whatever cancels: for ill-conditioned data. Slower. Quantiles of many values read the
    /// rows up to four times, and distinct fails where it would be an estimate.
    #[arg(long, requires = "reduce")]
    pub(crate) exact: bool,

    /// What a failed row does: fail the job, become null, or be left out
    ///
    /// With null and skip the output is complete and the job succeeds (exit code 0), whatever fails; the failed rows are
    /// reported on standard error.
    #[arg(long, value_name = "WHAT", default_value = "fail")]
    on_error: OnErrorArg,
}

/// [`OnError`] on the command line.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum OnErrorArg {
    /// The job fails with the lowest failing row
    Fail,
    /// The row's value is null
    Null,
    /// The row is left out
    Skip,
}

impl RowArgs {
    pub(crate) fn aggregates(&self) -> Vec<Aggregate> {
        self.reduce.iter().flat_map(|list| list.iter().cloned()).collect()
    }

    pub(crate) fn by(&self) -> Vec<String> {
        self.by.iter().flat_map(|list| list.iter().cloned()).collect()
    }

    pub(crate) fn on_error(&self) -> OnError {
        match self.on_error {
            OnErrorArg::Fail => OnError::Fail,
            OnErrorArg::Null => OnError::Null,
            OnErrorArg::Skip => OnError::Skip,
        }
    }
}

/// Where output goes and in which form.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Output")]
pub(crate) struct OutputArgs {
    /// Write to this file instead of standard output
    ///
    /// The file appears whole at the end, in the place of one that is there already; after a failure or Ctrl-C nothing
    /// has changed. `-` is standard output.
    #[arg(short = 'o', long, value_name = "FILE")]
    pub(crate) output: Option<PathBuf>,

    /// Form of the output
    ///
    /// Without it: by the ending of --output, or as client.output is configured; else plain for formulas, csv for rows,
    /// and for reductions table on a terminal and json elsewhere.
    #[arg(short = 'O', long, value_name = "FORM")]
    pub(crate) format: Option<Format>,

    /// Compress the output
    ///
    /// Parquet takes all codecs, and has snappy without this; Arrow takes lz4 and zstd; text takes gzip and zstd, which the
    /// endings .gz and .zst of --output choose too.
    #[arg(long, value_name = "CODEC", value_parser = Codec::NAMES.map(|(name, _)| name))]
    compression: Option<String>,
}

/// The codec that the ending of a file of text names.
fn codec_of_file(path: &Path) -> Option<Codec> {
    match path.extension()?.to_str()? {
        _ if Format::of_file(&path.with_extension("")).is_ok_and(|format| format.rows().is_columnar()) => None,
        "gz" => Some(Codec::Gzip),
        "zst" => Some(Codec::Zstd),
        _ => None,
    }
}

impl OutputArgs {
    /// For outputs that are never compressed.
    pub(crate) fn refuse_codec(&self, what: &str) -> Result<(), Failure> {
        match self.codec() {
            None => Ok(()),
            Some(_) => Err(Failure::usage(format!("{what} are not compressed")).hint("pipe them to gzip or zstd")),
        }
    }

    /// The codec: as given, or by the file's ending.
    pub(crate) fn codec(&self) -> Option<Codec> {
        let given = Codec::NAMES.into_iter().find(|(name, _)| Some(*name) == self.compression.as_deref());
        given.map(|(_, codec)| codec).or_else(|| codec_of_file(self.file()?))
    }

    /// The output format: as given, by the file's ending, as configured, or `otherwise`.
    pub(crate) fn format_or(&self, context: &Context, otherwise: Format) -> Result<Format, Failure> {
        self.format_or_rendered(context.config().client.output.map_or(otherwise, Format::from))
    }

    /// The same for existing results, which are in the format `rendered`.
    pub(crate) fn format_or_rendered(&self, rendered: Format) -> Result<Format, Failure> {
        match (&self.format, self.file()) {
            (Some(format), _) => Ok(*format),
            (None, Some(path)) if quipu_dataset::is_folder(path) => Ok(Format::Parquet),
            (None, Some(path)) if codec_of_file(path).is_some() => Format::of_file(&path.with_extension("")),
            (None, Some(path)) if is_ordinary(path) => Format::of_file(path),
            (None, _) => Ok(rendered),
        }
    }

    pub(crate) fn file(&self) -> Option<&Path> {
        self.output.as_deref().filter(|p| *p != Path::new("-"))
    }
}

/// Whether the ending of this path names a format: not for devices and pipes.
fn is_ordinary(path: &Path) -> bool {
    std::fs::metadata(path).map_or(true, |there| there.is_file())
}
