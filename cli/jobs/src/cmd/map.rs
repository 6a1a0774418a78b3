//! `quipu map`: a formula over each row of a table.

use crate::cmd::args::{JobArgs, OutputArgs, QueryArgs, RowJobArgs};
use crate::cmd::input::InputArgs;
use crate::cmd::output_args::{DatasetArgs, LimitArgs, RejectArgs};
use crate::cmd::{Context, argv, parse};
use crate::failure::Failure;
use clap::Args;
use quipu_calc::formula::{ErrorCode, Formula};
use quipu_dataset::names_files;
use quipu_run::QueryRun;
use quipu_spec::evaluation::FormulaLimits;
use quipu_spec::job::{Draw, Reduction, Scalar};
use quipu_spec::query::Query;

/// Compute a formula for each row of a table
///
/// Columns are variables. The output has the table's columns and the computed one. Types are inferred from the first
/// 10,000 rows; a later cell of another type fails its row. An empty cell is null, and null propagates through
/// formulas.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Examples:
  quipu map 'price * qty * (1.0 - discount)' sales.csv --as revenue -o revenue.csv
  quipu map 'price * qty' sales.csv --where 'country == \"IS\"' --reduce sum,mean
  quipu map sales.csv --set 'revenue=price * qty' --set 'margin=revenue - cost' --select item,margin
  quipu map 'a + b' log.ndjson --types a=float -O ndjson
  quipu map 'price * qty' sales.csv --null-as qty=1
  quipu map 'price * qty' sales/ --where 'year == 2024' --reduce sum
  quipu map 'price * qty' 's3://lake/sales/**/*.parquet' --file-column file
  zcat big.csv.gz | quipu map 'x * 2' - -o doubled.csv

An existing --output file is replaced only when the job succeeds.")]
pub struct MapArgs {
    #[command(flatten)]
    pub(crate) job: MapJob,

    /// Start the job while a text table is still uploading; the job fails if the upload is interrupted
    #[arg(long, conflicts_with = "shared", help_heading = "Input")]
    pipelined: bool,

    #[command(flatten)]
    rejects: RejectArgs,
    #[command(flatten)]
    pub(super) limit: LimitArgs,
    #[command(flatten)]
    pub(crate) output: OutputArgs,
    #[command(flatten)]
    dataset: DatasetArgs,
}

/// The formula and the table of `map`, and the options of their job.
#[derive(Debug, Args)]
pub struct MapJob {
    /// The formula for each row; omit it with --set or --reduce, or to filter or convert the table
    #[arg(value_parser = argv::formula, required = true)]
    formula: Option<String>,

    /// Keep only rows for which this formula is true
    #[arg(long = "where", value_name = "CONDITION")]
    condition: Option<String>,

    /// Replace the empty cells of a column with a value, such as price=0; repeatable
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse::null_value)]
    null_as: Vec<(String, Scalar)>,

    /// Add a random variable to each row, as in `quipu sample`; parameters can refer to columns; repeatable
    #[arg(long = "draw", value_name = "DRAW", value_parser = parse::draw)]
    draws: Vec<Draw>,

    /// Random seed
    #[arg(long, value_name = "S", default_value_t = 0, requires = "draws")]
    seed: u64,

    #[command(flatten)]
    input: InputArgs,
    #[command(flatten)]
    pub(crate) common: RowJobArgs,
}

impl MapArgs {
    pub fn may_have_lookups(&self) -> bool {
        !self.job.common.lookups.is_empty()
    }

    pub async fn run(self, context: &Context) -> Result<(), Failure> {
        self.into_command()?.run(context).await
    }

    pub(crate) fn into_command(mut self) -> Result<QueryRun, Failure> {
        self.job.settle_arguments()?;
        let command = self.job.command(self.limit, self.output, self.dataset)?;
        Ok(QueryRun { rejects: self.rejects.0, is_pipelined: self.pipelined, ..command })
    }
}

