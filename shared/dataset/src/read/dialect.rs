//! Converts compressed text, other encodings and other CSV dialects into the format that workers read: UTF-8, a header,
//! RFC 4180 quoting, a decimal point, and one JSON object per line.

use super::frames::ZstdFrames;
use bzip2::bufread::MultiBzDecoder;
use csv::ByteRecord;
use encoding_rs::{Encoding, UTF_8, WINDOWS_1252};
use encoding_rs_io::DecodeReaderBytesBuilder;
use flate2::bufread::MultiGzDecoder;
use lzma_rust2::XzReader;
use quipu_calc::render::end_csv_line;
use quipu_calc::render::record::{csv_line, write_field};
use quipu_calc::table::dataset::given_type;
use quipu_calc::table::{RECORD_BYTES_MAX, delimiter_of};
use quipu_spec::job::ColumnType;
use regex::bytes::Regex;
use std::cell::Cell;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Write};
use std::str::Utf8Error;

/// Bytes that are sampled to detect a file's format.
const HEAD_BYTES: usize = 64 * 1024;
/// The memory limit of the xz decoder, in KiB: somewhat more than its highest preset needs.
const XZ_MEMORY_KIB: u32 = 256 * 1024;

/// How a text table deviates from UTF-8 CSV with a header. Any deviation causes a temporary copy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Dialect {
    /// The first row is data, and the columns are named `c1`, `c2` and so on.
    pub no_header: bool,
    /// The column names of a table without a header.
    pub names: Vec<String>,
    /// The number of lines to skip at the start.
    pub skip_lines: u64,
    /// Lines that begin with this byte are skipped.
    pub comment: Option<u8>,
    /// How fields are quoted; with `"` if `None`.
    pub quote: Option<Quote>,
    /// Pad short rows with empty fields.
    pub pad: bool,
    /// Field values that mean null, such as `NA`.
    pub null: Vec<String>,
    /// The decimal separator; `.` if `None`.
    pub decimal: Option<u8>,
    /// The thousands separator; if `None`, it is `.` where `decimal` is a comma.
    pub thousands: Option<u8>,
    /// The text encoding; if `None`, UTF-8, or UTF-16 with a byte order mark.
    pub encoding: Option<TextEncoding>,
}

/// What was detected while a file was copied.
pub(super) struct MadeCopy {
    /// Its delimiter, where cells were rewritten.
    pub(super) delimiter: Option<u8>,
    pub(super) compression: Option<String>,
    /// The encoding that was guessed, unless it is UTF-8.
    pub(super) guessed: Option<&'static Encoding>,
    /// Whether every row keeps its line number.
    pub(super) keeps_lines: bool,
}

/// The quoting character, if cells are quoted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Quote(pub Option<u8>);

/// The encoding of a text table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TextEncoding {
    /// A known encoding.
    Named(&'static Encoding),
    /// UTF-8, UTF-16 with a byte order mark, or else windows-1252.
    Auto,
}

