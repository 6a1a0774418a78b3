//! Draws a job's result as a chart, once the whole result has arrived.

use crate::output::Format;
use crate::output::encoder::Encoder;
use quipu_chart::{CHART_BYTES_MAX, ChartError, ChartKeys, charts_of, svg_document};
use quipu_spec::job::{JobSpec, ResultFormat};
use std::io::{self, Write};

pub(crate) struct ChartEncoder {
    format: Format,
    rendered: ResultFormat,
    keys: ChartKeys,
    result: Vec<u8>,
}

impl ChartEncoder {
    /// Creates an encoder for a result in the format `rendered`. Rows are plotted against their first column.
    pub(crate) fn new(format: Format, rendered: ResultFormat) -> Self {
        Self { format, rendered, keys: ChartKeys::default(), result: Vec::new() }
    }

    /// Creates an encoder for the NDJSON rows or the JSON document of `spec`.
    pub(crate) fn for_job(format: Format, spec: &JobSpec, has_rows: bool) -> Box<dyn Encoder> {
        let rendered = if has_rows { ResultFormat::Ndjson } else { ResultFormat::Json };
        Box::new(Self { keys: ChartKeys::from_spec(spec), ..Self::new(format, rendered) })
    }
}

impl Encoder for ChartEncoder {
    fn push(&mut self, bytes: &[u8], _out: &mut dyn Write) -> io::Result<()> {
        if self.result.len() + bytes.len() > CHART_BYTES_MAX {
            return Err(io::Error::other(ChartError::TooMany(CHART_BYTES_MAX >> 20, "MiB of rows")));
        }
        self.result.extend_from_slice(bytes);
        Ok(())
    }

    fn finish(&mut self, out: &mut dyn Write) -> io::Result<()> {
        let charts = charts_of(&self.result, self.rendered, &self.keys).map_err(io::Error::other)?;
        let drawn = match self.format {
            Format::Svg => svg_document(&charts),
            _ => charts.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n"),
        };
        out.write_all(drawn.as_bytes())
    }
}
