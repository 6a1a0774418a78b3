//! Writes the outcomes of `eval`: one for each formula, in input order.

use super::{LineEncoder, TextTable};
use quipu_calc::render::{EVAL_CSV_HEADER, EvalFailure, EvalOutcome, EvalResult, csv_of, plain_of};
use std::collections::VecDeque;
use std::io::{self, Write};

/// The number of failed formulas that are reported in full. The rest are only counted.
const FAILURES_REPORTED_MAX: u64 = 10;

/// One line of the input of `eval`.
#[derive(Clone, Debug, PartialEq)]
pub enum EvalItem {
    /// A formula, which the job evaluates.
    Formula(String),
    /// A line that cannot be read as a formula. It fails without affecting the other lines.
    Unreadable(EvalFailure),
}

/// How outcomes are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OutcomeFormat {
    /// One value per line.
    Plain,
    /// An array of objects.
    Json,
    /// One object per line.
    Ndjson,
    /// The columns `index`, `type`, `value`, `code` and `message`.
    Csv,
    /// A text table that includes the formulas.
    Table,
}

/// A formula whose evaluation failed, with its error.
#[derive(Clone, Debug)]
pub struct FailedFormula {
    /// The formula's index among all formulas of the command, which may span several jobs.
    pub index: u64,
    /// The formula's text.
    pub formula: String,
    /// The error with which the formula failed.
    pub error: EvalFailure,
}

/// Writes the outcomes of a sequence of jobs as one document.
pub struct OutcomeEncoder {
    format: OutcomeFormat,
    alone: bool,
    /// The formulas of the current job that have no outcome yet.
    waiting: VecDeque<EvalItem>,
    written: u64,
    failed: u64,
    first: Option<FailedFormula>,
    table: Option<TextTable>,
    report: Box<dyn FnMut(&FailedFormula) + Send>,
}

impl OutcomeEncoder {
    /// Creates an encoder. `alone` is true if there is only one formula. With several formulas, the plain format cannot
    /// show errors, so `report` is called for the first few failed formulas.
    pub fn new(format: OutcomeFormat, alone: bool, report: Box<dyn FnMut(&FailedFormula) + Send>) -> Self {
        let table = (format == OutcomeFormat::Table).then(|| TextTable::new(["index", "formula", "type", "value"]));
        Self { format, alone, waiting: VecDeque::new(), written: 0, failed: 0, first: None, table, report }
    }

    /// Queues the input lines of the next job, so that the job's outcomes can be matched to them in order.
    pub fn expect(&mut self, items: Vec<EvalItem>) {
        self.waiting.extend(items);
    }

    /// Ends the document after the last job.
    pub fn end(&mut self, out: &mut dyn Write) -> io::Result<()> {
        match (self.format, self.written) {
            (OutcomeFormat::Json, 0) => out.write_all(b"[]\n"),
            (OutcomeFormat::Json, _) => out.write_all(b"\n]\n"),
            (OutcomeFormat::Csv, 0) => out.write_all(EVAL_CSV_HEADER.as_bytes()),
            (OutcomeFormat::Table, _) => self.table.take().map_or(Ok(()), |table| table.finish(out)),
            _ => Ok(()),
        }
    }

    /// Returns the number of outcomes written, and how many of them are failures.
    pub fn counts(&self) -> (u64, u64) {
        (self.written, self.failed)
    }

    /// Returns the first formula that failed.
    pub fn first_failure(&self) -> Option<&FailedFormula> {
        self.first.as_ref()
    }

    /// Writes a failed outcome for each unreadable line at the front of the queue. These lines are never sent to the
    /// job, so it returns no outcome for them.
    fn unreadable(&mut self, out: &mut dyn Write) -> io::Result<()> {
        while let Some(EvalItem::Unreadable(_)) = self.waiting.front() {
            if let Some(EvalItem::Unreadable(error)) = self.waiting.pop_front() {
                let outcome = EvalOutcome { index: self.written, result: EvalResult::Failed { error } };
                self.write(&outcome, &serde_json::to_vec(&outcome)?, String::new(), out)?;
            }
        }
        Ok(())
    }

    /// Writes one outcome. `line` is the outcome as one line of JSON.
    fn write(&mut self, outcome: &EvalOutcome, line: &[u8], formula: String, out: &mut dyn Write) -> io::Result<()> {
        let index = self.written;
        self.written += 1;
        let error = match &outcome.result {
            EvalResult::Value { .. } => None,
            EvalResult::Failed { error } => Some(error),
        };
        match self.format {
            // With several formulas, write an empty line for a failed formula, so that the n-th line belongs to the
            // n-th formula.
            OutcomeFormat::Plain if error.is_none() || !self.alone => writeln!(out, "{}", plain_of(outcome))?,
            OutcomeFormat::Plain => {}
            OutcomeFormat::Ndjson => {
                out.write_all(line)?;
                out.write_all(b"\n")?;
            }
            OutcomeFormat::Json => {
                out.write_all(if index == 0 { b"[\n" } else { b",\n" })?;
                out.write_all(line)?;
            }
            OutcomeFormat::Csv => {
                if index == 0 {
                    out.write_all(EVAL_CSV_HEADER.as_bytes())?;
                }
                out.write_all(csv_of(outcome).as_bytes())?;
            }
            OutcomeFormat::Table => {
                let (ty, value) = match &outcome.result {
                    EvalResult::Value { ty, .. } => (ty.name(), plain_of(outcome)),
                    EvalResult::Failed { error } => ("error", error.message.clone()),
                };
                if let Some(table) = &mut self.table {
                    table.row(vec![index.to_string(), formula.clone(), ty.to_owned(), value], out)?;
                }
            }
        }
        let Some(error) = error else { return Ok(()) };
        self.failed += 1;
        let failure = FailedFormula { index, formula, error: error.clone() };
        if self.format == OutcomeFormat::Plain && !self.alone && self.failed <= FAILURES_REPORTED_MAX {
            // Flush first, so that the earlier output appears above the error message.
            out.flush()?;
            (self.report)(&failure);
        }
        self.first.get_or_insert(failure);
        Ok(())
    }
}

impl LineEncoder for OutcomeEncoder {
    fn line(&mut self, line: &[u8], out: &mut dyn Write) -> io::Result<()> {
        self.unreadable(out)?;
        let mut outcome: EvalOutcome = serde_json::from_slice(line)?;
        let Some(EvalItem::Formula(formula)) = self.waiting.pop_front() else {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "more outcomes than formulas"));
        };
        if outcome.index == self.written {
            return self.write(&outcome, line, formula, out);
        }
        // Each job numbers its outcomes from 0, so renumber them to count across all jobs of the command.
        outcome.index = self.written;
        self.write(&outcome, &serde_json::to_vec(&outcome)?, formula, out)
    }

    fn finish(&mut self, out: &mut dyn Write) -> io::Result<()> {
        self.unreadable(out)?;
        match self.waiting.len() {
            0 => Ok(()),
            n => Err(io::Error::new(io::ErrorKind::UnexpectedEof, format!("{n} formulas have no outcome"))),
        }
    }
}
