//! Converts the results that the service sends into the output format, chunk by chunk.

pub use quipu_dataset::encode::{ByLine, Encoder};
pub(crate) use quipu_dataset::encode::{LineEncoder, Verbatim};

use crate::failure::Failure;
use crate::output::Format;
use crate::output::chart::ChartEncoder;
use quipu_calc::table::columnar::Codec;
use quipu_dataset::encode::{self, ReductionFormat};
use quipu_spec::job::ResultFormat;

/// Returns the encoder that converts rows from [`Format::rows`], as the service renders them, to `format`. For TSV and
/// xlsx, `OutputOptions` supplies the encoder that does the conversion.
pub(crate) fn for_rows(format: Format) -> Box<dyn Encoder> {
    match format {
        Format::Plain | Format::Csv | Format::Tsv | Format::Xlsx | Format::Ndjson => Box::new(Verbatim),
        Format::Json => encode::json_array(),
        Format::Table => encode::text_table(),
        Format::Chart | Format::Svg => Box::new(ChartEncoder::new(format, ResultFormat::Ndjson)),
        Format::Parquet => encode::parquet(None),
        Format::Arrow => encode::arrow(),
    }
}

/// Returns the encoder for the JSON document of a job with reductions.
pub(crate) fn for_reductions(format: Format) -> Box<dyn Encoder> {
    encode::reductions(match format {
        Format::Chart | Format::Svg => return Box::new(ChartEncoder::new(format, ResultFormat::Json)),
        Format::Json | Format::Ndjson => ReductionFormat::Json,
        Format::Plain => ReductionFormat::Plain,
        Format::Csv | Format::Tsv | Format::Xlsx => ReductionFormat::Csv,
        // Callers have already rejected the columnar formats.
        Format::Table | Format::Parquet | Format::Arrow => ReductionFormat::Table,
    })
}

/// Returns an encoder that writes `format` compressed with `codec`. `plain` is the encoder without compression, which
/// is wrapped for text and replaced for Parquet and Arrow. Text and Parquet are compressed on up to `slots` cores.
pub(crate) fn compressed(
    plain: Box<dyn Encoder>,
    format: Format,
    codec: Option<Codec>,
    slots: u32,
) -> Result<Box<dyn Encoder>, Failure> {
    let refuse = |what: &str| Failure::usage(format!("--compression of {what}"));
    Ok(match (format, codec) {
        (Format::Parquet, Some(_)) => encode::parquet_on(slots, codec),
        (_, None | Some(Codec::None)) => plain,
        (Format::Xlsx, Some(_)) => return Err(refuse("xlsx is none, because the format is a ZIP archive")),
        (Format::Arrow, Some(codec)) => {
            encode::compressed_arrow(codec).ok_or_else(|| refuse("Arrow is none, lz4 or zstd"))?
        }
        (_, Some(codec)) => {
            encode::compressed_text_on(slots, plain, codec).ok_or_else(|| refuse("text is none, gzip or zstd"))?
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encoded(format: Format, text: &str, chunk_bytes: usize) -> String {
        let mut encoder = for_rows(format);
        let mut out = Vec::new();
        for bytes in text.as_bytes().chunks(chunk_bytes) {
            encoder.push(bytes, &mut out).unwrap();
        }
        encoder.finish(&mut out).unwrap();
        String::from_utf8(out).unwrap()
    }

    const ROWS: &str = "{\"x\":1,\"s\":\"a\"}\n{\"x\":20,\"s\":\"b\\nc\"}\n";

    #[test]
    fn json_array_is_independent_of_chunking() {
        for chunk_bytes in [1, 2, 7, 1000] {
            let json = encoded(Format::Json, ROWS, chunk_bytes);
            assert_eq!(json, "[\n{\"x\":1,\"s\":\"a\"},\n{\"x\":20,\"s\":\"b\\nc\"}\n]\n");
            assert_eq!(serde_json::from_str::<serde_json::Value>(&json).unwrap()[1]["x"], 20);
        }
    }

    #[test]
    fn result_without_rows_is_an_empty_json_array() {
        assert_eq!(encoded(Format::Json, "", 1), "[]\n");
        assert_eq!(encoded(Format::Table, "", 1), "");
    }

    #[test]
    fn table_columns_come_from_first_row() {
        assert_eq!(encoded(Format::Table, ROWS, 3), " x  s\n 1  a\n20  b\\nc\n");
    }

    #[test]
    fn csv_ndjson_and_plain_rows_are_written_unchanged() {
        for format in [Format::Csv, Format::Ndjson, Format::Plain] {
            assert_eq!(encoded(format, ROWS, 5), ROWS);
        }
    }
}