impl TextEncoding {
    /// Returns the encoding for `auto` or a WHATWG label such as `latin1`.
    pub fn for_label(label: &str) -> Option<Self> {
        if label == "auto" { Some(Self::Auto) } else { Encoding::for_label(label.as_bytes()).map(Self::Named) }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Compression {
    Gzip,
    Zstandard,
    Bzip2,
    Xz,
}

impl Compression {
    fn of(head: &[u8]) -> Option<Self> {
        match head {
            [0x1f, 0x8b, ..] => Some(Self::Gzip),
            [b'B', b'Z', b'h', ..] => Some(Self::Bzip2),
            [0xfd, b'7', b'z', b'X', b'Z', 0, ..] => Some(Self::Xz),
            _ => ZstdFrames::begin(head).then_some(Self::Zstandard),
        }
    }
}

/// Returns whether the text is a JSON array of objects rather than NDJSON.
fn is_json_array(head: &[u8]) -> bool {
    let head = head.strip_prefix(b"\xef\xbb\xbf").unwrap_or(head);
    let mut characters = head.iter().filter(|byte| !byte.is_ascii_whitespace());
    characters.next() == Some(&b'[') && matches!(characters.next(), Some(b'{' | b']'))
}

/// Returns the first bytes of `source`, and a reader that still includes them.
fn with_head(mut source: impl Read) -> io::Result<(Vec<u8>, impl BufRead)> {
    let mut head = Vec::new();
    source.by_ref().take(HEAD_BYTES as u64).read_to_end(&mut head)?;
    let whole = io::Cursor::new(head.clone()).chain(source);
    Ok((head, BufReader::with_capacity(HEAD_BYTES, whole)))
}

impl Dialect {
    fn rewrites_cells(&self) -> bool {
        self.no_header
            || self.pad
            || !(self.names.is_empty() && self.null.is_empty())
            || self.comment.is_some()
            || self.quote.is_some()
            || self.decimal.is_some()
            || self.thousands.is_some()
    }

    /// Returns the dialect without its text options, because spreadsheet cells are typed.
    pub(super) fn for_workbook(&self) -> Self {
        Self { quote: None, decimal: None, thousands: None, encoding: None, ..self.clone() }
    }

    /// Returns whether a file that begins with `head` needs a converted copy.
    pub(super) fn wants_copy(&self, head: &[u8]) -> bool {
        self.rewrites_cells()
            || self.skip_lines > 0
            || self.encoding.is_some()
            || Compression::of(head).is_some()
            || head.starts_with(b"\xff\xfe")
            || head.starts_with(b"\xfe\xff")
            || is_json_array(head)
    }

    /// Copies a table into the format that workers read. `types` are the explicit column types, as `NAME=TYPE,..`.
    ///
    /// # Errors
    /// If the file is damaged or does not match the dialect.
    pub(super) fn copy(
        &self,
        source: impl Read,
        delimiter: Option<u8>,
        types: &str,
        out: impl Write,
    ) -> io::Result<MadeCopy> {
        let (head, source) = with_head(source)?;
        let compression = Compression::of(&head);
        let unpacked: Box<dyn Read + '_> = match compression {
            Some(Compression::Gzip) => Box::new(MultiGzDecoder::new(source)),
            Some(Compression::Zstandard) => Box::new(ZstdFrames::new(source)),
            Some(Compression::Bzip2) => Box::new(MultiBzDecoder::new(source)),
            Some(Compression::Xz) => Box::new(XzReader::new_mem_limit(source, true, XZ_MEMORY_KIB)),
            None => Box::new(source),
        };
        let guessed = Cell::new(None);
        let (unpacked, encoding): (Box<dyn Read + '_>, _) = match self.encoding {
            Some(TextEncoding::Named(encoding)) => (unpacked, Some(encoding).filter(|encoding| *encoding != UTF_8)),
            Some(TextEncoding::Auto) => (Box::new(Guessing::new(unpacked, &guessed)), None),
            None => (unpacked, None),
        };
        let decoded = DecodeReaderBytesBuilder::new()
            .encoding(encoding)
            .bom_override(true)
            .strip_bom(true)
            .utf8_passthru(true)
            .build(unpacked);
        let mut decoded = BufReader::with_capacity(HEAD_BYTES, Readable { source: decoded, encoding, matched: 0 });
        for _ in 0..self.skip_lines {
            if decoded.skip_until(b'\n')? == 0 {
                break;
            }
        }
        let (head, mut text) = with_head(decoded)?;
        let mut out = BufWriter::with_capacity(HEAD_BYTES, out);
        let mut written = None;
        if self.rewrites_cells() {
            let first = head.iter().find(|byte| !byte.is_ascii_whitespace());
            if first == Some(&b'{')
                || is_json_array(&head)
                || head.starts_with(b"PAR1")
                || head.starts_with(b"ARROW1")
                || head.starts_with(&[0xff; 4])
            {
                let options = "--no-header, --names, --comment, --quote, --pad, --null, --decimal and --thousands";
                return Err(io::Error::other(format!("it is not a CSV table, and {options} apply only to CSV")));
            }
            let sample = Sample { head: self.without_comments(&head), is_whole: head.len() < HEAD_BYTES };
            let decimal = self.decimal.filter(|sign| *sign == b',');
            let delimiter = delimiter.unwrap_or_else(|| delimiter_of(&sample.head, sample.is_whole, decimal));
            self.rewrite(text, delimiter, &sample, types, &mut out)?;
            written = Some(delimiter);
        } else if is_json_array(&head) {
            array_to_lines(text, &mut out)?;
        } else {
            io::copy(&mut text, &mut out)?;
        }
        out.flush()?;
        let keeps_lines = !(self.rewrites_cells() || self.skip_lines > 0 || is_json_array(&head));
        let compression = compression.map(|compression| format!("{compression:?}").to_lowercase());
        Ok(MadeCopy { delimiter: written, compression, guessed: guessed.get(), keeps_lines })
    }

    fn without_comments(&self, head: &[u8]) -> Vec<u8> {
        let is_comment = |line: &&[u8]| self.comment.is_some_and(|sign| line.first() == Some(&sign));
        head.split_inclusive(|byte| *byte == b'\n').filter(|line| !is_comment(line)).flatten().copied().collect()
    }

    fn reader<R: Read>(&self, source: R, delimiter: u8) -> csv::Reader<R> {
        let mut options = csv::ReaderBuilder::new();
        options.has_headers(false).flexible(true).delimiter(delimiter).comment(self.comment);
        if let Some(Quote(quote)) = self.quote {
            options.quoting(quote.is_some()).quote(quote.unwrap_or(b'"'));
        }
        options.from_reader(source)
    }

    fn is_null(&self, cell: &[u8]) -> bool {
        let cell = cell.trim_ascii();
        cell.is_empty() || self.null.iter().any(|null| null.as_bytes() == cell)
    }

    /// Writes the records of a CSV table as the options say.
    fn rewrite(
        &self,
        source: impl Read,
        delimiter: u8,
        sample: &Sample,
        types: &str,
        mut out: impl Write,
    ) -> io::Result<()> {
        let read = Cell::new(0);
        // A last comment without a line end would be an empty record.
        let mut reader = self.reader(OneRecord { source: source.chain(&b"\n"[..]), read: &read }, delimiter);
        let mut first = ByteRecord::new();
        if !reader.read_byte_record(&mut first)? {
            return Ok(());
        }
        let (header, row) = match self.header(first.len())? {
            Some(names) => (ByteRecord::from(names), Some(first)),
            None => (first, None),
        };
        out.write_all(&csv_line(&header, delimiter))?;
        let numbers = self.numbers();
        let columns = self.columns(&header, sample, delimiter, numbers.as_ref(), types);
        let mut line = Vec::new();
        for (row, record) in (1..).zip(row.into_iter().map(Ok).chain(reader.into_byte_records())) {
            read.set(0);
            line.clear();
            self.write_row(row, &record?, &columns, delimiter, &mut line)?;
            end_csv_line(&mut line, 0);
            out.write_all(&line)?;
        }
        Ok(())
    }

    fn write_row(
        &self,
        row: u64,
        record: &ByteRecord,
        columns: &[Column<'_>],
        delimiter: u8,
        line: &mut Vec<u8>,
    ) -> io::Result<()> {
        for (place, cell) in record.iter().enumerate() {
            let column = columns.get(place).and_then(|column| Some((&column.name, column.numbers?)));
            if self.is_null(cell) {
                write_field(line, place, b"", delimiter);
            } else if let Some(number) = column.and_then(|(_, numbers)| numbers.plain(cell)) {
                write_field(line, place, &number, delimiter);
            } else if let Some((name, _)) = column.filter(|(_, numbers)| numbers.is_misread(cell)) {
                let cell = String::from_utf8_lossy(cell);
                return Err(io::Error::other(format!(
                    "row {row}: column {name:?} holds {cell:?}, which is not a number according to --decimal and \
                     --thousands; --types {name}=string keeps the column as it is"
                )));
            } else {
                write_field(line, place, cell, delimiter);
            }
        }
        if self.pad {
            (record.len()..columns.len()).for_each(|place| write_field(line, place, b"", delimiter));
        }
        Ok(())
    }

    /// Decides which columns hold localised numbers: those with an explicit numeric type, and untyped ones whose
    /// sampled fields all fit. A column that is empty in the sample counts too, because a later 1.234 must not be read
    /// with a decimal point.
    fn columns<'n>(
        &self,
        header: &ByteRecord,
        sample: &Sample,
        delimiter: u8,
        numbers: Option<&'n NumberForm>,
        types: &str,
    ) -> Vec<Column<'n>> {
        let names = header.iter().map(|name| String::from_utf8_lossy(name).trim().to_owned());
        let mut columns: Vec<Column<'n>> = names.map(|name| Column { name, numbers: None }).collect();
        let Some(numbers) = numbers else { return columns };
        let mut records: Vec<ByteRecord> =
            self.reader(&sample.head[..], delimiter).into_byte_records().filter_map(Result::ok).collect();
        if !sample.is_whole && records.len() > 1 {
            records.pop();
        }
        let rows =
            if self.no_header || !self.names.is_empty() { &records[..] } else { records.get(1..).unwrap_or_default() };
        for (place, column) in columns.iter_mut().enumerate() {
            let cells = rows.iter().filter_map(|record| record.get(place)).filter(|cell| !self.is_null(cell));
            let is_other = |cell: &[u8]| numbers.plain(cell).is_some_and(|number| number != cell.trim_ascii());
            let has_others = cells.clone().any(is_other);
            let is_of_form = match given_type(types, &column.name) {
                Some(ty) => matches!(ty, ColumnType::Int | ColumnType::Float | ColumnType::Decimal(_)),
                None => cells.clone().all(|cell| numbers.plain(cell).is_some() || has_others && is_float(cell)),
            };
            column.numbers = is_of_form.then_some(numbers);
        }
        columns
    }

