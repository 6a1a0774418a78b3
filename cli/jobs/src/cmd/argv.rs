//! Lets a formula that begins with a minus sign be a command-line argument.
//!
//! `quipu eval '-2^2' -O json` should work as typed. clap can accept values with a leading hyphen, but then treats
//! `-Ojson` as a value too. So an argument that can't be an option is rewritten before clap sees it. An option's value is
//! joined to the option with `=`. A positional argument gets a prefix character, which its value parser strips.

use std::ffi::OsString;

/// The prefix that hides an argument's leading hyphen from clap. It is a control character, which users do not type.
const MARK: char = '\u{1}';
const COMMANDS: [&str; 6] = ["eval", "map", "sweep", "sample", "explain", "fmt"];

/// Escapes the arguments that begin with a hyphen but are not options of the command.
pub fn mark_formulas(arguments: impl IntoIterator<Item = OsString>, root: &clap::Command) -> Vec<OsString> {
    let mut arguments: Vec<OsString> = arguments.into_iter().collect();
    let Some(at) = arguments.iter().position(|a| COMMANDS.iter().any(|c| a == c)) else { return arguments };
    // A command name can also be an option's value, as in `job list --name eval`, so check which subcommand precedes
    // it.
    let outer = arguments[..at].iter().skip(1).find_map(|a| root.find_subcommand(a));
    let parent = match outer {
        None => root,
        Some(outer) if matches!(outer.get_name(), "submit" | "plot") => outer,
        Some(_) => return arguments,
    };
    let Some(command) = parent.find_subcommand(&arguments[at]) else { return arguments };
    // Descend into a nested subcommand: for `explain sample`, the options to recognise are those of `sample`.
    let command = arguments.get(at + 1).and_then(|next| command.find_subcommand(next)).unwrap_or(command);
    let options = || command.get_arguments().chain(root.get_arguments());
    let is_short = |c: char| c == 'h' || c == 'V' || options().any(|option| option.get_short() == Some(c));
    let awaits_value = |word: &str| {
        let valued = || options().chain(parent.get_arguments()).filter(|option| option.get_action().takes_values());
        if let Some(long) = word.strip_prefix("--") {
            return valued().any(|own| {
                own.get_long() == Some(long) || own.get_all_aliases().is_some_and(|all| all.contains(&long))
            });
        }
        // In a cluster such as `-qo`, the first option with a value takes the rest of the word.
        let takes_value = |c: char| valued().any(|own| own.get_short() == Some(c));
        word.starts_with('-') && word.split_once(takes_value).is_some_and(|(_, value)| value.is_empty())
    };
    let mut has_ended = false;
    for argument in arguments.split_off(at + 1) {
        has_ended |= argument == "--";
        let text = argument.to_str().unwrap_or_default();
        let option = match text.strip_prefix('-') {
            // A lone `-` is a file name, and not a formula.
            None | Some("") => true,
            Some(rest) => match rest.strip_prefix('-') {
                Some(long) => long.starts_with(|c: char| c.is_ascii_lowercase()),
                // Some `submit` commands have no option `-o`. Treat the argument `-o` as an option anyway, because it
                // is unlikely to be a formula.
                None => (rest.starts_with(is_short) && !is_call(rest)) || (rest == "o" && outer.is_some()),
            },
        };
        match arguments.last_mut() {
            _ if option || has_ended => arguments.push(argument),
            Some(last) if last.to_str().is_some_and(awaits_value) => last.push(format!("={text}")),
            _ => arguments.push(format!("{MARK}{text}").into()),
        }
    }
    arguments
}

/// Returns whether `text` starts like a function call. `-f(3)` is more likely a call than `-f` with a file named `(3)`.
fn is_call(text: &str) -> bool {
    let name = text.split('(').next().unwrap_or_default();
    name.len() < text.len() && name.chars().all(|c| c.is_alphanumeric() || matches!(c, '_' | ':'))
}

/// Returns whether `error` is clap's rejection of `-o` or `--output` in a `submit` command that lacks this option.
pub fn refuses_submit_output(arguments: &[OsString], error: &clap::Error) -> bool {
    let unknown = error.get(clap::error::ContextKind::InvalidArg).map(ToString::to_string);
    matches!(unknown.as_deref(), Some("-o" | "--output")) && arguments.iter().any(|argument| argument == "submit")
}

/// Returns the argument without its [`MARK`] prefix, or `None` if it has no such prefix. Where no formula is allowed, a
/// prefixed argument is an unknown option.
pub fn misplaced(argument: &str) -> Option<&str> {
    argument.strip_prefix(MARK)
}

pub fn formula(text: &str) -> Result<String, std::convert::Infallible> {
    Ok(text.strip_prefix(MARK).unwrap_or(text).to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_parsers_strip_the_prefix_that_escapes_a_minus_sign() {
        assert_eq!(formula("\u{1}-2").unwrap(), "-2");
        assert_eq!(formula("2").unwrap(), "2");
    }
}
