//! `--lookup`: parses its value, and makes lookup tables available to the cluster.

use crate::cmd::input::{InputArgs, InputTable, TableUse, blocking};
use crate::cmd::{Context, Session};
use crate::failure::{Exit, Failure};
use clap::{Args, FromArgMatches};
use futures_util::{StreamExt, TryStreamExt, stream};
use quipu_calc::lookup::{LoadedLookup, check_size, describe_file, describe_table, with_lookup_options};
use quipu_calc::reduce::split_list;
use quipu_calc::table::ColumnRole;
use quipu_spec::dataset::PartPlace;
use quipu_spec::job::{ColumnType, JobSpec};
use quipu_spec::lookup::{JobLookup, LookupJoin, LookupKey, LookupTable, OnMissing};
use std::ffi::OsString;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio_util::io::ReaderStream;

/// Larger lookups are not tried on the first rows, because that indexes them a second time.
const PROBED_BYTES_MAX: u64 = 4 << 20;
/// Bytes per chunk of an upload.
const UPLOAD_BYTES: usize = 256 * 1024;

/// Small tables that are joined to the rows of a job.
#[derive(Debug, Args)]
#[command(next_help_heading = "Columns")]
pub struct LookupArgs {
    /// Join a small table to each row; formulas read its columns as NAME.column; repeatable
    ///
    /// rate=rates.csv:currency             by a column that both tables have
    /// rate=rates.csv:code=currency,year   by several; COLUMN=FORMULA where the row's value has another name
    /// rate=rates.csv:currency,since<=day  as of: the greatest `since` that is not above `day`
    /// band=tax.csv:from..to=income        the range that holds `income`; an empty `to` is unbounded
    ///
    /// If the table has only one non-key column, NAME alone is that column.
    #[arg(long = "lookup", value_name = "NAME=FILE:KEY,..", value_parser = lookup, verbatim_doc_comment)]
    lookups: Vec<(String, PathBuf, LookupJoin)>,

    /// Set column types of lookups, such as rate.since=date; repeatable
    #[arg(long, value_name = "NAME.COLUMN=TYPE,..", value_delimiter = ',')]
    lookup_types: Vec<String>,

    /// Read a lookup's file with an input option of `quipu map`, such as rate.sheet=2 or rate.no-header; repeatable
    #[arg(long = "lookup-option", value_name = "NAME.OPTION[=VALUE]")]
    lookup_options: Vec<String>,

    /// What happens to a row with no match in a lookup: its lookup columns are null, or it fails
    #[arg(long, value_name = "WHAT", default_value = "null", value_parser = ["null", "error"], requires = "lookups")]
    on_missing: String,
}

fn lookup(text: &str) -> Result<(String, PathBuf, LookupJoin), String> {
    let parts = text.split_once('=').and_then(|(name, rest)| Some((name, rest.split_once(':')?)));
    let usage = "write it as NAME=FILE:KEY, such as rate=rates.csv:currency";
    let (name, (file, keys)) = parts.ok_or(usage)?;
    let mut join = LookupJoin::default();
    for key in split_list(keys).map_err(|_| usage)?.into_iter().map(LookupKey::parse) {
        let (from, to) = match (key.column.strip_suffix('<'), key.column.split_once("..")) {
            (Some(from), _) => (from, None),
            (None, Some((from, to))) => (from, Some(to.trim().to_owned())),
            (None, None) => {
                join.keys.push(key);
                continue;
            }
        };
        join.to = to;
        if join.as_of.replace(LookupKey { column: from.trim().to_owned(), on: key.on }).is_some() {
            return Err("a lookup can have only one as-of or range key".into());
        }
    }
    Ok((name.trim().to_owned(), file.into(), join))
}

impl LookupArgs {
    pub(super) fn is_empty(&self) -> bool {
        self.lookups.is_empty()
    }