    /// Returns the column names of a table without a header.
    fn header(&self, columns: usize) -> io::Result<Option<Vec<String>>> {
        match self.names.len() {
            0 if self.no_header => Ok(Some((1..=columns).map(|number| format!("c{number}")).collect())),
            0 => Ok(None),
            names if names == columns || (self.pad && names > columns) => Ok(Some(self.names.clone())),
            names => Err(io::Error::other(format!("--names has {names} names, but the first row has {columns} cells"))),
        }
    }

    fn numbers(&self) -> Option<NumberForm> {
        let (decimal, thousands) = match (self.decimal, self.thousands) {
            (None, None) => return None,
            (Some(b','), None) => (b',', Some(b'.')),
            (decimal, thousands) => (decimal.unwrap_or(b'.'), thousands),
        };
        let escaped = |byte: u8| regex::escape(&char::from(byte).to_string());
        // A leading zero marks a code such as 007, not a number.
        let groups = thousands.map(|sign| format!(r"[1-9]\d{{0,2}}(?:{}\d{{3}})+|", escaped(sign))).unwrap_or_default();
        let pattern = format!(r"^\s*(-?)({groups}0|[1-9]\d*)(?:{}(\d+))?\s*$", escaped(decimal));
        Regex::new(&pattern).ok().map(|pattern| NumberForm { pattern, decimal, thousands })
    }
}

