//! Converts compressed text, other encodings and other CSV dialects into the format that workers read: UTF-8, a header,
//! RFC 4180 quoting, and one JSON object per line.

use super::frames::ZstdFrames;
use super::guesses::{LayoutGuesses, split_null_warning};
use super::json::{EnvelopeGuess, JsonRows, empty_array_key, is_json_array, is_lines_extension};
use super::options::TableUse;
use super::rewrite::rewrite;
use bzip2::bufread::MultiBzDecoder;
use encoding_rs::{Encoding, UTF_8, UTF_16BE, UTF_16LE, WINDOWS_1252};
use encoding_rs_io::DecodeReaderBytesBuilder;
use flate2::bufread::MultiGzDecoder;
use lzma_rust2::XzReader;
use quipu_calc::table::{TextLayout, delimiter_for_width};
use quipu_spec::job::{DateOrder, NumberFormat, TableFormat};
use std::io::{self, BufRead, BufReader, BufWriter, Read, Write};
use std::str::Utf8Error;
use std::sync::{Arc, OnceLock};

/// The number of bytes at the start of a file that are sampled to detect its format.
pub(super) const HEAD_BYTES: usize = 64 * 1024;
pub(super) const BOM: &[u8] = b"\xef\xbb\xbf";
/// The maximum number of skipped lines that a copy replaces by empty ones. Its header must be in its first bytes.
const SKIPPED_LINES_MAX: u64 = 10_000;
/// The memory limit of the xz decoder, in KiB. It is somewhat more than decoding the highest xz preset needs.
const XZ_MEMORY_KIB: u32 = 256 * 1024;

/// How a text table deviates from UTF-8 CSV with a header. Any deviation requires a temporary copy of the file, except
/// for the options that only describe how cell values are spelled.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Dialect {
    /// The first row is data, and the columns are named `c1`, `c2` and so on.
    pub no_header: bool,
    /// The column names of a table without a header.
    pub names: Vec<String>,
    /// The number of lines to skip at the start; if `None`, titles above the header are detected.
    pub skip_lines: Option<u64>,
    /// The number of rows to skip at the end of each file.
    pub skip_footer: u8,
    /// Lines that begin with this byte are skipped.
    pub comment: Option<u8>,
    /// The quote character of fields. `None` means the default, `"`.
    pub quote: Option<Quote>,
    /// Pad short rows with empty fields.
    pub pad: bool,
    /// Field values that mean null, such as `NA`.
    pub null: Vec<String>,
    /// The decimal separator. It is detected if both `decimal` and `thousands` are `None`.
    pub decimal: Option<u8>,
    /// The thousands separator; if `None`, it is `.` where `decimal` is a comma.
    pub thousands: Option<u8>,
    /// The order of dates such as `01/02/2025`; detected if `None`.
    pub date_order: Option<DateOrder>,
    /// Remove the whitespace around string cells, even if the header's names have none around them.
    pub trim: bool,
    /// The top-level key of a JSON document that holds the array of rows; detected if `None`. If it is empty, the
    /// top-level objects are the rows.
    pub json_key: Option<String>,
    /// The text encoding; if `None`, UTF-8, or UTF-16 if the first bytes show it.
    pub encoding: Option<TextEncoding>,
}

/// The context for detecting a file's layout, besides its bytes and its dialect.
pub(super) struct FileFacts<'a> {
    /// Returns the file's format, given its first decoded bytes, or `None` if it is not a table.
    pub(super) format: &'a dyn Fn(&[u8]) -> Option<TableFormat>,
    pub(super) delimiter: Option<u8>,
    /// Whether the file is CSV that a manifest lists. It then has `delimiter`, a header and nothing but rows.
    pub(super) is_written: bool,
    /// The file's lowercase extension.
    pub(super) extension: &'a str,
    /// Whether a temporary copy of the file is too costly or not allowed. If so, an unnamed empty last column is kept,
    /// because removing it would need a copy.
    pub(super) avoids_copy: bool,
    pub(super) usage: &'a TableUse,
    /// Returns whether a directory of the file's path gives the column of this name.
    pub(super) is_partition: &'a dyn Fn(&str) -> bool,
}

/// How the rows are arranged in a decoded file.
#[derive(Debug)]
pub(super) enum Arrangement {
    /// A format other than CSV that workers can read without conversion.
    Native(Option<EnvelopeGuess>),
    Csv(TextLayout),
    Json(JsonRows, Option<EnvelopeGuess>),
}

