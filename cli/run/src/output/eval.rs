//! Writes the outcomes of `eval`, and turns failed formulas into messages and an exit code.

pub use quipu_dataset::encode::EvalItem as Item;

use crate::failure::{self, Exit, Failure};
use crate::output::Format;
use crate::output::encoder::LineEncoder;
use quipu_api::service::FormulaPosition;
use quipu_calc::render::EvalFailure;
use quipu_dataset::encode::{FailedFormula, OutcomeEncoder, OutcomeFormat};
use std::io::{self, Write};

/// Writes the outcomes of all jobs of one `eval` command.
pub struct EvalWriter {
    outcomes: OutcomeEncoder,
    /// Whether the command has only one formula.
    alone: bool,
}

impl EvalWriter {
    /// Creates a writer that prints the errors of individual formulas to `errors`.
    pub fn new(format: Format, alone: bool, mut errors: Box<dyn Write + Send>, colour: bool) -> Self {
        let format = match format {
            Format::Json => OutcomeFormat::Json,
            Format::Ndjson => OutcomeFormat::Ndjson,
            // The destination converts CSV to TSV or xlsx.
            Format::Csv | Format::Tsv | Format::Xlsx => OutcomeFormat::Csv,
            Format::Table => OutcomeFormat::Table,
            // Only `Plain` reaches this arm: the other formats are rejected before the first formula is evaluated.
            Format::Plain | Format::Parquet | Format::Arrow | Format::Chart | Format::Svg => OutcomeFormat::Plain,
        };
        let report = move |FailedFormula { index, formula, error }: &FailedFormula| {
            let message = format!("formula {index}: {}", error.message);
            let failure = Failure { position: position(formula, error), ..Failure::new(Exit::Evaluation, message) };
            failure::print(&failure, &mut errors, colour);
        };
        Self { outcomes: OutcomeEncoder::new(format, alone, Box::new(report)), alone }
    }

    /// Registers the formulas whose outcomes will be written next.
    pub fn expect(&mut self, items: Vec<Item>) {
        self.outcomes.expect(items);
    }

    /// Ends the output document, after the last job has finished.
    pub fn end(&mut self, out: &mut dyn Write) -> io::Result<()> {
        self.outcomes.end(out)
    }

    /// Returns the command's failure if any formula failed.
    pub fn verdict(self) -> Result<(), Failure> {
        let Some(FailedFormula { index, formula, error }) = self.outcomes.first_failure().cloned() else {
            return Ok(());
        };
        if self.alone {
            let exit = if error.is_refusal() { Exit::Data } else { Exit::Evaluation };
            let position = position(&formula, &error);
            return Err(Failure { code: Some(error.code), position, ..Failure::new(exit, error.message) });
        }
        let (written, failed) = self.outcomes.counts();
        let summary = format!(
            "{failed} of {written} formulas failed; first: formula {index}: {} ({})",
            error.message, error.code
        );
        Err(Failure::new(Exit::Evaluation, summary))
    }
}

impl LineEncoder for EvalWriter {
    fn line(&mut self, line: &[u8], out: &mut dyn Write) -> io::Result<()> {
        self.outcomes.line(line, out)
    }

    fn finish(&mut self, out: &mut dyn Write) -> io::Result<()> {
        self.outcomes.finish(out)
    }
}