/// A localised number format: a pattern that captures the sign, the integer digits and the fraction.
struct NumberForm {
    pattern: Regex,
    decimal: u8,
    thousands: Option<u8>,
}

impl NumberForm {
    /// Returns whether a field that does not fit the format would be misread as a number with a decimal point.
    fn is_misread(&self, cell: &[u8]) -> bool {
        self.decimal != b'.' && cell.contains(&b'.') && is_float(cell)
    }

    /// Returns the field with a decimal point and no thousands separators, if it is a number.
    fn plain(&self, cell: &[u8]) -> Option<Vec<u8>> {
        let found = self.pattern.captures(cell)?;
        let mut number = found[1].to_vec();
        number.extend(found[2].iter().filter(|byte| Some(**byte) != self.thousands));
        if let Some(fraction) = found.get(3) {
            number.push(b'.');
            number.extend(fraction.as_bytes());
        }
        Some(number)
    }
}

struct Column<'n> {
    name: String,
    /// Its number format, if that is localised.
    numbers: Option<&'n NumberForm>,
}

/// The start of a table, from which its columns are detected.
struct Sample {
    head: Vec<u8>,
    is_whole: bool,
}

fn is_float(cell: &[u8]) -> bool {
    std::str::from_utf8(cell.trim_ascii()).is_ok_and(|cell| cell.parse::<f64>().is_ok())
}