impl Arrangement {
    pub(super) fn delimiter(&self) -> Option<u8> {
        if let Self::Csv(layout) = self { Some(layout.delimiter) } else { None }
    }

    /// Returns the uncertain guesses in the detected layout. `head` is the start of the decoded file.
    pub(super) fn guesses(&self, head: &[u8]) -> LayoutGuesses {
        let head = head.strip_prefix(BOM).unwrap_or(head);
        match self {
            Self::Csv(layout) => LayoutGuesses::new(layout, head),
            Self::Native(None) | Self::Json(JsonRows::Objects, None) => {
                LayoutGuesses { empty_array: empty_array_key(head), ..Default::default() }
            }
            Self::Native(guess) | Self::Json(_, guess) => {
                LayoutGuesses { envelope: guess.clone(), ..Default::default() }
            }
        }
    }
}

type Guessed = Arc<OnceLock<&'static Encoding>>;
/// A closure that writes the converted copy of a file to the given writer.
pub(super) type WriteCopy<'a> = Box<dyn FnOnce(&mut dyn Write) -> io::Result<()> + Send + 'a>;

/// The properties that were detected in a file while its temporary copy was being set up.
pub(super) struct MadeCopy {
    /// The delimiter, if the file is CSV.
    pub(super) delimiter: Option<u8>,
    pub(super) notes: Vec<String>,
    pub(super) guesses: LayoutGuesses,
    /// The encoding that was guessed, unless it is UTF-8. It is known only when the copy is complete.
    pub(super) guessed: Guessed,
    /// Whether every row has the same line number in the copy as in the original file.
    pub(super) keeps_lines: bool,
}

/// The quote character of CSV fields, or `None` if quotes are ordinary text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Quote(pub Option<u8>);

/// The encoding of a text table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TextEncoding {
    /// An encoding that the user named explicitly.
    Named(&'static Encoding),
    /// Detect the encoding: UTF-8, UTF-16 with a byte order mark, or else windows-1252.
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
    fn detect(head: &[u8]) -> Option<Self> {
        match head {
            [0x1f, 0x8b, ..] => Some(Self::Gzip),
            [b'B', b'Z', b'h', ..] => Some(Self::Bzip2),
            [0xfd, b'7', b'z', b'X', b'Z', 0, ..] => Some(Self::Xz),
            _ => ZstdFrames::begin(head).then_some(Self::Zstandard),
        }
    }
}

fn decompress<'a>(source: impl Read + Send + 'a) -> io::Result<(Option<Compression>, Box<dyn Read + Send + 'a>)> {
    let (head, source) = with_head(source)?;
    let compression = Compression::detect(&head);
    let unpacked: Box<dyn Read + Send + 'a> = match compression {
        Some(Compression::Gzip) => Box::new(MultiGzDecoder::new(source)),
        Some(Compression::Zstandard) => Box::new(ZstdFrames::new(source)),
        Some(Compression::Bzip2) => Box::new(MultiBzDecoder::new(source)),
        Some(Compression::Xz) => Box::new(XzReader::new_mem_limit(source, true, XZ_MEMORY_KIB)),
        None => Box::new(source),
    };
    Ok((compression, unpacked))
}

/// Returns the first bytes of `source` after decompression, with UTF-16 converted to UTF-8.
pub(crate) fn decoded_head(source: impl Read) -> io::Result<Vec<u8>> {
    let mut start = Vec::new();
    // This holds the first block of any codec.
    source.take(1 << 20).read_to_end(&mut start)?;
    let (head, _) = with_head(decompress(&start[..])?.1)?;
    Ok(match Encoding::for_bom(&head).map(|(encoding, _)| encoding).or_else(|| unmarked_utf16(&head)) {
        Some(encoding) => encoding.decode(&head).0.into_owned().into_bytes(),
        None => head,
    })
}

/// Reads the first bytes of `source`. Returns them with a reader that yields the whole input, including those bytes.
fn with_head(mut source: impl Read) -> io::Result<(Vec<u8>, impl BufRead)> {
    let mut head = Vec::new();
    source.by_ref().take(HEAD_BYTES as u64).read_to_end(&mut head)?;
    let whole = io::Cursor::new(head.clone()).chain(source);
    Ok((head, BufReader::with_capacity(HEAD_BYTES, whole)))
}