fn position(formula: &str, error: &EvalFailure) -> Option<FormulaPosition> {
    Some(FormulaPosition { formula: formula.to_owned(), line: error.line?, column: error.column? })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::encoder::{ByLine, Encoder};
    use parking_lot::Mutex;
    use quipu_spec::error::Code;
    use std::sync::Arc;

    #[derive(Clone, Default)]
    struct Shared(Arc<Mutex<Vec<u8>>>);

    impl Write for Shared {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().extend_from_slice(bytes);
            Ok(bytes.len())
        }
        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    const GOOD: &str = r#"{"index":0,"type":"int","value":16}"#;
    const BAD: &str = r#"{"index":1,"error":{"code":"unexpected_end","message":"it ends","line":1,"column":4}}"#;
    const TEXT: &str = r#"{"index":2,"type":"string","value":"a,\"b\""}"#;

    fn formulas(texts: &[&str]) -> Vec<Item> {
        texts.iter().map(|t| Item::Formula((*t).to_string())).collect()
    }

    /// Returns the output, the error output and the verdict for jobs with these items and result lines.
    fn written(format: Format, alone: bool, jobs: Vec<(Vec<Item>, String)>) -> (String, String, Result<(), Failure>) {
        let errors = Shared::default();
        let mut out = Vec::new();
        let mut writer = ByLine::new(EvalWriter::new(format, alone, Box::new(errors.clone()), false));
        for (items, lines) in jobs {
            writer.inner_mut().expect(items);
            for chunk in lines.as_bytes().chunks(7) {
                writer.push(chunk, &mut out).unwrap();
            }
            writer.finish(&mut out).unwrap();
        }
        let mut writer = writer.into_inner();
        writer.end(&mut out).unwrap();
        let verdict = writer.verdict();
        let errors = String::from_utf8(errors.0.lock().clone()).unwrap();
        (String::from_utf8(out).unwrap(), errors, verdict)
    }

    fn three(format: Format) -> (String, String, Result<(), Failure>) {
        let items = formulas(&["10+6", "1 +", "\"a,\\\"b\\\"\""]);
        written(format, false, vec![(items, format!("{GOOD}\n{BAD}\n{TEXT}\n"))])
    }

    #[test]
    fn plain_format_prints_a_blank_line_for_a_failed_formula() {
        let (out, errors, verdict) = three(Format::Plain);
        assert_eq!(out, "16\n\na,\"b\"\n");
        assert_eq!(errors, "error: formula 1: it ends\n  1:4 | 1 +\n      |    ^\n");
        let failure = verdict.unwrap_err();
        assert_eq!(failure.exit, Exit::Evaluation);
        assert_eq!(failure.message, "1 of 3 formulas failed; first: formula 1: it ends (unexpected_end)");
    }

    #[test]
    fn ndjson_format_writes_result_lines_unchanged() {
        let (out, errors, verdict) = three(Format::Ndjson);
        assert_eq!(out, format!("{GOOD}\n{BAD}\n{TEXT}\n"));
        assert_eq!(errors, "");
        assert!(verdict.is_err());
    }

    #[test]
    fn json_csv_and_table_formats_list_both_values_and_errors() {
        assert_eq!(three(Format::Json).0, format!("[\n{GOOD},\n{BAD},\n{TEXT}\n]\n"));
        assert_eq!(
            three(Format::Csv).0,
            "index,type,value,code,message\n0,int,16,,\n1,,,unexpected_end,it ends\n2,string,\"a,\"\"b\"\"\",,\n"
        );
        let table = three(Format::Table).0;
        assert_eq!(table.lines().count(), 4, "{table}");
        assert!(table.contains("it ends"), "{table}");
    }

    #[test]
    fn formula_indexes_continue_from_one_job_to_the_next() {
        let unreadable = Item::Unreadable(EvalFailure {
            code: Code::InvalidUtf8.into(),
            message: "the line is not UTF-8".into(),
            line: None,
            column: None,
        });
        let mut first = formulas(&["10+6"]);
        first.push(unreadable.clone());
        let jobs = vec![
            (first, format!("{GOOD}\n")),
            (formulas(&["10+6"]), format!("{GOOD}\n")),
            (vec![unreadable], String::new()),
        ];
        let (out, _, verdict) = written(Format::Ndjson, false, jobs);
        let error = r#""error":{"code":"invalid_utf8","message":"the line is not UTF-8"}}"#;
        let expected = format!(
            "{GOOD}\n{{\"index\":1,{error}\n{{\"index\":2,\"type\":\"int\",\"value\":16}}\n{{\"index\":3,{error}\n"
        );
        assert_eq!(out, expected);
        assert!(verdict.unwrap_err().message.starts_with("2 of 4 formulas failed; first: formula 1:"));
    }

    #[test]
    fn exit_code_of_a_single_formula_depends_on_its_error() {
        let line = BAD.replace("\"index\":1", "\"index\":0");
        let (out, errors, verdict) = written(Format::Plain, true, vec![(formulas(&["1 +"]), line)]);
        assert_eq!((out.as_str(), errors.as_str()), ("", ""));
        let failure = verdict.unwrap_err();
        assert_eq!((failure.exit, failure.position.map(|p| p.column)), (Exit::Data, Some(4)));
        let line = r#"{"index":0,"error":{"code":"division_by_zero","message":"no"}}"#.to_owned();
        let (_, _, verdict) = written(Format::Plain, true, vec![(formulas(&["1/0"]), line)]);
        assert_eq!(verdict.unwrap_err().exit, Exit::Evaluation);
    }

    #[test]
    fn empty_list_of_formulas_gives_an_empty_document() {
        assert_eq!(written(Format::Json, false, Vec::new()).0, "[]\n");
        assert_eq!(written(Format::Plain, false, Vec::new()).0, "");
        assert_eq!(written(Format::Csv, false, Vec::new()).0, "index,type,value,code,message\n");
    }

    #[test]
    fn more_or_fewer_results_than_formulas_is_an_error() {
        let mut writer = EvalWriter::new(Format::Plain, false, Box::new(io::sink()), false);
        writer.expect(formulas(&["1"]));
        assert!(LineEncoder::finish(&mut writer, &mut io::sink()).is_err());
        writer.line(GOOD.as_bytes(), &mut io::sink()).unwrap();
        assert!(writer.line(GOOD.as_bytes(), &mut io::sink()).is_err());
    }
}
