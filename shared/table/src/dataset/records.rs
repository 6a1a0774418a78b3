//! Rewrites the records of one text file of a dataset, so that they have the dataset's columns.

use super::schema::positions_in_part;
use super::slices::PartSlice;
use crate::infer::csv_headers;
use crate::json_record::each_raw_member;
use crate::read::scalar_of;
use crate::render::{end_csv_record, write_csv_field, write_json, write_json_text};
use crate::{BOM, CsvCursor, JsonCursor, TableError};
use quipu_spec::job::{TableFormat, TableSchema};
use quipu_table_base::Spellings;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::ops::Range;

/// Maps a dataset's columns to the columns of one CSV file. Only a file whose columns or column order differ from the
/// dataset's has a layout.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CsvLayout {
    /// The number of columns in the file.
    columns: usize,
    /// For each column of the dataset, its index in the file.
    pub(super) positions: Vec<Option<usize>>,
}

impl CsvLayout {
    /// Returns the layout's approximate size in memory.
    pub fn memory_bytes(&self) -> u64 {
        size_of_val(&*self.positions) as u64
    }

    /// Returns the layout of a CSV file that begins with `head`, or `None` if the file's columns already match the
    /// schema. The last `constants` columns of the schema are partition columns, and are not compared.
    pub(super) fn from_header(schema: &TableSchema, constants: usize, head: &[u8]) -> Result<Option<Self>, TableError> {
        let names = csv_headers(head.strip_prefix(BOM).unwrap_or(head), schema.delimiter)?;
        let positions = positions_in_part(schema, constants, &names.iter().map(String::as_str).collect::<Vec<_>>())?;
        let is_same = positions.iter().copied().eq((0..names.len()).map(Some));
        Ok((!is_same).then_some(Self { columns: names.len(), positions }))
    }
}

/// Returns the combined length of any byte order mark and CSV header at the start of `head`.
pub(super) fn header_bytes(schema: &TableSchema, head: &[u8]) -> usize {
    let text = head.strip_prefix(BOM).unwrap_or(head);
    let header = || CsvCursor::new(text, schema.delimiter).next_record(&mut Vec::new(), 0);
    head.len() - text.len()
        + (schema.format == TableFormat::Csv).then(header).flatten().map_or(0, |header| header.range.end)
}

/// Calls `visit` with the byte range of each record in `body`, which must not include a header.
pub(super) fn each_record(schema: &TableSchema, body: &[u8], visit: impl FnMut(Range<usize>)) {
    if schema.format == TableFormat::Csv {
        let (mut cursor, mut fields) = (CsvCursor::new(body, schema.delimiter), Vec::new());
        std::iter::from_fn(|| Some(cursor.next_record(&mut fields, 0)?.range)).for_each(visit);
    } else {
        let mut cursor = JsonCursor::new(body);
        std::iter::from_fn(|| cursor.next_record()).for_each(visit);
    }
}

struct PartitionValue<'p> {
    name: &'p str,
    /// The value as its directory has it.
    text: &'p str,
    /// The value's bytes in [`RecordWriter::suffix`].
    written: Range<usize>,
}

impl PartitionValue<'_> {
    /// Returns whether `json` is the object or array that the directory is named after. A string in its place would
    /// hide the values in it.
    fn is_container(&self, json: &[u8]) -> bool {
        self.text.starts_with(['{', '[']) && self.text.as_bytes() == json
    }
}

pub(super) struct RecordWriter<'p> {
    schema: &'p TableSchema,
    slice: &'p PartSlice,
    /// The partition columns whose values are in `suffix`. For JSON, a partition column without a value is omitted, so
    /// that an object's own member of that name is preserved.
    constants: Vec<PartitionValue<'p>>,
    /// The text that is appended to each record: the part's partition values, each preceded by a separator.
    suffix: Vec<u8>,
}

impl<'p> RecordWriter<'p> {
    pub(super) fn new(schema: &'p TableSchema, slice: &'p PartSlice) -> Result<Self, TableError> {
        let columns = &schema.columns[schema.columns.len().saturating_sub(slice.part.values.len())..];
        let (mut constants, mut suffix) = (Vec::new(), Vec::new());
        let values = columns.iter().zip(&slice.part.values);
        for (column, text) in values.filter(|(_, text)| text.is_some() || schema.format == TableFormat::Csv) {
            let (value, start) = (scalar_of(column, text.as_deref())?, suffix.len());
            if schema.format == TableFormat::Csv {
                suffix.push(schema.delimiter);
                write_csv_field(&mut suffix, &value, schema.delimiter);
            } else {
                write_key(&mut suffix, &column.name);
                write_json(&mut suffix, &value);
            }
            let text = text.as_deref().unwrap_or_default();
            constants.push(PartitionValue { name: &column.name, text, written: start..suffix.len() });
        }
        Ok(Self { schema, slice, constants, suffix })
    }