/// Detects UTF-16 without a byte order mark from the zero byte in each ASCII character. Returns the encoding, or `None`
/// if `head` does not look like UTF-16.
fn unmarked_utf16(head: &[u8]) -> Option<&'static Encoding> {
    let (units, _) = head[..head.len().min(256)].as_chunks::<2>();
    let is_half_zero = |side: usize| {
        let ascii = units.iter().filter(|unit| unit[side] == 0 && unit[1 - side].is_ascii()).count();
        units.len() > 1 && 2 * ascii > units.len() && !units.contains(&[0, 0])
    };
    [(1, UTF_16LE), (0, UTF_16BE)].into_iter().find(|(side, _)| is_half_zero(*side)).map(|(_, encoding)| encoding)
}

/// Returns a delimiter that occurs equally often in the header and in each of the first rows.
fn even_delimiter(text: &[u8]) -> Option<u8> {
    const LINES_MAX: usize = 20;
    let lines: Vec<&[u8]> = text.split(|byte| *byte == b'\n').filter(|line| !line.is_empty()).take(LINES_MAX).collect();
    let count = |line: &[u8], sign: u8| line.iter().filter(|byte| **byte == sign).count();
    let (header, rows) = lines.split_first().filter(|(_, rows)| !rows.is_empty())?;
    let is_even = |sign: &u8| header.contains(sign) && rows.iter().all(|row| count(row, *sign) == count(header, *sign));
    b";,|".iter().copied().find(is_even)
}

/// Returns a copy of `text` with the `quote` character replaced by `"`, which layout detection expects. Byte offsets
/// are unchanged.
fn with_standard_quotes(text: &[u8], quote: Option<Quote>) -> Vec<u8> {
    let quote = quote.map_or(Some(b'"'), |Quote(quote)| quote);
    let standard = |byte: &u8| match *byte {
        byte if Some(byte) == quote => b'"',
        b'"' => b'\'',
        byte => byte,
    };
    text.iter().map(standard).collect()
}

impl Dialect {
    fn rewrites_cells(&self) -> bool {
        self.no_header
            || self.pad
            || !(self.names.is_empty() && self.null.is_empty())
            || self.comment.is_some()
            || self.quote.is_some()
            || self.skip_footer > 0
    }

    /// Returns the number format that the `decimal` and `thousands` options specify, or `None` if neither is set.
    pub(super) fn numbers(&self) -> Option<NumberFormat> {
        let partner = |sign: u8| if sign == b'.' { b',' } else { b'.' };
        let decimal = self.decimal.or(self.thousands.map(partner))?;
        Some(NumberFormat { decimal, thousands: self.thousands.unwrap_or(partner(decimal)) })
    }

    /// Returns the dialect for reading a spreadsheet. The quote, number separator and encoding options are cleared,
    /// because spreadsheet cells are typed.
    pub(super) fn for_workbook(&self) -> Self {
        Self { quote: None, decimal: None, thousands: None, encoding: None, ..self.clone() }
    }

    /// Returns whether a file that begins with `head` needs a temporary copy whatever its row layout, because it must
    /// be decompressed, decoded or rewritten.
    fn always_copies(&self, head: &[u8]) -> bool {
        self.rewrites_cells()
            || self.skip_lines > Some(0)
            || self.encoding.is_some()
            || Compression::detect(head).is_some()
            || head.starts_with(b"\xff\xfe")
            || head.starts_with(b"\xfe\xff")
            || unmarked_utf16(head).is_some()
    }

    /// Returns the row layout of a file that begins with `head`, or `None` if workers cannot read the file without a
    /// converted copy.
    ///
    /// # Errors
    /// If the dialect options do not apply to the file's format.
    pub(super) fn in_place(&self, head: &[u8], facts: &FileFacts<'_>) -> io::Result<Option<Arrangement>> {
        if self.always_copies(if facts.is_written { &[] } else { head }) {
            return Ok(None);
        }
        let text = head.strip_prefix(BOM).unwrap_or(head);
        Ok(Some(self.arrangement(text, head.len() < HEAD_BYTES, facts)?).filter(|arrangement| match arrangement {
            Arrangement::Native(_) => true,
            Arrangement::Csv(layout) => layout.start == 0 && layout.width.is_none() && !layout.has_padded_quotes,
            Arrangement::Json(..) => false,
        }))
    }

