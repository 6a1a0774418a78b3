//! `quipu map`: a formula over each row of a table.

use crate::cmd::args::{OutputArgs, RowJobArgs};
use crate::cmd::dataset::DatasetArgs;
use crate::cmd::input::{InputArgs, InputTable, TableUse, fit_empty_columns, names_files};
use crate::cmd::limit::LimitArgs;
use crate::cmd::rejects::RejectArgs;
use crate::cmd::rows::RowsPlan;
use crate::cmd::{Context, Session, argv, lookup, parse, totals};
use crate::failure::Failure;
use clap::Args;
use quipu_calc::formula::Conjuncts;
use quipu_calc::totals::has_earlier_pass;
use quipu_calc::windows::reads_row_number;
use quipu_spec::job::{
    Draw, JobKind, JobSpec, Reduction, RowDraws, RowFormat, Scalar, TableFormat, TableInput, TableSchema,
};
use std::path::Path;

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
    pub job: MapJob,

    /// Start the job while a text table is still uploading; the job fails if the upload is interrupted
    #[arg(long, conflicts_with = "shared", help_heading = "Input")]
    pipelined: bool,

    #[command(flatten)]
    rejects: RejectArgs,
    #[command(flatten)]
    pub(super) limit: LimitArgs,
    #[command(flatten)]
    pub output: OutputArgs,
    #[command(flatten)]
    dataset: DatasetArgs,
}

/// What is mapped.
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
    pub common: RowJobArgs,

    /// The columns by which the output is partitioned.
    #[arg(skip)]
    pub(crate) partition_by: Vec<String>,
}

/// When a job may start.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum JobStart {
    AfterInput,
    /// After the columns that it reads are uploaded. The spec may then not fit the local table.
    AfterColumns,
    DuringUpload,
    /// While its table is being unpacked or converted.
    DuringCopy,
}

impl MapArgs {
    pub fn may_have_lookups(&self) -> bool {
        !self.job.common.lookups.is_empty()
    }

    pub async fn run(mut self, context: &Context) -> Result<(), Failure> {
        self.job.settle_arguments(context)?;
        self.rejects.check(self.job.common.rows.on_error())?;
        self.job.partition_by.clone_from(&self.dataset.partition_by);
        let has_limit = self.limit.is_given();
        let plan = RowsPlan::new(context, &self.job.common, self.output, self.limit)?.staged(context, self.dataset)?;
        let session = Session::open(context).await?;
        let start = match session.remote {
            true if self.pipelined => JobStart::DuringUpload,
            true if !self.rejects.reads_table() => JobStart::AfterColumns,
            // These must see the end of the file before anything is written.
            false if !has_limit && !session.ui.is_strict() => JobStart::DuringCopy,
            _ => JobStart::AfterInput,
        };
        // The table may be a temporary file, so it lives until the job has ended.
        let (mut spec, tables) = self.job.spec(context, &session, plan.rows(), start).await?;
        if let Some(host) = &context.ui.host {
            host.adapt(&mut spec, has_limit, &session.formula_limits)?;
        }
        let plan = plan.reading(&tables);
        self.rejects.run((context, &session), plan, (spec, &tables[0], &tables[1..]), &self.job.common.job).await
    }
}