/// Passes UTF-8 and UTF-16 with a byte order mark through, and decodes anything else as windows-1252. ASCII is the same
/// in UTF-8 and windows-1252, so the decision waits for the first non-ASCII byte.
struct Guessing<'a> {
    source: BufReader<Box<dyn Read + 'a>>,
    is_chosen: bool,
    guessed: &'a Cell<Option<&'static Encoding>>,
}

impl<'a> Guessing<'a> {
    fn new(source: Box<dyn Read + 'a>, guessed: &'a Cell<Option<&'static Encoding>>) -> Self {
        Self { source: BufReader::with_capacity(HEAD_BYTES, source), is_chosen: false, guessed }
    }

    fn choose(&mut self) -> io::Result<()> {
        let (head, rest) = with_head(std::mem::replace(&mut self.source, BufReader::new(Box::new(io::empty()))))?;
        let is_cut = |error: Utf8Error| error.error_len().is_none() && head.len() == HEAD_BYTES;
        let is_unicode = Encoding::for_bom(&head).is_some() || str::from_utf8(&head).err().is_none_or(is_cut);
        self.guessed.set((!is_unicode).then_some(WINDOWS_1252));
        let decoded = DecodeReaderBytesBuilder::new().encoding(self.guessed.get()).bom_sniffing(false).build(rest);
        self.source = BufReader::new(Box::new(decoded));
        self.is_chosen = true;
        Ok(())
    }
}

impl Read for Guessing<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if !self.is_chosen {
            let next = self.source.fill_buf()?;
            match Encoding::ascii_valid_up_to(&next[..next.len().min(buffer.len())]) {
                0 if !next.is_empty() && !buffer.is_empty() => self.choose()?,
                ascii => return self.source.read(&mut buffer[..ascii]),
            }
        }
        self.source.read(buffer)
    }
}

/// Fails on U+FFFD in decoded text, which marks bytes that are invalid in the encoding.
struct Readable<R> {
    source: R,
    encoding: Option<&'static Encoding>,
    /// The length of the prefix of U+FFFD that the last bytes match.
    matched: usize,
}

impl<R: Read> Read for Readable<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        const REPLACED: &[u8] = "\u{fffd}".as_bytes();
        let count = self.source.read(buffer)?;
        let Some(encoding) = self.encoding else { return Ok(count) };
        for byte in &buffer[..count] {
            self.matched =
                if *byte == REPLACED[self.matched] { self.matched + 1 } else { usize::from(*byte == REPLACED[0]) };
            if self.matched == REPLACED.len() {
                return Err(io::Error::other(format!(
                    "some of its bytes are not valid {}; set the encoding with --encoding",
                    encoding.name()
                )));
            }
        }
        Ok(count)
    }
}