    /// Detects how a file's rows are laid out from `head`, its first decoded bytes.
    fn arrangement(&self, head: &[u8], is_whole: bool, facts: &FileFacts<'_>) -> io::Result<Arrangement> {
        let format =
            if is_json_array(head) && !facts.is_written { Some(TableFormat::Ndjson) } else { (facts.format)(head) };
        if format.is_some_and(|format| format != TableFormat::Csv)
            && (self.rewrites_cells() || self.numbers().is_some())
        {
            let options =
                "--no-header, --names, --skip-footer, --comment, --quote, --pad, --null, --decimal and --thousands";
            return Err(io::Error::other(format!("it is not a CSV table, and {options} apply only to CSV")));
        }
        let is_named = |name: &str| facts.usage.names(name) && !(facts.is_partition)(name);
        let (rows, guess) = match (format, self.json_key.as_deref()) {
            (Some(TableFormat::Ndjson), None | Some("")) if is_json_array(head) => (Some(JsonRows::Array), None),
            (Some(TableFormat::Ndjson), None) => JsonRows::detect(head, is_lines_extension(facts.extension), &is_named),
            (Some(TableFormat::Ndjson), Some("")) => (JsonRows::for_empty_key(head), None),
            (Some(TableFormat::Ndjson), Some(key)) => {
                (Some(JsonRows::Below { key: key.into(), is_chosen: true }), None)
            }
            (Some(_), Some(_)) => return Err(io::Error::other("it is not JSON, and --json-key applies only to JSON")),
            (Some(TableFormat::Csv), None) => return Ok(Arrangement::Csv(self.layout(head, is_whole, facts))),
            _ => (None, None),
        };
        Ok(match rows {
            Some(rows) => Arrangement::Json(rows, guess),
            None => Arrangement::Native(guess),
        })
    }

    fn layout(&self, head: &[u8], is_whole: bool, facts: &FileFacts<'_>) -> TextLayout {
        if let (true, Some(delimiter)) = (facts.is_written, facts.delimiter) {
            return TextLayout { delimiter, ..TextLayout::default() };
        }
        let is_comment = |line: &&[u8]| self.comment.is_some_and(|sign| line.first() == Some(&sign));
        let lines = head.split_inclusive(|byte| *byte == b'\n').filter(|line| !is_comment(line));
        let uncommented = lines.collect::<Vec<_>>().concat();
        let text = with_standard_quotes(&uncommented, self.quote);
        let is_named = |name: &str| facts.usage.names(name);
        // A `.tsv` file without tabs is read as one column, unless the job names a column that another delimiter would
        // split off the header.
        let header = String::from_utf8_lossy(text.split(|byte| *byte == b'\n').next().unwrap_or_default());
        let is_misnamed = !text.contains(&b'\t') && !is_named(&header) && header.split([',', ';', '|']).any(is_named);
        let is_tsv = facts.extension == "tsv" && !text.starts_with(b"sep=") && !is_misnamed;
        let delimiter = facts.delimiter.or(is_tsv.then_some(b'\t'));
        let decimal = self.numbers().map(|format| format.decimal).filter(|sign| *sign == b',');
        let delimiter = delimiter.or_else(|| delimiter_for_width(&text, is_whole, decimal, self.names.len()));
        let has_usual_header = !self.no_header && self.names.is_empty() && self.quote.is_none();
        let finds_titles = has_usual_header && self.skip_lines.is_none() && self.comment.is_none();
        let mut layout = TextLayout::detect(&text, is_whole, delimiter, decimal, finds_titles.then_some(&is_named));
        if is_tsv && facts.delimiter.is_none() && !text.contains(&b'\t') {
            layout.alternative_delimiter = even_delimiter(&text);
        }
        if head.get(..layout.start) != uncommented.get(..layout.start) {
            layout.start = 0;
        }
        let is_wanted = |width: usize| is_named(&format!("column_{}", width + 1));
        let keeps_columns = |width: &usize| layout.trails_evenly && (facts.avoids_copy || is_wanted(*width));
        layout.width = layout.width.filter(|width| has_usual_header && !keeps_columns(width));
        layout
    }

