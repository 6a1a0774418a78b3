//! Writes CSV records in which an empty field is null.

use super::{end_csv_record, write_csv_text};

/// Appends the field at `index` of a record. An empty field stays unquoted, because `""` is the empty string.
#[inline]
pub fn write_field(out: &mut Vec<u8>, index: usize, field: &[u8], delimiter: u8) {
    if index > 0 {
        out.push(delimiter);
    }
    if !field.is_empty() {
        write_csv_text(out, field, delimiter);
    }
}

/// Returns a record as one line, with its line ending.
pub fn csv_line(fields: impl IntoIterator<Item = impl AsRef<[u8]>>, delimiter: u8) -> Vec<u8> {
    let mut line = Vec::with_capacity(256);
    for (index, field) in fields.into_iter().enumerate() {
        write_field(&mut line, index, field.as_ref(), delimiter);
    }
    end_csv_record(&mut line, 0, delimiter);
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_are_written_as_by_the_csv_crate() {
        let fields: [&[u8]; 11] = [b"", b"a", b" a ", b"\"", b"a\"b\"", b",", b";", b"\t", b"\n", b"a\r", b"#\\\xff"];
        let singles = fields.iter().map(|field| vec![*field]);
        let pairs = fields.iter().flat_map(|first| fields.iter().map(move |second| vec![*first, *second]));
        for record in singles.chain(pairs) {
            for delimiter in *b",;\t " {
                let mut writer = csv::WriterBuilder::new().delimiter(delimiter).from_writer(Vec::new());
                writer.write_record(&record).unwrap();
                let mut expected = writer.into_inner().unwrap();
                if expected.iter().all(|byte| [b' ', b'\t', b'\n', delimiter].contains(byte)) {
                    expected = [b"\"", record[0], b"\"", &expected[record[0].len()..]].concat();
                }
                assert_eq!(csv_line(&record, delimiter), expected, "{record:?}");
            }
        }
    }
}
