//! Splits results in CSV and JSON lines into files. Most rows are copied from the input's buffer, and only their partition
//! values are located.

use super::split::{HeldRows, SegmentSink, Splitter, one_segment};
use csv_core::ReadRecordResult;
use memchr::{memchr, memchr_iter, memchr3};
use quipu_calc::render::record::csv_line;
use quipu_calc::render::{end_csv_record, text_of_json};
use quipu_calc::table::json_syntax::plain_members;
use quipu_calc::table::nested_value;
use quipu_rows::encode::valid_json;
use serde_json::value::RawValue;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead};
use std::ops::Range;

/// Parses the CSV records that have quotes or carriage returns, or that cross the end of the input's buffer.
struct RecordParser {
    parser: csv_core::Reader,
    /// The unquoted fields of the last record, and the offset at which each ends. Both have spare space.
    text: Vec<u8>,
    ends: Vec<usize>,
}

impl RecordParser {
    fn new(delimiter: u8) -> Self {
        Self { parser: csv_core::ReaderBuilder::new().delimiter(delimiter).build(), text: vec![0], ends: vec![0] }
    }

    /// Returns the fields of the next record, or none at the end of the input.
    fn next_record(&mut self, input: &mut impl BufRead) -> io::Result<Vec<&[u8]>> {
        let (mut len, mut count) = (0, 0);
        loop {
            let (result, read, written, ended) =
                self.parser.read_record(input.fill_buf()?, &mut self.text[len..], &mut self.ends[count..]);
            input.consume(read);
            (len, count) = (len + written, count + ended);
            match result {
                ReadRecordResult::InputEmpty => {}
                ReadRecordResult::OutputFull => self.text.resize(2 * self.text.len(), 0),
                ReadRecordResult::OutputEndsFull => self.ends.resize(2 * self.ends.len(), 0),
                ReadRecordResult::Record | ReadRecordResult::End => break,
            }
        }
        let mut start = 0;
        Ok(self.ends[..count].iter().map(|end| &self.text[std::mem::replace(&mut start, *end)..*end]).collect())
    }
}

/// Returns the first line of `buffer` if it is a whole record of `columns` fields that need no quotes.
fn plain_record(buffer: &[u8], delimiter: u8, columns: usize) -> Option<&[u8]> {
    let (line, rest) = buffer.split_at(memchr3(b'\n', b'"', b'\r', buffer)?);
    (rest[0] == b'\n' && !line.is_empty() && memchr_iter(delimiter, line).count() + 1 == columns).then_some(line)
}

/// Replaces `fields` with the first `count` fields of a [plain record](plain_record).
fn locate_fields(line: &[u8], delimiter: u8, count: usize, fields: &mut Vec<Range<usize>>) {
    let (ends, mut start) = (memchr_iter(delimiter, line).chain([line.len()]), 0);
    fields.clear();
    fields.extend(ends.take(count).map(|end| std::mem::replace(&mut start, end + 1)..end));
}

/// Appends a [plain record](plain_record) without the `omitted` fields, which ascend and are not all of its fields.
fn append_without<'f>(line: &[u8], omitted: impl Iterator<Item = &'f Range<usize>>, out: &mut Vec<u8>) {
    let mut start = 0;
    for field in omitted {
        out.extend_from_slice(&line[start..field.start]);
        start = field.end + 1;
    }
    match line.get(start..) {
        Some(rest) => out.extend_from_slice(rest),
        None => drop(out.pop()),
    }
}