    /// Reads the start of `source` to detect its compression, encoding and layout. Returns the detected properties, and
    /// a closure that writes the table in the format that workers read.
    ///
    /// # Errors
    /// If the file is damaged or does not match the dialect.
    pub(super) fn begin_copy<'a>(
        &self,
        source: impl Read + Send + 'a,
        facts: &FileFacts<'_>,
    ) -> io::Result<(MadeCopy, WriteCopy<'a>)> {
        let (compression, unpacked) = decompress(source)?;
        let mut notes =
            Vec::from_iter(compression.map(|kind| format!("it is compressed with {kind:?}").to_lowercase()));
        let guessed = Guessed::default();
        let (head, unpacked) = with_head(unpacked)?;
        let unmarked = if Encoding::for_bom(&head).is_none() { unmarked_utf16(&head) } else { None };
        let (unpacked, encoding): (Box<dyn Read + Send + 'a>, _) = match (self.encoding, unmarked) {
            _ if head.starts_with(b"\xff\xfe\0\0") => {
                return Err(io::Error::other("it is UTF-32, which is not supported; save it as UTF-8"));
            }
            (Some(TextEncoding::Named(encoding)), _) => {
                // A byte order mark overrides the option. The decoder does that only for UTF-16.
                (Box::new(unpacked), Some(encoding).filter(|own| *own != UTF_8 && !head.starts_with(BOM)))
            }
            (Some(TextEncoding::Auto), None) => {
                (Box::new(Guessing::new(Box::new(unpacked), Arc::clone(&guessed))), None)
            }
            (_, encoding) => {
                notes.extend(encoding.map(|encoding| format!("it is {}", encoding.name())));
                (Box::new(unpacked), encoding)
            }
        };
        let decoded = DecodeReaderBytesBuilder::new()
            .encoding(encoding)
            .bom_override(true)
            .strip_bom(true)
            .utf8_passthru(true)
            .build(unpacked);
        let (head, mut decoded) = with_head(Readable { source: decoded, encoding, matched: 0, lines: 0 })?;
        let line_end = if head.contains(&b'\r') && !head.contains(&b'\n') { b'\r' } else { b'\n' };
        let mut skipped = 0;
        while skipped < self.skip_lines.unwrap_or(0) && decoded.skip_until(line_end)? > 0 {
            skipped += 1;
        }
        let (head, mut text) = with_head(decoded)?;
        let arrangement = self.arrangement(&head, head.len() < HEAD_BYTES, facts)?;
        let is_rewritten = match &arrangement {
            Arrangement::Native(_) => false,
            Arrangement::Json(rows, _) => {
                if let JsonRows::Below { key, is_chosen: false } = rows {
                    notes.push(format!("its rows are those under the key {key:?}"));
                }
                true
            }
            Arrangement::Csv(layout) => {
                notes.extend(layout.width.map(|_| "the delimiters at the ends of its lines are ignored".to_owned()));
                self.rewrites_cells() || layout.width.is_some() || layout.has_padded_quotes
            }
        };
        let keeps_lines = match arrangement {
            Arrangement::Csv(_) => {
                let is_header = |line: &[u8]| !line.trim_ascii().is_empty() && line.first() != self.comment.as_ref();
                let is_header_near =
                    skipped <= SKIPPED_LINES_MAX && head.split(|byte| *byte == line_end).any(is_header);
                is_header_near && !self.no_header && self.names.is_empty()
            }
            _ => skipped == 0 && !is_rewritten,
        };
        let (delimiter, mut guesses) = (arrangement.delimiter(), arrangement.guesses(&head));
        guesses.warnings.extend(delimiter.and_then(|delimiter| split_null_warning(&self.null, &head, delimiter)));
        let (made, dialect) = (MadeCopy { delimiter, notes, guesses, guessed, keeps_lines }, self.clone());
        let write = move |out: &mut dyn Write| {
            let mut out = BufWriter::with_capacity(HEAD_BYTES, out);
            match arrangement {
                Arrangement::Native(_) => drop(io::copy(&mut text, &mut out)?),
                Arrangement::Json(rows, _) => rows.write_lines(text, &mut out)?,
                Arrangement::Csv(layout) => {
                    io::copy(&mut text.by_ref().take(layout.start as u64), &mut io::sink())?;
                    // Empty lines replace the skipped ones, so that the rows keep their line numbers.
                    if keeps_lines {
                        let titles = head[..layout.start].iter().filter(|byte| **byte == b'\n').count();
                        out.write_all(&b"\n".repeat(skipped as usize + titles))?;
                    }
                    if is_rewritten {
                        rewrite(&dialect, layout, &mut text, &mut out)?;
                    } else {
                        io::copy(&mut text, &mut out)?;
                    }
                }
            }
            out.flush()
        };
        Ok((made, Box::new(write)))
    }
}