impl MapJob {
    /// Moves the first positional argument, which clap parsed as FORMULA, to the input paths if the job needs no
    /// formula.
    pub(crate) fn settle_arguments(&mut self) -> Result<(), Failure> {
        let (has_columns, reduced) = (self.common.columns.names().next().is_some(), self.common.rows.aggregates());
        let words = || self.input.paths.iter().filter_map(|path| path.to_str());
        if let Some(option) = words().find_map(argv::misplaced) {
            return Err(
                Failure::usage(format!("unexpected argument '{option}'")).hint("quipu map --help lists the options")
            );
        }
        let has_table_name =
            |word: &str| word.trim_end_matches('*').ends_with('/') || word.split('.').skip(1).any(is_table_extension);
        let is_table = |word: &str| names_files(word) && has_table_name(word);
        let starts_with_table = self.formula.as_deref().is_some_and(is_table);
        // Detect a formula that is misplaced after the table. If it contains `*`, it would otherwise be mistaken for a
        // glob pattern.
        let is_formula = |word: &&str| !names_files(word) && (word.contains(' ') || !word.contains(['.', '/']));
        match words().find(is_formula) {
            Some(word) if has_columns && word.contains(' ') => {
                return Err(Failure::usage(format!("{word} names no file, and a formula cannot be used with --set")));
            }
            Some(word) if starts_with_table && !has_columns => {
                return Err(Failure::usage(format!("{word} names no file"))
                    .hint("the formula comes first: map FORMULA INPUT.."));
            }
            _ => {}
        }
        let is_only = self.input.paths.is_empty();
        let say_what = reduced.iter().all(|one| one.of.is_some() || one.reduction == Reduction::Count);
        // A `--shared` table may be resolved only when the job starts and need not exist yet, so recognise it by its
        // name alone.
        let needs_none = has_columns
            || (is_only && self.input.shared && self.formula.as_deref().is_some_and(has_table_name))
            || starts_with_table
            || self.formula.as_deref().is_some_and(can_only_be_path)
            || (is_only && self.formula.as_deref().is_some_and(|word| word == "-" || names_files(word)))
            || self.common.columns.may_stand_alone(is_only)
            || (!reduced.is_empty() && (say_what || is_only));
        match self.formula.take_if(|first| needs_none && (is_only || names_files(first))) {
            Some(first) => self.input.paths.insert(0, first.into()),
            None if is_only => {
                let first = self.formula.as_deref().unwrap_or_default();
                return Err(Failure::usage(format!(
                    "a table is required, and {first} names no file: map [FORMULA] INPUT.."
                )));
            }
            None if has_columns => {
                let first = self.formula.as_deref().unwrap_or_default();
                return Err(Failure::usage(format!("{first} names no file, and a formula cannot be used with --set")));
            }
            None => {}
        }
        Ok(())
    }
}

impl QueryArgs for MapJob {
    fn query(&self) -> Result<Query, Failure> {
        Ok(Query {
            table: Some(self.input.source()?),
            filter: self.condition.clone(),
            null_as: self.null_as.clone(),
            draws: self.draws.clone(),
            seed: self.seed,
            ..self.common.query(self.formula.as_ref())?
        })
    }

    fn job(&self) -> &JobArgs {
        &self.common.job
    }

    fn is_verbose(&self) -> bool {
        self.input.verbose
    }
}

/// Returns whether `word` looks like a path, and would be a syntax error whatever the table's columns are.
fn can_only_be_path(word: &str) -> bool {
    let is_invalid = |text: &str| {
        Formula::parse(text, &FormulaLimits::default()).is_err_and(|error| {
            matches!(error.code, ErrorCode::UnmatchedComment | ErrorCode::MissingOperand | ErrorCode::UnexpectedEnd)
        })
    };
    // The meaning of other characters, and of a single `=`, may depend on the variables and functions in scope.
    let is_plain = word.chars().all(|char| char.is_alphanumeric() || "/*?=._-".contains(char));
    is_plain && word.contains('/') && is_invalid(word) && is_invalid(&word.replace('=', "=="))
}

fn is_table_extension(extension: &str) -> bool {
    let extension = extension.to_ascii_lowercase();
    quipu_dataset::format_of_extension(&extension).is_some() || matches!(&*extension, "xlsx" | "xls" | "ods")
}
