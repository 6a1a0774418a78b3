//! CSV and TSV output.

use super::{Encoder, Warn, excerpt};
use quipu_calc::render::delimited::{CsvRewriter, FormulaCells};
use std::io::{self, Write};

/// Returns an encoder that rewrites CSV from the delimiter `from` to the delimiter `to`. With [`FormulaCells::Find`],
/// it warns once if a spreadsheet would run a cell as a formula.
pub fn delimited(from: u8, to: u8, formulas: FormulaCells, warn: Warn) -> Box<dyn Encoder> {
    Box::new(Delimited { rewriter: CsvRewriter::new(from, to, formulas), warn })
}

struct Delimited {
    rewriter: CsvRewriter,
    warn: Warn,
}

impl Encoder for Delimited {
    fn push(&mut self, bytes: &[u8], out: &mut dyn Write) -> io::Result<()> {
        self.rewriter.push(bytes, out)
    }

    fn finish(&mut self, out: &mut dyn Write) -> io::Result<()> {
        self.rewriter.finish(out)?;
        if let Some(cell) = self.rewriter.first_formula() {
            (self.warn)(&format!(
                "a spreadsheet would run the cell {:?} as a formula; give --escape-formulas, or write xlsx",
                excerpt(cell)
            ));
        }
        Ok(())
    }
}
