//! Failures of a command: their exit codes and messages.

pub use quipu_dataset::encode::sanitise;

use crate::output::safe_json::is_harmful;
use quipu_api::service::{CodeText, ErrorKind, FormulaPosition, ServiceError};
use quipu_dataset::DatasetError;
use quipu_plan::PlanError;
use std::fmt;
use std::io::{self, Write};
use unicode_width::UnicodeWidthChar;

/// Exit codes, as listed in the docs and `--help`. Codes above 63 follow sysexits.h where it has a matching code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Exit {
    /// A row or a formula failed.
    Evaluation = 1,
    /// The command line is wrong.
    Usage = 2,
    /// The command's only formula has a syntax error or is rejected, or the input data does not have the declared
    /// format.
    Data = 65,
    /// An input is missing or unreadable.
    NoInput = 66,
    Unavailable = 69,
    /// A bug, or a system error such as a full disk.
    Internal = 70,
    /// A limit was reached; try again later.
    TryAgain = 75,
    NotAllowed = 77,
    Config = 78,
    /// The job's deadline passed.
    Deadline = 124,
    Interrupted = 130,
    /// The reader of standard output closed the pipe. A shell reports this code for a process killed by SIGPIPE.
    BrokenPipe = 141,
}

impl From<ErrorKind> for Exit {
    fn from(kind: ErrorKind) -> Self {
        match kind {
            ErrorKind::Usage => Self::Usage,
            ErrorKind::Invalid | ErrorKind::Conflict | ErrorKind::TooLarge => Self::Data,
            ErrorKind::NotFound => Self::NoInput,
            ErrorKind::Evaluation => Self::Evaluation,
            ErrorKind::Cancelled => Self::Interrupted,
            ErrorKind::Deadline => Self::Deadline,
            ErrorKind::Busy => Self::TryAgain,
            ErrorKind::Unauthenticated | ErrorKind::Forbidden => Self::NotAllowed,
            ErrorKind::Unreachable => Self::Unavailable,
            ErrorKind::Internal => Self::Internal,
        }
    }
}

#[derive(Debug)]
pub struct Failure {
    pub exit: Exit,
    /// The message for the user. Empty if nothing remains to be printed (failed rows, a broken pipe).
    pub message: String,
    /// The error code, which is the same in every front end. It may be `None` for an error that only a client can
    /// raise.
    pub code: Option<CodeText>,
    /// Whether `code` comes from a client's own check of arguments or tables, and not from the compiler or the cluster.
    pub is_from_client: bool,
    pub position: Option<FormulaPosition>,
    pub hint: Option<String>,
}

impl Failure {
    pub fn new(exit: Exit, message: impl Into<String>) -> Self {
        Self { exit, message: message.into(), code: None, is_from_client: false, position: None, hint: None }
    }

    /// Returns a failure that prints no message.
    pub fn silent(exit: Exit) -> Self {
        Self::new(exit, String::new())
    }

    pub fn usage(message: impl Into<String>) -> Self {
        Self::new(Exit::Usage, message)
    }

    pub fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }

    /// Marks a failure that occurred after the command's output was committed.
    pub(crate) fn after_commit(self) -> Self {
        self.hint("the output is committed, so do not repeat the command")
    }

    /// Sets the error code of a failure that the client detected itself. `code` is the code that a master returns for
    /// the same error.
    pub fn with_code(self, code: impl Into<CodeText>) -> Self {
        Self { code: Some(code.into()), is_from_client: true, ..self }
    }

    /// Returns the failure for an error in writing the output. A broken pipe gets no message.
    pub fn write(error: &io::Error, to: &dyn fmt::Display) -> Self {
        match error.kind() {
            io::ErrorKind::BrokenPipe => Self::silent(Exit::BrokenPipe),
            io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem => {
                Self::new(Exit::NotAllowed, format!("write {to}: {error}"))
            }
            io::ErrorKind::NotFound => Self::usage(format!("write {to}: its directory does not exist")),
            io::ErrorKind::IsADirectory | io::ErrorKind::NotADirectory => Self::usage(format!("write {to}: {error}")),
            io::ErrorKind::InvalidFilename => Self::new(Exit::Internal, format!("write {to}: {error}")).hint(
                "most file systems limit a name to 255 bytes, including a partition's percent-encoded NAME=VALUE",
            ),
            _ => Self::new(Exit::Internal, format!("write {to}: {error}")),
        }
    }

    pub fn read(error: &io::Error, from: &dyn fmt::Display) -> Self {
        Self::new(Exit::NoInput, format!("read {from}: {error}"))
    }
}