    /// Adds the lookups to a job. Gives their tables by name: they may be temporary files, which must outlive it. `input`
    /// is the job's own table, if it has one; the caller then calls [`match_keys`] once that is open.
    pub(crate) async fn attach(
        &self,
        session: &Session,
        spec: &mut JobSpec,
        input: Option<&InputArgs>,
    ) -> Result<Vec<InputTable>, Failure> {
        let missing = if self.on_missing == "error" { OnMissing::Error } else { OnMissing::Null };
        let mut opened = std::collections::BTreeMap::new();
        let is_of_lookup = |given: &str| self.lookups.iter().any(|(name, ..)| given.starts_with(&format!("{name}.")));
        if let Some(given) = self.lookup_types.iter().find(|given| !is_of_lookup(given)) {
            return Err(Failure::usage(format!("--lookup-types: {given} names no lookup; write NAME.COLUMN=TYPE")));
        }
        if let Some(given) = self.lookup_options.iter().find(|given| !is_of_lookup(given)) {
            return Err(Failure::usage(format!("--lookup-option: {given} names no lookup; write NAME.OPTION=VALUE")));
        }
        for (name, file, join) in &self.lookups {
            let types = self.lookup_types.iter().filter_map(|given| given.strip_prefix(name)?.strip_prefix('.'));
            let own = self.lookup_options.iter().filter_map(|given| given.strip_prefix(name)?.strip_prefix('.'));
            let options = types.map(|given| format!("--types={given}")).chain(own.map(|given| format!("--{given}")));
            let own = input_args(&options.collect::<Vec<_>>(), std::slice::from_ref(file))?;
            let keys = || join.compared().map(|key| key.column.clone()).chain(join.to.clone()).collect();
            let roles = || join.keys.iter().map(|key| (key.column.to_lowercase(), [ColumnRole::Key].into())).collect();
            let usage = || TableUse { words: keys(), roles: roles(), types_all: true, ..TableUse::default() };
            let is_alone = input.is_none();
            let opened_table = open_lookup(session, own, input, usage).await;
            let mut input = opened_table.map_err(|mut failure| {
                failure.message = failure.message.replace("--types", "--lookup-types");
                failure
            })?;
            if is_alone {
                warn(session, name, &input);
            }
            if input.empty.len() == input.schema.columns.len() {
                session.ui.warn(&format!("the table of the lookup {name} has no rows, so nothing finds a match"));
            }
            input.type_open_ends(join);
            let table = table_for(session, spec, &input).await?;
            let lookup = JobLookup { table, join: LookupJoin { missing, ..join.clone() } };
            if spec.lookups.insert(name.clone(), lookup).is_some() {
                return Err(Failure::usage(format!("the name {name} is given to two lookups")));
            }
            opened.insert(name, input);
        }
        Ok(opened.into_values().collect())
    }

    /// The formulas of the keys.
    pub fn formulas(&self) -> impl Iterator<Item = &str> {
        self.lookups.iter().flat_map(|(.., join)| join.compared()).map(|key| key.on.as_str())
    }
}

/// Opens a table as `quipu map` does with these options.
pub(crate) async fn open_table(
    session: &Session,
    options: &[String],
    paths: &[PathBuf],
    usage: TableUse,
) -> Result<InputTable, Failure> {
    let args = input_args(options, paths)?;
    let table = InputTable::open_for(&session.signals, &session.table_limits, args, usage).await?;
    table.warn(session);
    Ok(table)
}

fn input_args(options: &[String], paths: &[PathBuf]) -> Result<InputArgs, Failure> {
    let words = options.iter().map(OsString::from).chain(["--".into()]).chain(paths.iter().map(OsString::from));
    let matches = InputArgs::augment_args(clap::Command::new("input").no_binary_name(true)).try_get_matches_from(words);
    matches.and_then(|matches| InputArgs::from_arg_matches(&matches)).map_err(|error| {
        Failure::usage(error.to_string().lines().next().unwrap_or_default().trim_start_matches("error: ").to_owned())
    })
}

/// Opens the table of a lookup with its `own` options, and those of the job's `input` that fit it.
async fn open_lookup(
    session: &Session,
    own: InputArgs,
    input: Option<&InputArgs>,
    usage: impl Fn() -> TableUse,
) -> Result<InputTable, Failure> {
    let open = |args| InputTable::open_for(&session.signals, &session.table_limits, args, usage());
    let inherits_numbers = own.without_number_format().is_none();
    let args = input.map_or_else(|| own.clone(), |input| input.for_lookup(own.clone()));
    let plain = args.without_number_format().filter(|_| inherits_numbers);
    let mut table = open(args).await?;
    if let Some(plain) = plain {
        // Tables of rates often come from another source than the job's own.
        let typed =
            |table: &InputTable| table.schema.columns.iter().filter(|column| column.ty != ColumnType::String).count();
        let fit = |table: &InputTable| (table.schema.columns.len(), typed(table));
        table = open(plain).await.ok().filter(|plain| fit(plain) > fit(&table)).unwrap_or(table);
    }
    Ok(table)
}

/// Prints the warnings of the `table` of a lookup.
fn warn(session: &Session, name: &str, table: &InputTable) {
    for warning in &table.warnings {
        session.ui.warn(&format!("{}: {}", table.name, with_lookup_options(name, warning)));
    }
}

/// Lets the keys of a job stay text where those of its `lookups` are stored as text too.
pub(crate) fn keep_text_keys(usage: &mut TableUse, spec: &JobSpec, lookups: &[InputTable]) {
    for (lookup, table) in spec.lookups.values().zip(lookups) {
        for key in lookup.join.keys.iter().filter(|key| table.stores_as_text(&key.column)) {
            usage.roles.entry(key.on.trim_matches('`').to_lowercase()).or_default().remove(&ColumnRole::Matched);
        }
    }
}

