//! Help and manual pages, generated from the clap declarations of the commands.
//!
//! A nested command that has no examples of its own shows the examples of its parent that mention it. This does not
//! slow down ordinary runs: only a command line that asks for help is parsed a second time.

use super::Cli;
use crate::failure::Failure;
use clap::{Args, Command, CommandFactory};
use clap_mangen::Man;
use clap_mangen::roff::{Roff, roman};
use std::ffi::OsString;
use std::io::{self, IsTerminal, Write};
use std::path::{Path, PathBuf};

const EXAMPLES: &str = "Examples:\n";
/// Replaces the spaces at which clap must not wrap a line of help. clap breaks lines only at ordinary spaces.
const UNBREAKABLE: &str = "\u{2007}";
/// Minimum length at which a line of prose is assumed to be hard-wrapped in the source.
const WRAPPED_CHARS_MIN: usize = 80;
const SHORT_EXAMPLES_MAX: usize = 3;
/// The sections of `quipu --help`. Every command is in exactly one section.
const GROUPS: [(&str, &[&str]); 4] = [
    ("Compute", &["eval", "map", "sweep", "sample", "run", "plot", "describe", "dataset"]),
    ("Jobs", &["submit", "job", "schedule", "queue", "function"]),
    ("Cluster", &["up", "master", "worker", "status", "top", "node", "health", "context", "token", "secret", "store"]),
    ("Tools", &["check", "explain", "functions", "fmt", "lsp", "config", "completions", "man"]),
];

/// Prints the help for a command line that asks for it or names no command.
pub(super) fn print(arguments: Vec<OsString>) -> io::Result<()> {
    let Err(help) = grouped(for_terminal(documented())).try_get_matches_from(arguments) else { return Ok(()) };
    let is_terminal = if help.use_stderr() { io::stderr().is_terminal() } else { io::stdout().is_terminal() };
    let colour = is_terminal && super::wants_colour();
    let text = if colour { help.render().ansi().to_string() } else { help.render().to_string() };
    let text = text.replace(UNBREAKABLE, " ");
    if help.use_stderr() { io::stderr().write_all(text.as_bytes()) } else { io::stdout().write_all(text.as_bytes()) }
}

/// Lists the top-level commands under the headings of [`GROUPS`]. clap has only one heading for all subcommands.
fn grouped(root: Command) -> Command {
    let (header, literal) = (root.get_styles().get_header(), root.get_styles().get_literal());
    let width = root.get_subcommands().map(|command| command.get_name().len()).max().unwrap_or(0);
    let mut sections = String::new();
    for (heading, names) in GROUPS {
        sections += &format!("{header}{heading}:{header:#}\n");
        for command in names.iter().filter_map(|name| root.find_subcommand(name)) {
            let about = command.get_about().map(ToString::to_string).unwrap_or_default();
            sections += &format!("  {literal}{:width$}{literal:#}  {about}\n", command.get_name());
        }
        sections.push('\n');
    }
    let usage =
        format!("{literal}quipu{literal:#} [OPTIONS] <COMMAND>\n       {literal}quipu help{literal:#} [COMMAND]");
    let template = ["{about-with-newline}\n{usage-heading} {usage}\n\n", &sections, "{all-args}{after-help}"].concat();
    root.override_usage(usage).help_template(template).mut_subcommands(|command| command.hide(true))
}

/// Returns the command tree, with examples added to the nested commands.
fn documented() -> Command {
    Cli::command().mut_subcommands(|parent| {
        let (name, all) = (parent.get_name().to_owned(), examples(&parent));
        parent.mut_subcommands(|command| {
            let call = format!("quipu {name} {} ", command.get_name());
            let own = all.iter().filter(|example| example.replace('\n', " ").contains(&call));
            let own: String = own.map(String::as_str).collect();
            if command.get_after_long_help().is_none() && !own.is_empty() {
                command.after_long_help(format!("{EXAMPLES}{}", own.trim_end()))
            } else {
                command
            }
        })
    })
}