impl From<ServiceError> for Failure {
    fn from(error: ServiceError) -> Self {
        let hint = match (error.kind, error.retry_after_s) {
            (_, Some(seconds)) => Some(format!("try again in {seconds} s")),
            (ErrorKind::Unreachable, None) => {
                Some("check --cluster and that a master runs there; without --cluster the command needs none".into())
            }
            // This error's message already says what to do, so it needs no hint.
            (ErrorKind::Unauthenticated, None) if error.code == "other_cluster_id" => None,
            (ErrorKind::Unauthenticated, None) => Some("give --token-file or --secret-file of that cluster".into()),
            _ => None,
        };
        Self {
            exit: error.kind.into(),
            message: error.message,
            code: Some(error.code),
            is_from_client: false,
            position: error.place,
            hint,
        }
    }
}

impl From<quipu_sdk::Error> for Failure {
    fn from(error: quipu_sdk::Error) -> Self {
        match error {
            quipu_sdk::Error::Service(error) => error.into(),
            quipu_sdk::Error::Argument { .. } => Self::usage(error.to_string()),
            _ => Self::new(Exit::Internal, error.to_string()),
        }
    }
}

impl From<PlanError> for Failure {
    fn from(error: PlanError) -> Self {
        match error {
            PlanError::Service(error) => error.into(),
            PlanError::Input { error, hint } => {
                Self { hint: hint.map(str::to_owned), is_from_client: true, position: None, ..Self::from(error) }
            }
        }
    }
}

impl From<DatasetError> for Failure {
    fn from(error: DatasetError) -> Self {
        let hint = error.hint().map(str::to_owned);
        match error {
            DatasetError::Write { path, error } => Self::write(&error, &path),
            DatasetError::Cleanup(cause) => Self { hint, ..Self::from(*cause) },
            error => PlanError::from(error).into(),
        }
    }
}

/// Maximum width of the formula excerpt that is shown around an error. The rest of the line is replaced by an ellipsis.
const EXCERPT_WIDTH_MAX: usize = 72;

/// Prints `error: ...`, the formula with a caret under the error, and the hint. An error in writing to `out` is
/// ignored, because there is nowhere to report it.
pub fn print(failure: &Failure, out: &mut dyn Write, colour: bool) {
    if failure.message.is_empty() {
        return;
    }
    let (red, cyan, plain) = if colour { ("\x1b[1;31m", "\x1b[36m", "\x1b[0m") } else { ("", "", "") };
    let mut text = format!("{red}error:{plain} {}\n", sanitise(&failure.message));
    if let Some(position) = &failure.position
        && let Some(excerpt) = Excerpt::around(position)
    {
        let at = format!("  {}:{} | ", position.line, position.column);
        let blank = format!("{:>1$}", "| ", at.len());
        text.push_str(&format!("{at}{}\n{blank}{}{red}^{plain}\n", excerpt.line, " ".repeat(excerpt.caret)));
    }
    if let Some(hint) = &failure.hint {
        text.push_str(&format!("{cyan}hint:{plain} {}\n", sanitise(hint)));
    }
    let _ = out.write_all(text.as_bytes()).and_then(|()| out.flush());
}

/// The line of a formula that contains an error, truncated for display, and the column at which the caret points.
#[derive(Debug, PartialEq, Eq)]
struct Excerpt {
    line: String,
    caret: usize,
}

