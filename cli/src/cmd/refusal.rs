//! Adds an error code and a remedy to clap's errors. A mistake gets the same error code on the command line as
//! in a query from another front end.

use super::{log_failure, parse, start_log};
use crate::failure::Failure;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use quipu_calc::result_list::parse_results;
use quipu_node::config::{ContextUse, LogFormat};
use quipu_run::{ClientOptions, LOG_FORMATS, Terminal};
use quipu_spec::error::Code;
use std::ffi::OsString;
use std::path::PathBuf;

/// Logs a command line error from clap as the event `command failed`, if the log format is JSON. Logs nothing if the
/// configuration is invalid.
pub(super) fn log(arguments: &[OsString], error: &clap::Error) {
    let text = |option| value_of(arguments, option);
    let options = ClientOptions {
        log_format: text("--log-format").and_then(|name| parse::choice(LOG_FORMATS, name).ok()),
        log_level: text("--log-level").map(str::to_owned),
        config: text("--config").map(PathBuf::from),
        profile: text("--profile").map(str::to_owned),
        ..ClientOptions::default()
    };
    if let Ok((_, loaded)) = options.load(ContextUse::Never, &|_| {})
        && loaded.config.log.format == LogFormat::Json
        && start_log(&loaded, false, false, &Terminal::detect(&options)).is_ok()
    {
        let whole = error.to_string();
        let message = whole.split("\n\n").next().unwrap_or_default().trim_start_matches("error: ");
        log_failure(&Failure::usage(message).with_code(code_of(error)));
    }
}

/// Finds the value of an option in the raw arguments. clap cannot supply it, because clap stops parsing at the first
/// error.
fn value_of<'a>(arguments: &'a [OsString], option: &str) -> Option<&'a str> {
    let mut words = arguments.iter().filter_map(|word| word.to_str()).take_while(|word| *word != "--");
    let found = words.find(|word| word.split('=').next() == Some(option))?;
    found.split_once('=').map(|(_, value)| value).or_else(|| words.next())
}

/// Adds a remedy to the errors for which clap's message has none.
pub(super) fn with_tip(mut error: clap::Error) -> clap::Error {
    let tip = match (error.kind(), named_options(&error).first().map_or("", String::as_str)) {
        (ErrorKind::ArgumentConflict, "where" | "having")
            if texts_of(&error, ContextKind::PriorArg) == texts_of(&error, ContextKind::InvalidArg) =>
        {
            "join the conditions with &&"
        }
        (ErrorKind::MissingRequiredArgument, "reduce") => "--reduce count gives the number of rows",
        _ => return error,
    };
    error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    error
}

fn texts_of(error: &clap::Error, kind: ContextKind) -> &[String] {
    match error.get(kind) {
        Some(ContextValue::String(text)) => std::slice::from_ref(text),
        Some(ContextValue::Strings(texts)) => texts,
        _ => &[],
    }
}

/// Returns the names of the options that an error is about.
fn named_options(error: &clap::Error) -> Vec<String> {
    // clap spells an option as `--over <AXIS>`.
    let name = |usage: &String| usage.split(' ').next().unwrap_or_default().trim_start_matches('-').replace('-', "_");
    texts_of(error, ContextKind::InvalidArg).iter().map(name).collect()
}

fn code_of(error: &clap::Error) -> Code {
    let options = named_options(error);
    let first = options.first().map_or("", String::as_str);
    match error.kind() {
        ErrorKind::ValueValidation if first == "reduce" => {
            let cause = texts_of(error, ContextKind::InvalidValue).first().and_then(|list| parse_results(list).err());
            cause.map_or(Code::BadReduction, |cause| cause.code())
        }
        ErrorKind::ValueValidation | ErrorKind::InvalidValue => parse::option_code(first),
        // If `--by` is missing, the mistake is in the option that requires `--by`, so the error code of `--by` is not
        // used.
        ErrorKind::MissingRequiredArgument if !options.iter().any(|option| option == "by") => parse::option_code(first),
        _ => Code::BadField,
    }
}

#[cfg(test)]
mod tests {
    use super::super::Cli;
    use super::{OsString, code_of, value_of};
    use clap::Parser;

    #[test]
    fn invalid_option_gets_the_same_error_code_as_in_the_query_api() {
        for (line, code) in [
            ("sweep x", "bad_axis"),
            ("sweep x --over x=3:1", "bad_axis"),
            ("map t.csv --reduce n=mode(x)", "unknown_reduction"),
            ("map t.csv --by k", "bad_reduction"),
            ("map t.csv --reduce count --having n>1", "bad_field"),
            ("map x t.csv --priority 101", "bad_priority"),
            ("map x t.csv --colour", "bad_field"),
        ] {
            let error = Cli::try_parse_from(["quipu"].into_iter().chain(line.split(' '))).unwrap_err();
            assert_eq!(code_of(&error).as_str(), code, "{line}");
        }
    }

    #[test]
    fn option_value_is_found_after_a_space_or_an_equals_sign() {
        let arguments = ["--a=1", "--ab", "2", "--", "--c", "3"].map(OsString::from);
        assert_eq!(["--a", "--ab", "--c"].map(|option| value_of(&arguments, option)), [Some("1"), Some("2"), None]);
    }
}