    /// Returns the maximum number of bytes that rewriting adds to a record; 0 if the records need no rewriting.
    pub(super) fn added_bytes(&self) -> usize {
        self.suffix.len() + self.slice.text.layout.as_ref().map_or(0, |layout| layout.positions.len() + 2)
    }

    /// Returns the maximum size of the rewritten slice.
    pub(super) fn bytes_max(&self) -> u64 {
        let PartSlice { rows, text, .. } = self.slice;
        (rows.end - rows.start)
            .saturating_mul(self.added_bytes() as u64)
            .saturating_add(text.bytes.end - text.bytes.start + 2)
    }

    pub(super) fn rewrite(&self, body: &[u8]) -> Vec<u8> {
        let mut out = Vec::with_capacity(body.len() + body.len() / 2);
        match &self.slice.text.layout {
            Some(layout) => self.rearrange(layout, body, &mut out),
            None => each_record(self.schema, body, |record| {
                if self.schema.format == TableFormat::Csv {
                    out.extend_from_slice(&body[record]);
                    out.extend_from_slice(&self.suffix);
                } else {
                    self.extend_object(&body[record], &mut out);
                }
                out.push(b'\n');
            }),
        }
        out
    }

    fn rearrange(&self, layout: &CsvLayout, body: &[u8], out: &mut Vec<u8>) {
        let delimiter = self.schema.delimiter;
        let (mut cursor, mut fields) = (CsvCursor::new(body, delimiter), Vec::new());
        while let Some(record) = cursor.next_record(&mut fields, layout.columns) {
            let start = out.len();
            // If the record has too few or too many fields, write a wrong number of fields too, so that the row fails
            // just as it would if its file were read alone.
            let count = (layout.positions.len() + record.fields).checked_sub(layout.columns);
            let count = count.filter(|count| *count > 0 || record.fields == layout.columns);
            for column in 0..count.unwrap_or(layout.positions.len() + 1) {
                let field = layout.positions.get(column).and_then(|position| fields.get((*position)?));
                out.extend_from_slice(field.map_or(&[][..], |field| field.raw(body)));
                out.push(delimiter);
            }
            match self.suffix.get(1..) {
                Some(values) => out.extend_from_slice(values),
                None => out.truncate(start.max(out.len().saturating_sub(1))),
            }
            end_csv_record(out, start, delimiter);
        }
    }

    /// Writes a JSON object with the part's partition values added as members. A record that is not an object is copied
    /// unchanged, and its row fails when it is read.
    fn extend_object(&self, record: &[u8], out: &mut Vec<u8>) {
        let [b'{', inner @ .., b'}'] = record else { return out.extend_from_slice(record) };
        let (start, mut kept) = (out.len(), Vec::new());
        let may_have = |own: &PartitionValue<'_>| memchr::memmem::find(inner, own.name.as_bytes()).is_some();
        if self.constants.iter().any(may_have) {
            let is_object = each_raw_member(record, &mut |key, value| {
                let constant = self.constants.iter().find(|own| own.name == key);
                if constant.is_none_or(|own| own.is_container(value)) {
                    kept.extend(constant.map(|own| own.name));
                    write_key(out, key);
                    out.extend_from_slice(value);
                }
            });
            if !is_object {
                out.truncate(start);
                return out.extend_from_slice(record);
            }
        } else if !inner.trim_ascii().is_empty() {
            out.push(b',');
            out.extend_from_slice(inner);
        }
        for constant in self.constants.iter().filter(|own| !kept.contains(&own.name)) {
            out.extend_from_slice(&self.suffix[constant.written.clone()]);
        }
        out[start] = b'{';
        out.push(b'}');
    }
}

/// Returns a map from the keys of a JSON-lines file to the dataset's column names, for the keys that differ from those
/// names in letter case or surrounding blanks.
pub fn respelled_keys<'s>(dataset: &'s TableSchema, own: &'s TableSchema) -> HashMap<&'s str, &'s str> {
    let mut spellings = Spellings::default();
    spellings.add(dataset.columns.iter().map(|column| column.name.as_str()));
    let pairs = own.columns.iter().map(|column| (column.name.as_str(), spellings.resolve(&column.name)));
    pairs.filter(|(own, united)| own != united).collect()
}

/// Appends a line of JSON to `out`, with its keys renamed according to `keys`. A line that is not an object is copied
/// unchanged, and its row fails when it is read.
pub fn respell_keys(line: &[u8], keys: &HashMap<&str, &str>, out: &mut Vec<u8>) {
    let start = out.len();
    let is_object = each_raw_member(line.strip_prefix(BOM).unwrap_or(line), &mut |key, value| {
        write_key(out, keys.get(key).copied().unwrap_or(key));
        out.extend_from_slice(value);
    });
    if is_object && out.len() > start {
        out[start] = b'{';
        out.extend_from_slice(b"}\n");
    } else {
        out.truncate(start);
        out.extend_from_slice(line);
    }
}

fn write_key(out: &mut Vec<u8>, key: &str) {
    out.push(b',');
    write_json_text(out, key);
    out.push(b':');
}