/// Returns the examples of a command, each with its continuation lines and a final newline.
fn examples(command: &Command) -> Vec<String> {
    let text = command.get_after_long_help().map(ToString::to_string).unwrap_or_default();
    let lines = text.split_once(EXAMPLES).map_or("", |(_, rest)| rest).lines();
    let mut examples: Vec<String> = Vec::new();
    for line in lines.take_while(|line| !line.is_empty()) {
        match examples.last_mut().filter(|example| example.ends_with("\\\n")) {
            Some(example) => example.extend([line, "\n"]),
            None => examples.push(format!("{line}\n")),
        }
    }
    examples
}

fn for_terminal(command: Command) -> Command {
    let first: String = examples(&command).into_iter().take(SHORT_EXAMPLES_MAX).collect();
    let first = if first.is_empty() { first } else { format!("{EXAMPLES}{first}\n") };
    let short = format!("{first}Use --help for details and for global options such as --cluster.");
    let long = command.get_after_long_help().map(ToString::to_string).unwrap_or_default();
    let command = command.after_help(reflow(&short)).after_long_help(reflow(&long));
    command.mut_subcommands(for_terminal).mut_args(|option| match option.get_long_help().map(ToString::to_string) {
        _ if option.is_global_set() => option.hide_short_help(true),
        Some(text) => option.long_help(reflow(&text)),
        None => option,
    })
}

/// Returns whether a line is an example or part of a table.
fn is_laid_out(line: &str) -> bool {
    line.contains("  ")
}

/// Joins the hard-wrapped lines of prose in `text`, and protects the lines of examples and tables from being wrapped.
fn reflow(text: &str) -> String {
    let mut flowed = String::new();
    let mut goes_on = false;
    for line in text.lines() {
        let is_prose = !line.is_empty() && !is_laid_out(line);
        if !flowed.is_empty() {
            flowed.push(if goes_on && is_prose { ' ' } else { '\n' });
        }
        flowed.push_str(&line.replace(' ', if is_prose { " " } else { UNBREAKABLE }));
        goes_on = is_prose && line.len() >= WRAPPED_CHARS_MIN;
    }
    flowed
}

/// Write a manual page for each command
#[derive(Debug, Args)]
#[command(after_long_help = "\
Examples:
  quipu man ~/.local/share/man/man1")]
pub(crate) struct ManArgs {
    /// The output directory, which is created if necessary
    #[arg(value_name = "DIR")]
    dir: PathBuf,
}

impl ManArgs {
    pub(crate) fn run(self) -> Result<(), Failure> {
        let mut root = documented().disable_help_subcommand(true);
        root.build();
        std::fs::create_dir_all(&self.dir)
            .and_then(|()| write_pages(&root, &self.dir))
            .map_err(|error| Failure::write(&error, &self.dir.display()))
    }
}

fn write_pages(command: &Command, dir: &Path) -> io::Result<()> {
    let man = Man::new(command.clone()).source(concat!("Quipu ", env!("CARGO_PKG_VERSION")));
    let mut page = Vec::new();
    man.render_title(&mut page)?;
    man.render_name_section(&mut page)?;
    man.render_synopsis_section(&mut page)?;
    man.render_description_section(&mut page)?;
    // Write the EXAMPLES section here, because `clap_mangen` would reflow the examples into one paragraph.
    let mut roff = Roff::new();
    roff.control("SH", ["EXAMPLES"]);
    let text = command.get_after_long_help().map(ToString::to_string).unwrap_or_default();
    for line in text.trim_start_matches(EXAMPLES).lines() {
        if is_laid_out(line) {
            roff.control("nf", []).text([roman(line)]).control("fi", []);
        } else {
            roff.text([roman(line)]);
        }
    }
    roff.to_writer(&mut page)?;
    if command.has_subcommands() {
        man.render_subcommands_section(&mut page)?;
    }
    man.render_options_section(&mut page)?;
    std::fs::write(dir.join(man.get_filename()), page)?;
    command.get_subcommands().try_for_each(|inner| write_pages(inner, dir))
}

#[cfg(test)]
mod tests {
    use super::{Cli, CommandFactory, GROUPS};

    #[test]
    fn each_command_is_in_exactly_one_help_section() {
        let root = Cli::command();
        let mut commands: Vec<&str> = root.get_subcommands().map(|command| command.get_name()).collect();
        let mut grouped: Vec<&str> = GROUPS.iter().flat_map(|(_, names)| names.iter().copied()).collect();
        grouped.retain(|name| cfg!(feature = "top") || *name != "top");
        commands.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, commands);
    }
}
