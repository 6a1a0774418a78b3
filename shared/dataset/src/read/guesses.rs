//! Warnings about the detected layout of a text file, and about options that may be misread.

use super::json::EnvelopeGuess;
use quipu_calc::table::{CsvCursor, HeaderDoubt, TextLayout, is_identifier};

/// The maximum number of characters of a line that a warning shows.
const SHOWN_CHARS_MAX: usize = 40;
/// The maximum number of column names that a warning lists when it suggests `--names`.
const SHOWN_NAMES_MAX: usize = 10;

/// The uncertain guesses about the layout of one file.
#[derive(Clone, Debug, Default)]
pub(super) struct LayoutGuesses {
    /// The number of lines above the header.
    pub(super) lines_above: usize,
    /// The first line above the header, if it was skipped as a title.
    pub(super) title: Option<String>,
    /// The warnings about the guessed header and delimiter, except for the warning about a skipped title.
    pub(super) warnings: Vec<String>,
    pub(super) envelope: Option<EnvelopeGuess>,
    /// If the file is one JSON object that is read as a row, the key of an empty array that may be meant as its rows.
    pub(super) empty_array: Option<String>,
}

fn count_lines(text: &[u8]) -> usize {
    let count = |end: u8| text.iter().filter(|byte| **byte == end).count();
    count(b'\n').max(count(b'\r'))
}

fn first_line(text: &[u8]) -> String {
    let mut lines = text.split(|byte| b"\r\n".contains(byte));
    let line = lines.find(|line| !(line.trim_ascii().is_empty() || line.starts_with(b"sep=")));
    String::from_utf8_lossy(line.unwrap_or_default()).into_owned()
}

fn shown(text: &[u8]) -> String {
    let line = first_line(text);
    let cut = if line.chars().count() > SHOWN_CHARS_MAX { "..." } else { "" };
    format!("{:?}{cut}", line.chars().take(SHOWN_CHARS_MAX).collect::<String>())
}

impl LayoutGuesses {
    /// Collects the uncertain guesses in `layout`, which was detected in the text `head`.
    pub(super) fn new(layout: &TextLayout, head: &[u8]) -> Self {
        let (above, table) = head.split_at(layout.start);
        let blank = table.iter().take_while(|byte| b"\r\n".contains(byte)).count();
        let lines_above = count_lines(&head[..layout.start + blank]);
        let header = layout.header_doubt.and_then(|doubt| match doubt {
            HeaderDoubt::BelowTitle => None,
            HeaderDoubt::MayBeTitle(offset) => {
                let lines = count_lines(&head[..offset]);
                Some(format!(
                    "{} is taken as the header, but may be a title; --skip-lines 0 confirms the header, and --skip-lines {lines} takes {} instead",
                    shown(table),
                    shown(&head[offset..])
                ))
            }
            HeaderDoubt::LacksRowNames => {
                let line = first_line(table);
                let names: Vec<&str> = line.split(char::from(layout.delimiter)).map(|name| name.trim_matches(['"', ' '])).collect();
                let is_short = names.len() <= SHOWN_NAMES_MAX && names.iter().all(|name| is_identifier(name));
                let names = if is_short { names.join(",") } else { "NAME,..".to_owned() };
                Some(format!(
                    "each row has one field more than the header; if that is a row name, give --skip-lines {} --names row,{names}",
                    lines_above + 1
                ))
            }
            HeaderDoubt::MayBeData => Some(format!(
                "{} is taken as the header, but looks like a row; --no-header reads it as one, and --skip-lines 0 confirms the header",
                shown(table)
            )),
        });
        let delimiter = layout.alternative_delimiter.map(|other| {
            let (own, other) = (char::from(layout.delimiter), char::from(other));
            format!("the columns are split at {own:?}, but {other:?} fits too; --delimiter {own:?} confirms that, and --delimiter {other:?} takes the other")
        });
        let title = (layout.header_doubt == Some(HeaderDoubt::BelowTitle)).then(|| shown(above));
        Self { lines_above, title, warnings: header.into_iter().chain(delimiter).collect(), ..Self::default() }
    }
}

/// Returns a warning if two consecutive `nulls` are the halves of a number with a decimal comma in the CSV text `head`.
pub(super) fn split_null_warning(nulls: &[String], head: &[u8], delimiter: u8) -> Option<String> {
    let is_cell = |text: String| {
        let (mut cursor, mut fields) = (CsvCursor::new(head, delimiter), Vec::new());
        while cursor.next_record(&mut fields, usize::MAX).is_some() {
            if fields.iter().any(|field| field.text(head).trim_ascii() == text.as_bytes()) {
                return true;
            }
        }
        false
    };
    let [whole, fraction] = nulls.array_windows().find(|[whole, fraction]| {
        whole.parse::<i64>().is_ok() && fraction.parse::<u64>().is_ok() && is_cell(format!("{whole},{fraction}"))
    })?;
    Some(format!(
        "--null makes {whole} and {fraction} null, but not the cell {whole},{fraction}; for that, give \
         --null={whole}.{fraction} --decimal ,"
    ))
}

/// Returns a single warning about the title lines that were skipped in a table's files. `files` pairs each file's name
/// with its layout guesses.
pub(super) fn title_warning(files: &[(&str, &LayoutGuesses)]) -> Option<String> {
    let (name, title, lines) =
        files.iter().find_map(|(name, own)| Some((name, own.title.as_ref()?, own.lines_above)))?;
    let file = if files.len() > 1 { format!(" of {name}") } else { String::new() };
    let remedy = match files.iter().find(|(_, other)| other.lines_above != lines) {
        None => format!("--skip-lines {lines} confirms that, and --skip-lines 0 skips nothing"),
        Some((other, _)) => format!("remove the title, because --skip-lines {lines} would also apply to {other}"),
    };
    Some(format!("line {}{file} is taken as the header, and {title} is skipped as a title; {remedy}", lines + 1))
}