/// Fits the types of the keys of the `lookups` to those in the job's `table`, and prints the warnings that remain.
pub(crate) fn match_keys(session: &Session, spec: &mut JobSpec, table: &InputTable, lookups: &mut [InputTable]) {
    for ((name, lookup), own) in spec.lookups.iter_mut().zip(lookups) {
        for key in lookup.join.keys.iter().filter(|key| !spec.set.contains_key(&key.on)) {
            own.match_codes(&key.column, table, &key.on);
        }
        lookup.table.schema.clone_from(&own.schema);
        warn(session, name, own);
    }
}

/// Warns about each lookup in which none of the first rows of the job's local `table` finds a row.
pub(crate) async fn warn_of_unmatched(
    (context, session): (&Context, &Session),
    spec: &JobSpec,
    table: &InputTable,
    lookups: &[InputTable],
) -> Result<(), Failure> {
    let is_small = spec.lookups.values().map(|lookup| lookup.table.bytes).sum::<u64>() <= PROBED_BYTES_MAX;
    let is_local = table.parts().iter().all(|part| matches!(part.place, PartPlace::Shared { .. }));
    if spec.lookups.is_empty() || !is_small || !is_local {
        return Ok(());
    }
    let loaded = spec.lookups.values().zip(lookups).map(|(own, table)| load(session, table, &own.join));
    let (loaded, spec) = (loaded.collect::<Result<Vec<_>, _>>()?, spec.clone());
    let (table, limits) = (table.local(context.config()), session.formula_limits.clone());
    let warnings = blocking(&session.signals, move || Ok(table.unmatched_lookups(&spec, &loaded, &limits))).await?;
    warnings.iter().for_each(|warning| session.ui.warn(warning));
    Ok(())
}

/// The file of a lookup, unless it is too large for one.
pub(crate) fn file_of<'t>(session: &Session, input: &'t InputTable) -> Result<&'t Path, Failure> {
    let path = input.local_file().ok_or_else(|| Failure::usage("a lookup table must be a single local file"))?;
    let bytes = path.metadata().map_err(|error| Failure::read(&error, &path.display()))?.len();
    check_size(bytes, session.formula_limits.effective().lookup_bytes_max)
        .map_err(|error| Failure::new(Exit::Data, error.to_string()))?;
    Ok(path)
}

/// A lookup for this process itself.
pub fn load(session: &Session, input: &InputTable, join: &LookupJoin) -> Result<Arc<LoadedLookup>, Failure> {
    let path = file_of(session, input)?;
    let unreadable = |error| Failure::read(&error, &path.display());
    let bytes = std::fs::read(path).map_err(unreadable)?;
    let table = describe_table(input.schema.clone(), &bytes[..]).map_err(unreadable)?;
    Ok(Arc::new(LoadedLookup::new(JobLookup { table, join: join.clone() }, bytes.into())))
}

/// Makes the table of a lookup readable for this job.
pub(crate) async fn table_for(session: &Session, spec: &JobSpec, input: &InputTable) -> Result<LookupTable, Failure> {
    // Cached results are found by the digest of the table's bytes.
    if session.remote || spec.queue.cache { hand_over(session, input).await } else { in_place(session, input) }
}

/// The table of a lookup for the cluster in this process, which reads only the needed columns from its file.
fn in_place(session: &Session, input: &InputTable) -> Result<LookupTable, Failure> {
    let path = file_of(session, input)?;
    describe_file(input.schema.clone(), path.to_string_lossy().into_owned())
        .map_err(|error| Failure::read(&error, &path.display()))
}

/// Makes the table of a lookup readable for the master.
pub(crate) async fn hand_over(session: &Session, input: &InputTable) -> Result<LookupTable, Failure> {
    let path = file_of(session, input)?;
    let unreadable = |error| Failure::read(&error, &path.display());
    let (file, schema) = (File::open(path).map_err(unreadable)?, input.schema.clone());
    if !session.remote {
        let path = Some(path.to_string_lossy().into_owned());
        return Ok(LookupTable { path, ..describe_table(schema, file).map_err(unreadable)? });
    }
    let open = || {
        let file = stream::once(tokio::fs::File::open(path.to_path_buf()));
        file.map_ok(|file| ReaderStream::with_capacity(file, UPLOAD_BYTES)).try_flatten().boxed()
    };
    let upload = super::patience::upload(session, open).await?;
    Ok(LookupTable { schema, digest: upload.digest, bytes: upload.bytes, path: None })
}
