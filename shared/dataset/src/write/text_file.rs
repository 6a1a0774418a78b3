//! Joins text results into one file without parsing their fields. The file is bit-identical to the one that
//! [`Splitter::split`](super::split::Splitter::split) writes.

use memchr::{memchr, memchr_iter, memchr3};
use quipu_calc::render::end_csv_record;
use quipu_calc::render::record::write_field;

/// The content of a file of CSV or JSON lines.
pub(super) struct TextFile {
    pub(super) bytes: Vec<u8>,
    pub(super) rows: u64,
}

impl TextFile {
    /// Joins JSON lines. Returns `None` unless they end with a line feed.
    pub(super) fn from_lines(chunks: &[&[u8]]) -> Option<Self> {
        let bytes = chunks.concat();
        let rows = memchr_iter(b'\n', &bytes).count() as u64;
        bytes.ends_with(b"\n").then_some(Self { bytes, rows })
    }

    /// Joins chunks of whole CSV records, of which the first is the header. Returns `None` for text that a CSV reader
    /// would repair or refuse.
    pub(super) fn from_csv(chunks: &[&[u8]], delimiter: u8) -> Option<Self> {
        let mut bytes = Vec::with_capacity(chunks.iter().map(|chunk| chunk.len()).sum());
        let (mut header_fields, mut rows) = (None, 0);
        for mut rest in chunks.iter().copied() {
            while !rest.is_empty() {
                let fields = copy_record(&mut rest, delimiter, &mut bytes)?;
                match header_fields {
                    Some(expected) if fields == expected => rows += 1,
                    None if !str::from_utf8(&bytes).ok()?.starts_with('\u{feff}') => header_fields = Some(fields),
                    _ => return None,
                }
            }
        }
        Some(Self { bytes, rows })
    }
}

/// Moves the first record of `text` to `out`, without needless quotes. Returns the number of its fields.
fn copy_record(text: &mut &[u8], delimiter: u8, out: &mut Vec<u8>) -> Option<usize> {
    if text.starts_with(b"\n") {
        return None;
    }
    let (start, mut fields) = (out.len(), 1);
    loop {
        let (plain, rest) = text.split_at(memchr3(b'\n', b'"', b'\r', text)?);
        fields += memchr_iter(delimiter, plain).count();
        out.extend_from_slice(plain);
        match rest {
            [b'\n', after @ ..] => {
                end_csv_record(out, start, delimiter);
                *text = after;
                return Some(fields);
            }
            [b'"', ..] if plain.last().is_none_or(|byte| *byte == delimiter) => {
                *text = copy_quoted(rest, delimiter, out)?;
            }
            _ => return None,
        }
    }
}

/// Copies the quoted field at the start of `text` to `out`, and returns the text after it.
fn copy_quoted<'t>(text: &'t [u8], delimiter: u8, out: &mut Vec<u8>) -> Option<&'t [u8]> {
    // A doubled quote ends one quoted section and begins the next.
    let (mut end, mut sections) = (0, 0);
    while *text.get(end)? == b'"' {
        end += memchr(b'"', &text[end + 1..])? + 2;
        sections += 1;
    }
    if sections == 1 {
        write_field(out, 0, &text[1..end - 1], delimiter);
    } else {
        out.extend_from_slice(&text[..end]);
    }
    [delimiter, b'\n'].contains(&text[end]).then_some(&text[end..])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::write::split::{FileSink, Splitter};
    use bytes::Buf;
    use quipu_calc::table::columnar::Codec;
    use quipu_spec::job::RowFormat;
    use std::io;

    fn files_of(split: impl FnOnce(FileSink<'_>) -> io::Result<()>) -> Option<Vec<(Vec<u8>, u64)>> {
        let mut files = Vec::new();
        let outcome = split(&mut |_, bytes, rows| {
            files.push((bytes.to_vec(), rows));
            Ok(())
        });
        outcome.is_ok().then_some(files)
    }

    fn assert_same_files(format: RowFormat, header: &[u8], rows: &[u8]) {
        let splitter =
            Splitter { format, delimiter: b',', partition_by: Vec::new(), file_rows: 2, codec: Codec::Snappy };
        let parsed = files_of(|sink| splitter.split(header.chain(rows).reader(), sink));
        let joined = files_of(|sink| splitter.split_buffer(header.chain(rows), sink));
        assert_eq!(joined, parsed, "{}{}", header.escape_ascii(), rows.escape_ascii());
    }

    /// Returns all texts of up to `length_max` bytes of `alphabet`.
    fn texts(alphabet: &[u8], length_max: u32) -> impl Iterator<Item = Vec<u8>> {
        let base = alphabet.len();
        let text = move |length, number: usize| (0..length).map(|at| alphabet[number / base.pow(at) % base]).collect();
        (0..=length_max).flat_map(move |length| (0..base.pow(length)).map(move |number| text(length, number)))
    }

    #[test]
    fn splitting_a_csv_buffer_matches_splitting_a_stream() {
        for rows in texts(b"a ,\"\r\n", 6) {
            for header in [&b""[..], b"x\n", b"x,y\n", b"\xef\xbb\xbfx\n", b"\xff\n"] {
                // For other texts, both methods run the same code.
                if TextFile::from_csv(&[header, &rows], b',').is_some() {
                    assert_same_files(RowFormat::Csv, header, &rows);
                }
            }
        }
    }

    #[test]
    fn splitting_an_ndjson_buffer_matches_splitting_a_stream() {
        texts(b"1\r\n", 4).for_each(|rows| assert_same_files(RowFormat::Ndjson, b"", &rows));
    }

    #[test]
    fn csv_fast_path_handles_quoted_fields() {
        let file = TextFile::from_csv(&[b"x;y\n", b"\"a;\r\n\";\"b\"\"\"\n\"c,\";1\n"], b';').unwrap();
        assert_eq!(file.bytes, b"x;y\n\"a;\r\n\";\"b\"\"\"\nc,;1\n");
        assert_eq!(file.rows, 2);
    }
}
