//! `--lookup`, and the options of its tables.

use crate::cmd::input::InputArgs;
use crate::cmd::parse;
use crate::failure::Failure;
use clap::{Args, FromArgMatches};
use quipu_spec::lookup::{LookupJoin, OnMissing};
use quipu_spec::query::QueryLookup;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::PathBuf;

/// Small tables that are joined to the rows of a job.
#[derive(Debug, Args)]
#[command(next_help_heading = "Columns")]
pub(crate) struct LookupArgs {
    /// Join a small table to each row; formulas read its columns as NAME.column; repeatable
    ///
    /// rate=rates.csv:currency             by a column that both tables have
    /// rate=rates.csv:code=currency,year   by several; COLUMN=FORMULA where the row's value has another name
    /// rate=rates.csv:currency,since<=day  as of: the greatest `since` that is not above `day`
    /// band=tax.csv:from..to=income        the range that holds `income`; an empty `to` is unbounded
    /// past=history.csv                    without a key, for --draw 'x=empirical(past.days)'
    ///
    /// If the table has only one non-key column, NAME alone is that column.
    #[arg(long = "lookup", value_name = "NAME=FILE:KEY,..", value_parser = parse::lookup, verbatim_doc_comment)]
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

impl LookupArgs {
    pub(super) fn is_empty(&self) -> bool {
        self.lookups.is_empty()
    }

    /// Returns the lookups by name.
    pub(crate) fn named(&self) -> Result<BTreeMap<String, QueryLookup>, Failure> {
        let missing = if self.on_missing == "error" { OnMissing::Error } else { OnMissing::Null };
        let mut named = BTreeMap::new();
        let names_lookup = |given: &str| self.lookups.iter().any(|(name, ..)| given.starts_with(&format!("{name}.")));
        if let Some(given) = self.lookup_types.iter().find(|given| !names_lookup(given)) {
            return Err(Failure::usage(format!("--lookup-types: {given} names no lookup; write NAME.COLUMN=TYPE")));
        }
        if let Some(given) = self.lookup_options.iter().find(|given| !names_lookup(given)) {
            return Err(Failure::usage(format!("--lookup-option: {given} names no lookup; write NAME.OPTION=VALUE")));
        }
        for (name, file, join) in &self.lookups {
            let types = self.lookup_types.iter().filter_map(|given| given.strip_prefix(name)?.strip_prefix('.'));
            let own = self.lookup_options.iter().filter_map(|given| given.strip_prefix(name)?.strip_prefix('.'));
            let options = types.map(|given| format!("--types={given}")).chain(own.map(|given| format!("--{given}")));
            let own = input_args(&options.collect::<Vec<_>>(), std::slice::from_ref(file))?;
            let table =
                own.source().map_err(|failure| Failure::usage(failure.message.replace("--types", "--lookup-types")))?;
            let LookupJoin { keys, as_of, to, .. } = join.clone();
            if named.insert(name.clone(), QueryLookup { table, keys, as_of, to, missing }).is_some() {
                return Err(Failure::usage(format!("the name {name} is given to two lookups")));
            }
        }
        Ok(named)
    }
}

fn input_args(options: &[String], paths: &[PathBuf]) -> Result<InputArgs, Failure> {
    let words = options.iter().map(OsString::from).chain(["--".into()]).chain(paths.iter().map(OsString::from));
    let matches = InputArgs::augment_args(clap::Command::new("input").no_binary_name(true)).try_get_matches_from(words);
    matches.and_then(|matches| InputArgs::from_arg_matches(&matches)).map_err(|error| {
        Failure::usage(error.to_string().lines().next().unwrap_or_default().trim_start_matches("error: ").to_owned())
    })
}