impl MapJob {
    /// Takes the first argument as an input where the job has no formula of its own.
    pub(crate) fn settle_arguments(&mut self, context: &Context) -> Result<(), Failure> {
        if context.ui.host.is_some() {
            // A program always gives the formula, if only as an empty argument.
            self.formula.take_if(|formula| formula.is_empty());
            return Ok(());
        }
        let (has_columns, reduced) = (self.common.columns.names().next().is_some(), self.common.rows.aggregates());
        let words = || self.input.paths.iter().filter_map(|path| path.to_str());
        if let Some(option) = words().find_map(argv::misplaced) {
            return Err(
                Failure::usage(format!("unexpected argument '{option}'")).hint("quipu map --help lists the options")
            );
        }
        let is_table = |word: &str| names_files(word) && word.split('.').skip(1).any(is_table_extension);
        let starts_with_table = self.formula.as_deref().is_some_and(is_table);
        // With its star, a formula behind the table would be taken for a pattern.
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
        let needs_none = has_columns
            || starts_with_table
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

    /// The table, unless the cluster reads it in its place.
    pub(crate) fn copied_input(&self) -> Option<&Path> {
        self.input.copied()
    }

    /// The job with its rows in this format, and its tables: its own, then those of its lookups.
    pub(crate) async fn spec(
        &self,
        context: &Context,
        session: &Session,
        format: RowFormat,
        start: JobStart,
    ) -> Result<(JobSpec, Vec<InputTable>), Failure> {
        let column = &self.common.rows.column;
        let kind = JobKind::Map {
            formula: self.formula.clone().unwrap_or_default(),
            condition: self.condition.clone(),
            name: column.clone(),
            // Which files and columns the table has depends on the job.
            schema: TableSchema { format: TableFormat::Csv, delimiter: b',', columns: Vec::new(), arrow: None },
            // Handing it over may take long, so it comes last.
            input: TableInput::Shared { path: String::new(), version: None },
        };
        let mut spec = self.common.spec(context, kind, format)?;
        spec.draws = (!self.draws.is_empty()).then(|| RowDraws { seed: self.seed, variables: self.draws.clone() });
        let mut tables = self.common.lookups.attach(session, &mut spec, Some(&self.input)).await?;
        let (limits, replaced_nulls) = (&context.config().limits, self.null_as.iter().map(|(name, _)| name.clone()));
        let computed = self.formula.iter().map(|_| column.clone()).collect();
        let usage = TableUse::of_partitioned(&spec, &self.partition_by, limits);
        let mut usage = TableUse { computed, replaced_nulls: replaced_nulls.collect(), ..usage };
        lookup::keep_text_keys(&mut usage, &spec, &tables);
        let has_totals = has_earlier_pass(&spec, &limits.formula);
        let reads_computed =
            |text: &String| spec.set.keys().any(|name| text.to_lowercase().contains(&name.to_lowercase()));
        if has_totals || reads_row_number(&spec) || self.condition.as_ref().is_some_and(reads_computed) {
            // A total may need every file, and a computed column may replace the values of a partition.
            usage.condition = Conjuncts::default();
        }
        usage.may_overlap = start == JobStart::DuringCopy && !has_totals && spec.lookups.is_empty();
        let table = InputTable::open_for(&session.signals, limits, self.input.clone(), usage).await?;
        lookup::match_keys(session, &mut spec, &table, &mut tables);
        table.tell(session, self.input.verbose);
        if let JobKind::Map { schema, .. } = &mut spec.kind {
            schema.clone_from(&table.schema);
        }
        name_replaced_columns(&mut spec, &table.schema)?;
        let is_column = |name: &str| table.schema.columns.iter().any(|column| column.variable == name);
        if let Some((name, _)) = spec.bindings.iter().find(|(name, _)| is_column(name)) {
            return Err(Failure::usage(format!("{name} is a column of the table and given with -v too"))
                .hint("remove one of them; --null-as gives its empty cells a value"));
        }
        for (name, value) in &self.null_as {
            let columns = || table.schema.columns.iter();
            let column =
                columns().find(|own| own.variable == *name).or_else(|| columns().find(|own| own.name == *name));
            let column = column.ok_or_else(|| Failure::usage(format!("--null-as: the table has no column {name}")))?;
            // Bound to a column, a value stands for its nulls.
            spec.bindings.push((column.variable.clone(), value.clone()));
        }
        spec.copy_chunks = format == RowFormat::Parquet && table.schema.format == TableFormat::Parquet;
        fit_empty_columns(&mut spec, &table.empty, &tables, &session.formula_limits);
        if let JobKind::Map { schema, .. } = &spec.kind {
            table.untyped_columns(schema).iter().for_each(|warning| session.ui.warn(warning));
        }
        // A key must give the same spec every time, whatever the client's version and its temporary space.
        let may_project = !has_totals && self.common.job.idempotency_key.is_none();
        let (projected, projected_schema) = match start {
            JobStart::AfterColumns if may_project => table.hand_over_columns(session, &spec).await?.unzip(),
            _ => (None, None),
        };
        if let JobKind::Map { input, .. } = &mut spec.kind {
            *input = match projected {
                Some(upload) => upload,
                None if start == JobStart::DuringUpload && !has_totals => table.begin_hand_over(session).await?,
                None => table.hand_over(session).await?,
            };
        }
        totals::bind((context, session), &mut spec, &self.common.job).await?;
        lookup::warn_of_unmatched((context, session), &spec, &table, &tables).await?;
        // The steps above read the local table, with its own schema.
        if let (JobKind::Map { schema, .. }, Some(projected)) = (&mut spec.kind, projected_schema) {
            *schema = projected;
        }
        tables.insert(0, table);
        Ok((spec, tables))
    }
}

fn is_table_extension(extension: &str) -> bool {
    let extension = extension.to_ascii_lowercase();
    quipu_dataset::format_of_extension(&extension).is_some() || matches!(&*extension, "xlsx" | "xls" | "ods")
}

/// Lets `--set` name the column that it replaces by its header.
fn name_replaced_columns(spec: &mut JobSpec, schema: &TableSchema) -> Result<(), Failure> {
    for (name, formula) in std::mem::take(&mut spec.set) {
        let header = quipu_calc::syntax::unquoted(&name).unwrap_or(name);
        let exact = schema.columns.iter().find(|column| column.name.trim() == header.trim());
        // A formula that reads its own name can only mean a column, so letter case does not matter there.
        let reads_itself = quipu_calc::table::words(&formula).any(|word| word == header);
        let column = exact.or_else(|| {
            quipu_calc::table::similar_column(schema, &header)
                .filter(|_| reads_itself)
                .map(|index| &schema.columns[index])
        });
        let name = column.map_or(header, |column| column.variable.clone());
        if spec.set.insert(name.clone(), formula).is_some() {
            return Err(Failure::usage(format!("the name {name} is given to two formulas")));
        }
    }
    Ok(())
}