impl Splitter {
    pub(super) fn split_csv(&self, mut results: impl BufRead, sink: SegmentSink<'_>) -> io::Result<()> {
        let mut parser = RecordParser::new(self.delimiter);
        let names = parser.next_record(&mut results)?.into_iter().map(|name| String::from_utf8(name.to_vec()));
        let names = names.collect::<Result<Vec<_>, _>>().map_err(|_| io::Error::other("the header is not UTF-8"))?;
        let (keys, others) = self.column_indices(&Vec::from_iter(names.iter().map(String::as_str)))?;
        let line_of = |record: &[&[u8]], indices: &[usize]| {
            // A file with one column does not show its delimiter, so a cell is quoted if it has one that readers may guess.
            let guessed = match indices {
                [only] if !keys.is_empty() => record[*only].iter().copied().find(|byte| b",;\t|".contains(byte)),
                _ => None,
            };
            csv_line(indices.iter().map(|index| record[*index]), guessed.unwrap_or(self.delimiter))
        };
        let name_bytes = Vec::from_iter(names.iter().map(String::as_bytes));
        let header = line_of(&name_bytes, &others);
        let add = |held: &mut HeldRows<u8>, values: &[u8], fields: &[Range<usize>], line: &[u8]| {
            let values = keys.iter().map(|key| &values[fields[*key].clone()]);
            if let Some((key, _)) = keys.iter().zip(values.clone()).find(|(_, value)| str::from_utf8(value).is_err()) {
                return Err(io::Error::other(format!(
                    "--partition-by: a value of column {:?} is not UTF-8; give the table's --encoding",
                    names[*key]
                )));
            }
            let file = held.add(self, values, (1, line.len()));
            if file.is_empty() {
                file.extend_from_slice(&header);
            }
            file.extend_from_slice(line);
            Ok(true)
        };
        let (omitted, copies_lines) = (BTreeSet::from_iter(keys.iter().copied()), keys.is_empty() || others.len() > 1);
        let (located, mut fields, mut line) = (omitted.last().map_or(0, |last| last + 1), Vec::new(), Vec::new());
        let next = |held: &mut HeldRows<u8>| {
            if copies_lines && let Some(record) = plain_record(results.fill_buf()?, self.delimiter, names.len()) {
                locate_fields(record, self.delimiter, located, &mut fields);
                line.clear();
                append_without(record, omitted.iter().map(|key| &fields[*key]), &mut line);
                end_csv_record(&mut line, 0, self.delimiter);
                let (added, len) = (add(held, record, &fields, &line), record.len());
                results.consume(len + 1);
                return added;
            }
            let record = parser.next_record(&mut results)?;
            if record.is_empty() {
                return Ok(false);
            }
            if record.len() != names.len() {
                let message = format!("a row has {} fields, but the header has {}", record.len(), names.len());
                return Err(io::Error::other(message));
            }
            let (line, mut start) = (line_of(&record, &others), 0);
            fields.clear();
            fields.extend(parser.ends[..located].iter().map(|end| std::mem::replace(&mut start, *end)..*end));
            add(held, &parser.text, &fields, &line)
        };
        let empty = line_of(&name_bytes, &Vec::from_iter(0..names.len()));
        self.write_files(next, |file| Ok(one_segment(file)), 1, &empty, sink)
    }

    pub(super) fn split_json(&self, mut results: impl BufRead, sink: SegmentSink<'_>) -> io::Result<()> {
        let (mut seen, mut has_rows) = (vec![false; self.partition_by.len()], false);
        // The line is copied unchanged, so it keeps its partition fields.
        let mut add = |held: &mut HeldRows<u8>, line: &[u8]| {
            let json = if seen.is_empty() { line.into() } else { valid_json(line)? };
            let values = if seen.is_empty() { Vec::new() } else { self.partition_values(&json, !has_rows)? };
            seen.iter_mut().zip(&values).for_each(|(seen, value)| *seen |= value.is_some());
            let texts = values.iter().map(|value| value.as_deref().unwrap_or_default());
            let file = held.add(self, texts, (1, line.len()));
            file.extend_from_slice(line);
            file.push(b'\n');
            has_rows = true;
            Ok(true)
        };
        let next = |held: &mut HeldRows<u8>| {
            let buffer = results.fill_buf()?;
            if let Some(len) = memchr(b'\n', buffer) {
                let added = add(held, &buffer[..len]);
                results.consume(len + 1);
                return added;
            }
            results.by_ref().split(b'\n').next().map_or(Ok(false), |line| add(held, &line?))
        };
        self.write_files(next, |file| Ok(one_segment(file)), 1, &[], sink)?;
        match self.partition_by.iter().zip(seen).find(|(_, seen)| has_rows && !seen) {
            Some((name, _)) => {
                Err(io::Error::other(format!("--partition-by: the output has no column {name}; --set adds one")))
            }
            None => Ok(()),
        }
    }