/// A reader that guesses the encoding. UTF-8, and UTF-16 with a byte order mark, pass through unchanged; anything else
/// is decoded as windows-1252. The guess is made at the first non-ASCII byte, because ASCII is the same in UTF-8 and
/// windows-1252.
struct Guessing<'a> {
    source: BufReader<Box<dyn Read + Send + 'a>>,
    is_chosen: bool,
    guessed: Guessed,
}

impl<'a> Guessing<'a> {
    fn new(source: Box<dyn Read + Send + 'a>, guessed: Guessed) -> Self {
        Self { source: BufReader::with_capacity(HEAD_BYTES, source), is_chosen: false, guessed }
    }

    fn choose(&mut self) -> io::Result<()> {
        let (head, rest) = with_head(std::mem::replace(&mut self.source, BufReader::new(Box::new(io::empty()))))?;
        let is_cut = |error: Utf8Error| error.error_len().is_none() && head.len() == HEAD_BYTES;
        let is_unicode = Encoding::for_bom(&head).is_some() || str::from_utf8(&head).err().is_none_or(is_cut);
        let encoding = (!is_unicode).then(|| *self.guessed.get_or_init(|| WINDOWS_1252));
        let decoded = DecodeReaderBytesBuilder::new().encoding(encoding).bom_sniffing(false).build(rest);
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

/// A reader that fails if the decoded text contains U+FFFD, which the decoder emits for bytes that are invalid in the
/// encoding.
struct Readable<R> {
    source: R,
    encoding: Option<&'static Encoding>,
    /// How many bytes of the UTF-8 sequence for U+FFFD have just been read, so that the sequence is found across reads.
    matched: usize,
    /// The number of line feeds in earlier reads.
    lines: usize,
}

impl<R: Read> Read for Readable<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        const REPLACED: &[u8] = "\u{fffd}".as_bytes();
        let count = self.source.read(buffer)?;
        let Some(encoding) = self.encoding else { return Ok(count) };
        let first = if self.matched > 0 { Some(0) } else { memchr::memchr(REPLACED[0], &buffer[..count]) };
        let lines_before = |at: usize| self.lines + memchr::memchr_iter(b'\n', &buffer[..at]).count();
        for (byte, at) in buffer[..count].iter().zip(0..).skip(first.unwrap_or(count)) {
            self.matched =
                if *byte == REPLACED[self.matched] { self.matched + 1 } else { usize::from(*byte == REPLACED[0]) };
            if self.matched == REPLACED.len() {
                return Err(io::Error::other(format!(
                    "some bytes in line {} are not valid {}; set the encoding with --encoding",
                    lines_before(at) + 1,
                    encoding.name()
                )));
            }
        }
        self.lines = lines_before(count);
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quipu_calc::table::RECORD_BYTES_MAX;

    /// Builds a dialect from options as the command line spells them.
    fn dialect(options: &str) -> Dialect {
        let mut dialect = Dialect::default();
        for option in options.split("--").skip(1).map(str::trim) {
            let (name, value) = option.split_once(' ').unwrap_or((option, ""));
            let byte = value.bytes().next();
            match name {
                "no-header" => dialect.no_header = true,
                "names" => dialect.names = value.split(',').map(Into::into).collect(),
                "skip-lines" => dialect.skip_lines = value.parse().ok(),
                "skip-footer" => dialect.skip_footer = value.parse().unwrap(),
                "json-key" => dialect.json_key = Some(value.into()),
                "comment" => dialect.comment = byte,
                "quote" if value == "none" => dialect.quote = Some(Quote(None)),
                "quote" => dialect.quote = Some(Quote(byte)),
                "pad" => dialect.pad = true,
                "null" => dialect.null = value.split(',').map(Into::into).collect(),
                "decimal" => dialect.decimal = byte,
                "encoding" => dialect.encoding = Some(TextEncoding::for_label(value).unwrap()),
                _ => panic!("unknown option {name}"),
            }
        }
        dialect
    }

    fn copied(options: &str, bytes: &[u8]) -> Result<String, String> {
        let format = |head: &[u8]| Some(if head.starts_with(b"{") { TableFormat::Ndjson } else { TableFormat::Csv });
        let (usage, mut text) = (&TableUse::default(), Vec::new());
        let facts = FileFacts {
            format: &format,
            delimiter: None,
            is_written: false,
            extension: "",
            avoids_copy: false,
            usage,
            is_partition: &|_| false,
        };
        dialect(options)
            .begin_copy(bytes, &facts)
            .and_then(|(_, write)| write(&mut text))
            .map_err(|error| error.to_string())?;
        Ok(String::from_utf8(text).unwrap())
    }

    #[test]
    fn csv_dialects_are_converted_to_standard_csv() {
        for (options, from, to) in [
            ("--no-header", "1,2\n3,4\n", "c1,c2\n1,2\n3,4\n"),
            ("--names a,b", "1,2\n3,4\n", "a,b\n1,2\n3,4\n"),
            ("--skip-lines 2", "made by\n\na,b\n1,2\n", "\n\na,b\n1,2\n"),
            ("--skip-lines 2", "made by\r\ra,b\r1,2\r", "\n\na,b\r1,2\r"),
            ("--skip-lines 2", "made by\r\n\r\na,b\r\n", "\n\na,b\r\n"),
            ("--skip-lines 1 --names x", "7\n1\n", "x\n1\n"),
            ("--comment #", "# one\na,b\n#two\n1,2\n", "\na,b\n\n1,2\n"),
            ("--comment #", "a,b\r\n#two\r\n\r\n1,\"x\r\ny\"\r\n2,z\r\n", "a,b\r\n\r\n\r\n1,\"x\r\ny\"\r\n2,z\r\n"),
            ("--pad", "a,b\n\" \",1\n\"\n\", \n\" \"\n", "a,b\n\" \",1\n\"\n\", \n\" \",\n"),
            ("--comment #", "a,b\n#,\"x\n1,2\n#,\"", "a,b\n\n1,2\n"),
            ("--quote ' --comment #", "a,b\n#,'x\n'it''s','\"'", "a,b\n\n\"it's\",\"\"\"\""),
            ("--quote '", "a,b\n'x' y,'x'\"y\n", "a,b\n\"x\" y,\"x\"\"y\"\n"),
            ("--quote '", "a,b\n'1,5',2\n", "a,b\n\"1,5\",2\n"),
            ("--quote ' --names a,b,c", "1,'x,y','u;v'\n2,z,'w;'\n", "a,b,c\n1,\"x,y\",\"u;v\"\n2,z,\"w;\"\n"),
            ("--quote none", "a;b\n\"x;2\n\"y;3\n", "a;b\n\"\"\"x\";2\n\"\"\"y\";3\n"),
            ("--quote none", "a,b\n\"x,2\n", "a,b\n\"\"\"x\",2\n"),
            ("--pad", "a,b,c\n1\n2,3\n4,5,6\n", "a,b,c\n1,,\n2,3,\n4,5,6\n"),
            ("--null NA,-", "a,b\nNA,-\nNAN, NA \n", "a,b\n\"\",\nNAN,\n"),
            ("--decimal , --no-header", "1,5;2,5\n3,5;4,5\n", "c1;c2\n1,5;2,5\n3,5;4,5\n"),
            ("--null NA", "a,b\r\n\"1.10\",\"x\"\"\"\r\n , \r\n", "a,b\r\n\"1.10\",\"x\"\"\"\r\n , \r\n"),
            ("", "{\"a\":1}\r{\"a\":\"x y\"}\r", "{\"a\":1}\n{\"a\":\"x y\"}\n"),
            ("", "{\"a\":1}\r{\"a\":2\r{\"a\":3}", "{\"a\":1}\n{\"a\":2\n{\"a\":3}"),
            ("--skip-footer 2", "a\n1\n2\n\n3\n", "a\n1\n"),
            ("", "Title\n\na,b\n1,2\n", "\n\na,b\n1,2\n"),
            ("", "a,b\n1,2,\n3,,\n", "a,b\n1,2\n3,\n"),
            ("", "a, b\n1, \"x, y\"\n", "a,b\n1,\"x, y\"\n"),
            ("--comment #", "# a, b\na;b\n1;2\n", "\na;b\n1;2\n"),
            ("--comment #", "a\n1\n#x", "a\n1\n"),
            ("--pad", "a;b;c\n1;2\n1;2;3\n", "a;b;c\n1;2;\n1;2;3\n"),
            ("--pad --names x,y,z", "1,2\n1,2,3\n", "x,y,z\n1,2,\n1,2,3\n"),
        ] {
            assert_eq!(copied(options, from.as_bytes()).as_deref(), Ok(to), "{options}");
        }
        assert_eq!(copied("--names a,b", b"1\n").unwrap_err(), "--names has 2 names, but the first row has 1 cells");
        assert!(copied("--null NA", b"{\"a\":1}\n").unwrap_err().contains("not a CSV table"));
    }

    #[test]
    fn overlong_record_with_an_unclosed_quote_is_rejected() {
        let mut bytes = b"a,b\n1,\"2\n".to_vec();
        bytes.extend(b"x,y\n".repeat(RECORD_BYTES_MAX as usize / 2));
        assert!(copied("--null NA", &bytes).unwrap_err().contains("is a quote never closed?"));
    }

    #[test]
    fn text_encodings_are_converted_to_utf_8() {
        assert_eq!(copied("--encoding latin1", b"caf\xe9\n").as_deref(), Ok("café\n"));
        let utf_16: Vec<u8> = "\u{feff}é\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert_eq!(copied("", &utf_16).as_deref(), Ok("é\n"), "the magic bytes identify the format");
        let unmarked: Vec<u8> = "a,é\n".encode_utf16().flat_map(u16::to_be_bytes).collect();
        assert_eq!(copied("", &unmarked).as_deref(), Ok("a,é\n"));
        assert!(copied("--encoding shift_jis", b"a\xff\xfe,1\n").unwrap_err().contains("not valid Shift_JIS"));
        let late = [&b"1,x\n".repeat(60_000)[..], b"2,\x81 \n"].concat();
        assert!(copied("--encoding shift_jis", &late).unwrap_err().contains("in line 60001 "));
        assert_eq!(TextEncoding::for_label("klingon"), None);
    }

    #[test]
    fn encoding_is_guessed_at_first_non_ascii_byte() {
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
    fn compression_is_detected_by_magic_bytes() {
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
            assert!(dialect("").always_copies(&bytes));
            assert_eq!(copied("", &bytes).as_deref(), Ok("a,b\n1,2\na,b\n1,2\n"));
            assert!(copied("", &bytes[..bytes.len() - 6]).is_err(), "it is cut off");
        }
        assert_eq!(copied("", &bzip2.finish().unwrap()).as_deref(), Ok("a,b\n1,2\n"));
        assert_eq!(copied("", &xz).as_deref(), Ok("a,b\n1,2\n"));
        assert!(copied("", &xz[..40]).is_err(), "it is cut off");
    }

    #[test]
    fn array_under_a_json_key_is_converted_to_json_lines() {
        let document = br#"{"n":2,"tags":["x"],"data":[{"a":[{}]},{"a":2}],"meta":{"b":[{}]}}"#;
        assert_eq!(copied("", document).as_deref(), Ok("{\"a\":[{}]}\n{\"a\":2}\n"));
        let two = br#"{"x":[{"a":1}],"y":[{"a":2}]}"#;
        assert!(copied("", two).unwrap_err().ends_with("--json-key takes one of: x, y"));
        assert_eq!(copied("--json-key y", two).as_deref(), Ok("{\"a\":2}\n"));
        let lines = "{\"x\":[{\"a\":1}]}\n{\"x\":[]}\n";
        assert_eq!(copied("", lines.as_bytes()).as_deref(), Ok(lines));
    }

    #[test]
    fn indented_json_objects_are_converted_to_json_lines() {
        assert_eq!(copied("", b"{\n \"a\": 1\n}\n{\n \"a\": 2\n}").as_deref(), Ok("{\"a\":1}\n{\"a\":2}\n"));
    }

    #[test]
    fn json_array_is_converted_to_json_lines() {
        let lines = |text: &str| copied("", text.as_bytes());
        assert_eq!(lines("[]").as_deref(), Ok("\n"));
        let array = " [ {\"a\": [1, {\"b\": \"],\\\" }\"}]},\n{\"a\" : 2} , 3 ]\n";
        assert_eq!(lines(array).as_deref(), Ok("{\"a\":[1,{\"b\":\"],\\\" }\"}]}\n{\"a\":2}\n3\n"));
        assert_eq!(lines("[{\"a\": 1 \n2} {\"a\": 3}]").as_deref(), Ok("{\"a\":1 2}\n{\"a\":3}\n"));
        assert!(lines("[{\"a\":1}").unwrap_err().contains("cut off"));
        assert!(lines("[{\"a\":1}] {}").unwrap_err().contains("data after the end"));
        assert!(!is_json_array(b"[1,2]\n") && !is_json_array(b"{}\n"));
    }
}