impl Excerpt {
    /// Returns the excerpt around `position`, or `None` if the position is outside the formula.
    fn around(position: &FormulaPosition) -> Option<Self> {
        let line = position.formula.split('\n').nth(position.line.checked_sub(1)? as usize)?;
        let characters: Vec<char> =
            line.chars().map(|c| if c.is_control() || is_harmful(c) { ' ' } else { c }).collect();
        let at = position.column.checked_sub(1)? as usize;
        // The position may be one after the last character: an unfinished formula fails there.
        if at > characters.len() {
            return None;
        }
        let first = at.saturating_sub(EXCERPT_WIDTH_MAX / 2);
        let last = characters.len().min(first + EXCERPT_WIDTH_MAX);
        let (before, after) = (if first > 0 { "…" } else { "" }, if last < characters.len() { "…" } else { "" });
        let shown: String = characters[first..last].iter().collect();
        let lead: usize = characters[first..at].iter().map(|c| c.width().unwrap_or(0)).sum();
        Some(Self { line: format!("{before}{shown}{after}"), caret: lead + before.chars().count() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::borrow::Cow;

    fn position(formula: &str, line: u32, column: u32) -> FormulaPosition {
        FormulaPosition { formula: formula.into(), line, column }
    }

    fn printed(failure: &Failure) -> String {
        let mut out = Vec::new();
        print(failure, &mut out, false);
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn caret_points_at_error_position() {
        let failure = Failure {
            position: Some(position("1 + +", 1, 5)),
            hint: Some("say more".into()),
            ..Failure::new(Exit::Data, "no value")
        };
        assert_eq!(printed(&failure), "error: no value\n  1:5 | 1 + +\n      |     ^\nhint: say more\n");
    }

    #[test]
    fn caret_points_past_the_end_of_an_unfinished_formula() {
        assert_eq!(Excerpt::around(&position("1 +", 1, 4)), Some(Excerpt { line: "1 +".into(), caret: 3 }));
        assert_eq!(Excerpt::around(&position("1 +", 1, 5)), None);
        assert_eq!(Excerpt::around(&position("1 +", 2, 1)), None);
        assert_eq!(Excerpt::around(&position("1 +", 0, 0)), None);
    }

    #[test]
    fn wide_characters_shift_caret() {
        assert_eq!(Excerpt::around(&position("\"数\" +", 1, 6)).map(|e| e.caret), Some(6));
    }

    #[test]
    fn long_formula_is_truncated_around_error() {
        let formula = format!("{}?{}", "1+".repeat(3000), "+1".repeat(3000));
        let excerpt = Excerpt::around(&position(&formula, 1, 6001)).unwrap();
        assert!(excerpt.line.chars().count() <= EXCERPT_WIDTH_MAX + 2);
        assert_eq!(excerpt.line.chars().nth(excerpt.caret), Some('?'));
    }

    #[test]
    fn control_characters_are_escaped() {
        assert_eq!(sanitise("a\x1b[2Jb\n"), "a\\u{1b}[2Jb\n");
        assert_eq!(sanitise("a\u{202e}b\u{9b}\u{2069}"), "a\\u{202e}b\\u{9b}\\u{2069}");
        assert!(matches!(sanitise("plain"), Cow::Borrowed("plain")));
    }

    #[test]
    fn planner_error_keeps_its_code() {
        let error = DatasetError::Read { path: "a.csv".into(), error: io::ErrorKind::NotFound.into() };
        let failure = Failure::from(error);
        assert_eq!((failure.exit, failure.code.as_deref()), (Exit::NoInput, Some("unreadable_table")));
        assert!(failure.is_from_client);
    }

    #[test]
    fn broken_pipe_prints_nothing() {
        let failure = Failure::write(&io::Error::from(io::ErrorKind::BrokenPipe), &"standard output");
        assert_eq!((failure.exit, printed(&failure)), (Exit::BrokenPipe, String::new()));
    }
}