    /// Returns the text of each partition column that a JSON object has; null is empty. For the first row, also checks its keys.
    fn partition_values<'j>(&self, json: &'j [u8], is_first: bool) -> io::Result<Vec<Option<Cow<'j, str>>>> {
        let parsed: BTreeMap<String, &RawValue>;
        let members = if let Some(members) = str::from_utf8(json).ok().and_then(plain_members) {
            members
        } else {
            parsed = serde_json::from_slice(json)?;
            parsed.iter().map(|(key, value)| (key.as_str(), RawValue::get(value))).collect()
        };
        if is_first {
            let names = Vec::from_iter(BTreeSet::from_iter(members.iter().map(|(key, _)| *key)));
            self.check_blanks(&names)?;
            self.check_other_names(names.into_iter().filter(|name| self.partition_by.iter().all(|key| key != name)))?;
        }
        let value = |name: &String| {
            let own = members.iter().rfind(|(key, _)| key == name).map(|(_, value)| *value);
            own.or_else(|| nested_value(json, name)).map(|value| text_of_json(value).unwrap_or_default())
        };
        Ok(self.partition_by.iter().map(value).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quipu_calc::table::columnar::Codec;
    use quipu_spec::job::RowFormat;

    /// The directories, the text and the rows of each file.
    type Files = Vec<(String, String, u64)>;

    fn split(format: RowFormat, keys: &[&str], results: &str, buffer_bytes: usize) -> Result<Files, String> {
        let partition_by = keys.iter().map(|key| (*key).to_owned()).collect();
        let splitter = Splitter { format, delimiter: b',', partition_by, file_rows: 3, codec: Codec::Snappy };
        let (results, mut files) = (io::BufReader::with_capacity(buffer_bytes, results.as_bytes()), Vec::new());
        let outcome = splitter.split(results, &mut |dirs, bytes, rows| {
            files.push((dirs.to_owned(), String::from_utf8(bytes.to_vec()).unwrap(), rows));
            Ok(())
        });
        outcome.map(|()| files).map_err(|error| error.to_string())
    }

    fn files<const N: usize>(files: [(&str, &str, u64); N]) -> Files {
        files.map(|(dirs, text, rows)| (dirs.to_owned(), text.to_owned(), rows)).into()
    }

    proptest::proptest! {
        #[test]
        fn copied_records_equal_parsed_records(
            rows in r#"((([a ;]{0,2}|"[a,\n]?"|a"),){2}([a ]{0,2}|"a""")(\n|\n\n|\r\n)|a,\n){0,8}(a,a,a)?"#,
            keys in proptest::collection::vec(proptest::sample::select(&["x", "y", "z"][..]), 0..3),
        ) {
            // No record fits into a buffer of one byte.
            let [parsed, mixed, copied] = [1, 12, 4096].map(|bytes| split(RowFormat::Csv, &keys, &format!("x,y,z\n{rows}"), bytes));
            assert_eq!(mixed, parsed);
            assert_eq!(copied, parsed);
        }
    }

    #[test]
    fn csv_files_omit_the_partition_column_and_needless_quotes() {
        let found = split(RowFormat::Csv, &["y"], "x,y,z\n1,b,\"2\"\n,a,\n3,\"b\",\"4,\"\n5,,6\n", 4096);
        let expected = [
            ("y=a/", "x,z\n\"\",\n", 1),
            ("y=b/", "x,z\n1,2\n3,\"4,\"\n", 2),
            ("y=__HIVE_DEFAULT_PARTITION__/", "x,z\n5,6\n", 1),
        ];
        assert_eq!(found.unwrap(), files(expected));
    }

    #[test]
    fn json_values_with_the_same_text_share_a_partition() {
        let lines = "{\"k\":0,\"k\":1}\n{\"\\u006b\": \"\\u0031\"}\n{\"v\":NaN,\"k\":\"1\"}\n";
        for buffer_bytes in [1, 20, 4096] {
            assert_eq!(split(RowFormat::Ndjson, &["k"], lines, buffer_bytes).unwrap(), files([("k=1/", lines, 3)]));
        }
    }
}
