//! A fast parser that knows only the commands that start jobs. Building clap's definitions of all commands would take
//! milliseconds.

use super::eval::EvalArgs;
use super::map::MapArgs;
use super::sample::SampleArgs;
use super::submit::SubmitCommand;
use super::sweep::SweepArgs;
use super::{Globals, argv};
use clap::{Args, Command, FromArgMatches, Subcommand};

pub enum CommonCommand {
    Eval(Box<EvalArgs>),
    Map(Box<MapArgs>),
    Sweep(Box<SweepArgs>),
    Sample(Box<SampleArgs>),
    Submit(Box<SubmitCommand>),
}

/// Parses the arguments of this process as a [`CommonCommand`]. Returns `None` for any other command, for a request
/// for help, and for invalid arguments.
pub fn parse() -> Option<(Globals, CommonCommand)> {
    let command = match std::env::args_os().nth(1)?.to_str()? {
        "eval" => EvalArgs::augment_args(Command::new("eval")),
        "map" => MapArgs::augment_args(Command::new("map")),
        "sweep" => SweepArgs::augment_args(Command::new("sweep")),
        "sample" => SampleArgs::augment_args(Command::new("sample")),
        "submit" => SubmitCommand::augment_subcommands(Command::new("submit")),
        _ => return None,
    };
    let root = Globals::augment_args(Command::new("quipu")).subcommand(command);
    let arguments = argv::mark_formulas(std::env::args_os(), &root);
    let mut matches = root.try_get_matches_from(arguments).ok()?;
    let (name, mut own) = matches.remove_subcommand()?;
    let command = match &*name {
        "eval" => CommonCommand::Eval(Box::from_arg_matches_mut(&mut own).ok()?),
        "sweep" => CommonCommand::Sweep(Box::from_arg_matches_mut(&mut own).ok()?),
        "sample" => CommonCommand::Sample(Box::from_arg_matches_mut(&mut own).ok()?),
        "submit" => CommonCommand::Submit(Box::from_arg_matches_mut(&mut own).ok()?),
        _ => CommonCommand::Map(Box::from_arg_matches_mut(&mut own).ok()?),
    };
    Some((Globals::from_arg_matches_mut(&mut matches).ok()?, command))
}