/// Fails when one record grows too long, as after an unclosed quote.
struct OneRecord<'a, R> {
    source: R,
    /// Bytes since the last record.
    read: &'a Cell<u64>,
}

impl<R: Read> Read for OneRecord<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.read.get() > RECORD_BYTES_MAX {
            let problem = format!(
                "a row is longer than {RECORD_BYTES_MAX} bytes; is a quote never closed? --quote none takes quotes as text"
            );
            return Err(io::Error::other(problem));
        }
        let count = self.source.read(buffer)?;
        self.read.set(self.read.get() + count as u64);
        Ok(count)
    }
}

/// Writes the elements of a JSON array one per line, without validating them.
fn array_to_lines(source: impl BufRead, out: &mut impl Write) -> io::Result<()> {
    let (mut depth, mut is_text, mut is_escaped) = (0_u64, false, false);
    let mut is_over = false;
    for byte in source.bytes() {
        let byte = byte?;
        let written = match byte {
            _ if is_text => {
                (is_text, is_escaped) = (byte != b'"' || is_escaped, byte == b'\\' && !is_escaped);
                byte
            }
            b' ' | b'\t' | b'\n' | b'\r' => continue,
            _ if is_over => return Err(io::Error::other("the file has data after the end of the JSON array")),
            b'[' if depth == 0 => {
                depth = 1;
                continue;
            }
            b']' if depth == 1 => {
                is_over = true;
                b'\n'
            }
            b',' if depth == 1 => b'\n',
            b'[' | b'{' => {
                depth += 1;
                byte
            }
            b']' | b'}' => {
                depth = depth.saturating_sub(1).max(1);
                byte
            }
            b'"' => {
                is_text = true;
                byte
            }
            _ => byte,
        };
        out.write_all(&[written])?;
    }
    if is_over { Ok(()) } else { Err(io::Error::other("the JSON array has no end; the file is cut off")) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Seek;

    /// Builds a dialect from options as the command line spells them.
    fn dialect(options: &str) -> Dialect {
        let mut dialect = Dialect::default();
        for option in options.split("--").skip(1).map(str::trim) {
            let (name, value) = option.split_once(' ').unwrap_or((option, ""));
            let byte = value.bytes().next();
            match name {
                "no-header" => dialect.no_header = true,
                "names" => dialect.names = value.split(',').map(Into::into).collect(),
                "skip-lines" => dialect.skip_lines = value.parse().unwrap(),
                "comment" => dialect.comment = byte,
                "quote" if value == "none" => dialect.quote = Some(Quote(None)),
                "quote" => dialect.quote = Some(Quote(byte)),
                "pad" => dialect.pad = true,
                "null" => dialect.null = value.split(',').map(Into::into).collect(),
                "decimal" => dialect.decimal = byte,
                "thousands" => dialect.thousands = byte,
                "encoding" => dialect.encoding = Some(TextEncoding::for_label(value).unwrap()),
                _ => panic!("unknown option {name}"),
            }
        }
        dialect
    }

    fn copied(options: &str, bytes: &[u8]) -> Result<String, String> {
        let mut file = tempfile::tempfile().unwrap();
        dialect(options)
            .copy(io::Cursor::new(bytes.to_vec()), None, "code=string,net_price=float", &mut file)
            .map_err(|error| error.to_string())?;
        file.rewind().unwrap();
        let mut text = String::new();
        file.read_to_string(&mut text).unwrap();
        Ok(text)
    }

    #[test]
    fn dialects_become_plain_csv() {
        for (options, from, to) in [
            ("--no-header", "1,2\n3,4\n", "c1,c2\n1,2\n3,4\n"),
            ("--names a,b", "1,2\n3,4\n", "a,b\n1,2\n3,4\n"),
            ("--skip-lines 2", "made by\n\na,b\n1,2\n", "a,b\n1,2\n"),
            ("--skip-lines 1 --names x", "7\n1\n", "x\n1\n"),
            ("--comment #", "# one\na,b\n#two\n1,2\n", "a,b\n1,2\n"),
            ("--quote '", "a,b\n'1,5',2\n", "a,b\n\"1,5\",2\n"),
            ("--quote none", "a,b\n\"x,2\n", "a,b\n\"\"\"x\",2\n"),
            ("--pad", "a,b,c\n1\n2,3\n4,5,6\n", "a,b,c\n1,,\n2,3,\n4,5,6\n"),
            ("--null NA,-", "a,b\nNA,-\nNAN, NA \n", "a,b\n,\nNAN,\n"),
            ("--decimal ,", "a;b\n1,5;-1.234,5\n7;x,y\n1.234;1.23\n", "a;b\n1.5;-1.234,5\n7;x,y\n1234;1.23\n"),
            ("--decimal ,", "code;ip;tel\n1,5;10.1.2;030.123\n", "code;ip;tel\n1,5;10.1.2;030.123\n"),
            ("--decimal , --no-header", "1,5;2,5\n3,5;4,5\n", "c1;c2\n1.5;2.5\n3.5;4.5\n"),
            ("--comment #", "# a, b\na;b\n1;2\n", "a;b\n1;2\n"),
            ("--comment #", "a\n1\n#x", "a\n1\n"),
            ("--decimal ,", "net price;x\n1.234;1\n-;2\n", "net price;x\n1234;1\n-;2\n"),
            ("--pad", "a;b;c\n1;2\n1;2;3\n", "a;b;c\n1;2;\n1;2;3\n"),
            ("--pad --names x,y,z", "1,2\n1,2,3\n", "x,y,z\n1,2,\n1,2,3\n"),
            ("--thousands ,", "a;b\n1,234.5;1,23\n", "a;b\n1234.5;1,23\n"),
        ] {
            assert_eq!(copied(options, from.as_bytes()).as_deref(), Ok(to), "{options}");
        }
        assert_eq!(copied("--names a,b", b"1\n").unwrap_err(), "--names has 2 names, but the first row has 1 cells");
        let mixed = copied("--decimal ,", b"a;b\n1.234;1\n1.5;2\n").unwrap_err();
        assert!(mixed.starts_with("row 2: column \"a\" holds \"1.5\""), "{mixed}");
        assert!(copied("--null NA", b"{\"a\":1}\n").unwrap_err().contains("not a CSV table"));
    }

    #[test]
    fn numbers_behind_the_first_rows_have_the_form_of_the_table() {
        let first = "a;b;c\n".to_owned() + &"1;;x\n".repeat(super::HEAD_BYTES);
        let last = |row: &str| {
            copied("--decimal ,", (first.clone() + row).as_bytes()).map(|all| all[first.len()..].to_owned())
        };
        assert_eq!(last("1.234;2,5;1.234\n").as_deref(), Ok("1234;2.5;1.234\n"));
        assert_eq!(last("1e3;NaN;\n").as_deref(), Ok("1e3;NaN;\n"));
        assert!(last("1.5;;\n").unwrap_err().contains("not a number according to --decimal"));
    }

    #[test]
    fn endless_records_are_an_error() {
        let mut bytes = b"a,b\n1,\"2\n".to_vec();
        bytes.extend(b"x,y\n".repeat(RECORD_BYTES_MAX as usize / 2));
        assert!(copied("--null NA", &bytes).unwrap_err().contains("is a quote never closed?"));
    }

    #[test]
    fn encodings_become_utf_8() {
        assert_eq!(copied("--encoding latin1", b"caf\xe9\n").as_deref(), Ok("café\n"));
        let utf_16: Vec<u8> = "\u{feff}é\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert_eq!(copied("", &utf_16).as_deref(), Ok("é\n"), "its first bytes say so");
        assert!(copied("--encoding shift_jis", b"a\xff\xfe,1\n").unwrap_err().contains("not valid Shift_JIS"));
        assert_eq!(TextEncoding::for_label("klingon"), None);
    }

    #[test]
    fn an_encoding_is_guessed_at_the_first_byte_that_is_no_ascii() {
        let utf_16: Vec<u8> = "\u{feff}é€".encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert_eq!(copied("--encoding auto", &utf_16).as_deref(), Ok("é€"));
        assert_eq!(copied("--encoding auto", b"caf\xe9").as_deref(), Ok("café"));
        for before in [0, 1, super::HEAD_BYTES - 1, 5 * super::HEAD_BYTES] {
            let ascii = "a".repeat(before);
            let text = ascii.clone() + &"é€".repeat(super::HEAD_BYTES);
            let windows = [ascii.as_bytes(), &b"\xe9\x80".repeat(super::HEAD_BYTES)].concat();
            for bytes in [text.as_bytes(), &windows] {
                assert!(copied("--encoding auto", bytes).as_ref() == Ok(&text), "behind {before} bytes");
            }
        }
    }

    #[test]
    fn compressed_tables_are_known_by_their_first_bytes() {
        let text = b"a,b\n1,2\n";
        let gzip = || {
            let mut out = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
            out.write_all(text).unwrap();
            out.finish().unwrap()
        };
        let mut bzip2 = bzip2::write::BzEncoder::new(Vec::new(), bzip2::Compression::fast());
        bzip2.write_all(text).unwrap();
        // printf 'a,b\n1,2\n' | xz | xxd -i
        let xz = [
            0xfd, 0x37, 0x7a, 0x58, 0x5a, 0x00, 0x00, 0x04, 0xe6, 0xd6, 0xb4, 0x46, 0x02, 0x00, 0x21, 0x01, 0x16, 0x00,
            0x00, 0x00, 0x74, 0x2f, 0xe5, 0xa3, 0x01, 0x00, 0x07, 0x61, 0x2c, 0x62, 0x0a, 0x31, 0x2c, 0x32, 0x0a, 0x00,
            0xbe, 0x9c, 0xbd, 0x49, 0xb5, 0x12, 0x2a, 0xfe, 0x00, 0x01, 0x20, 0x08, 0xbb, 0x19, 0xd9, 0xbb, 0x1f, 0xb6,
            0xf3, 0x7d, 0x01, 0x00, 0x00, 0x00, 0x00, 0x04, 0x59, 0x5a,
        ];
        for bytes in [[gzip(), gzip()].concat(), zstd::encode_all(&text.repeat(2)[..], 1).unwrap()] {
            assert!(dialect("").wants_copy(&bytes));
            assert_eq!(copied("", &bytes).as_deref(), Ok("a,b\n1,2\na,b\n1,2\n"));
            assert!(copied("", &bytes[..bytes.len() - 6]).is_err(), "it is cut off");
        }
        assert_eq!(copied("", &bzip2.finish().unwrap()).as_deref(), Ok("a,b\n1,2\n"));
        assert_eq!(copied("", &xz).as_deref(), Ok("a,b\n1,2\n"));
        assert!(copied("", &xz[..40]).is_err(), "it is cut off");
    }

    #[test]
    fn arrays_become_lines() {
        let lines = |text: &str| copied("", text.as_bytes());
        assert_eq!(lines("[]").as_deref(), Ok("\n"));
        let array = " [ {\"a\": [1, {\"b\": \"],\\\" }\"}]},\n{\"a\" : 2} , 3 ]\n";
        assert_eq!(lines(array).as_deref(), Ok("{\"a\":[1,{\"b\":\"],\\\" }\"}]}\n{\"a\":2}\n3\n"));
        assert!(lines("[{\"a\":1}").unwrap_err().contains("cut off"));
        assert!(lines("[{\"a\":1}] {}").unwrap_err().contains("data after the end"));
        assert!(!is_json_array(b"[1,2]\n") && !is_json_array(b"{}\n"));
    }
}
