use super::{RecordIndex, RecordIndexer};
use crate::{RECORD_BYTES_MAX, TableError};
use proptest::prelude::{ProptestConfig, any, prop_assert_eq, prop_oneof, proptest};
use proptest::strategy::{Just, Strategy};
use proptest::string::string_regex;
use quipu_spec::BLOCK_ROWS;
use quipu_spec::job::TableFormat;

fn index_in(format: TableFormat, chunks: &[&[u8]]) -> Result<RecordIndex, TableError> {
    let mut indexer = RecordIndexer::with_format(format, b',')?;
    for chunk in chunks {
        indexer.push(chunk)?;
    }
    indexer.finish()
}

/// Returns the start of each record after the header, according to the csv crate. Lines with only blanks and delimiters
/// are skipped.
fn csv_crate(bytes: &[u8]) -> Vec<u64> {
    let mut reader = csv::ReaderBuilder::new().has_headers(false).flexible(true).from_reader(bytes);
    let mut starts = Vec::new();
    let mut record = csv::ByteRecord::new();
    while reader.read_byte_record(&mut record).unwrap() {
        // The crate reports where its search began, which may be before blank lines and the BOM.
        let mut start = record.position().unwrap().byte() as usize;
        if start == 0 && bytes.starts_with(b"\xef\xbb\xbf") {
            start = 3;
        }
        start += bytes[start..].iter().take_while(|byte| matches!(byte, b'\n' | b'\r')).count();
        if bytes[start..].iter().find(|byte| !b", \t".contains(byte)).is_some_and(|byte| !b"\r\n".contains(byte)) {
            starts.push(start as u64);
        }
    }
    starts.into_iter().skip(1).collect()
}

/// Splits `bytes` at positions derived from `cuts`.
fn split_at_cuts<'a>(bytes: &'a [u8], cuts: &[usize]) -> Vec<&'a [u8]> {
    let mut rest = bytes;
    let mut chunks = Vec::new();
    for cut in cuts {
        let (chunk, tail) = rest.split_at(cut % (rest.len() + 1));
        chunks.push(chunk);
        rest = tail;
    }
    chunks.push(rest);
    chunks
}

#[test]
fn block_offset_points_at_first_record() {
    let mut text = String::from("\u{feff}a,b\r\n\r\n");
    let mut starts = Vec::new();
    let rows = 2 * BLOCK_ROWS + 5;
    for row in 0..rows {
        if row % BLOCK_ROWS == 0 {
            starts.push(text.len() as u64);
        }
        text.push_str(&format!("{row},\"x\n\"\"{row}\"\r\n"));
        if row % 7 == 0 {
            text.push('\n');
            // A blank line before a block belongs to the block before.
        }
    }
    let bytes = text.as_bytes();
    // Blank lines move the starts of later records only.
    let expected: Vec<u64> = starts
        .iter()
        .map(|start| {
            let start = *start as usize;
            (start + bytes[start..].iter().take_while(|byte| matches!(byte, b'\n' | b'\r')).count()) as u64
        })
        .collect();
    let whole = index_in(TableFormat::Csv, &[bytes]).unwrap();
    assert_eq!(whole, RecordIndex { blocks: expected, records: rows, bytes: bytes.len() as u64 });
    let bytewise: Vec<&[u8]> = bytes.chunks(1).collect();
    assert_eq!(index_in(TableFormat::Csv, &bytewise).unwrap(), whole);

    assert_eq!(whole.range(0, BLOCK_ROWS), Some(whole.blocks[0]..whole.blocks[1]));
    assert_eq!(whole.range(BLOCK_ROWS, BLOCK_ROWS + 5), Some(whole.blocks[1]..whole.bytes));
    assert_eq!(whole.range(0, rows), Some(whole.blocks[0]..whole.bytes));
    for (first, rows) in [(1, BLOCK_ROWS), (0, 5), (0, 0), (0, rows + 1), (3 * BLOCK_ROWS, 1), (0, u64::MAX)] {
        assert_eq!(whole.range(first, rows), None, "{first} {rows}");
    }
}

#[test]
fn block_offsets_are_known_before_the_file_ends() {
    let mut indexer = RecordIndexer::with_format(TableFormat::Ndjson, b',').unwrap();
    indexer.push("{}\n".repeat(4096).as_bytes()).unwrap();
    assert_eq!(indexer.offsets(), [0]);
    indexer.push(b" \n{").unwrap();
    assert_eq!((indexer.offsets(), indexer.records()), (&[0, 3 * 4096 + 2][..], 4097));
}

#[test]
fn files_without_rows_have_no_blocks() {
    for text in ["", "a,b", "a,b\n", "\n\n", "\u{feff}", "\u{feff}a\n\n"] {
        let index = index_in(TableFormat::Csv, &[text.as_bytes()]).unwrap();
        assert_eq!((index.records, index.blocks.len()), (0, 0), "{text:?}");
        assert_eq!(index.range(0, 0), None);
    }
    assert_eq!(index_in(TableFormat::Ndjson, &[b"\xef\xbb", b"\xbf \r\n"]).unwrap().records, 0);
}

#[test]
fn incomplete_byte_order_mark_is_read_as_text() {
    assert_eq!(index_in(TableFormat::Csv, &[b"\xef", b"\xbb\n1\n"]).unwrap().blocks, [3]);
    assert_eq!(index_in(TableFormat::Csv, &[b"\xef", b"\xbb"]).unwrap().records, 0);
    assert_eq!(index_in(TableFormat::Ndjson, &[b"\xef"]).unwrap().records, 1);
}

#[test]
fn error_for_an_oversized_record_names_its_row() {
    let long = vec![b'x'; RECORD_BYTES_MAX as usize];
    let error = index_in(TableFormat::Csv, &[b"a\n1\n\"2\n\n\"\n\"open\n", &long]).unwrap_err().to_string();
    assert_eq!(
        error,
        "row 3, which begins at line 6, is longer than 16777216 bytes; a quote is opened and never closed"
    );
    let many = format!("a\n{}\"open\n", "\"x\n\",1\r\n\n".repeat(5000));
    let error = index_in(TableFormat::Csv, &[many.as_bytes(), &long]).unwrap_err().to_string();
    assert!(error.starts_with("row 5001, which begins at line 15002, is longer"), "{error}");
    let error = index_in(TableFormat::Csv, &[b"\n", &long, b"y\n1\n"]).unwrap_err().to_string();
    assert!(error.starts_with("the header, which begins at line 2, is longer"), "{error}");
    assert!(index_in(TableFormat::Csv, &[&long, b"\n1\n"]).is_ok());
    assert!(
        index_in(TableFormat::Ndjson, &[b"{}\n", &long, b"x"]).unwrap_err().to_string().starts_with("row 2, which")
    );
}

#[test]
fn error_for_an_oversized_block_names_its_rows() {
    let mut line = vec![b'x'; RECORD_BYTES_MAX as usize - 1];
    line.push(b'\n');
    let mut indexer = RecordIndexer::with_format(TableFormat::Csv, b',').unwrap();
    indexer.push(b"a\n").unwrap();
    let error = (0..20).find_map(|_| indexer.push(&line).err()).unwrap().to_string();
    assert!(error.starts_with("rows 1 to 17 take more than 268435456 bytes"), "{error}");
}

#[test]
fn reserved_delimiters_are_refused() {
    for delimiter in [b'"', b'\n', b'\r', 0, 0xe9] {
        assert!(RecordIndexer::with_format(TableFormat::Csv, delimiter).is_err());
    }
}

fn arbitrary_csv() -> impl Strategy<Value = Vec<u8>> {
    let chunk = prop_oneof![
        8 => string_regex("[\",\r\nab]{0,12}").unwrap().prop_map(String::into_bytes),
        1 => Just(b"\xef\xbb\xbf".to_vec()),
        1 => Just(b"\xef\xbb".to_vec()),
        2 => Just(b"\"\"".to_vec()),
        2 => Just(b"\r\n".to_vec()),
        2 => string_regex("[, \t]{0,3}|[, ]{60,70}").unwrap().prop_map(String::into_bytes),
        1 => string_regex("[a-z]{20,70}").unwrap().prop_map(String::into_bytes),
    ];
    proptest::collection::vec(chunk, 0..12).prop_map(|chunks| chunks.concat())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]
    #[test]
    fn indexer_counts_the_same_records_as_the_csv_crate(
        text in arbitrary_csv(),
        cuts in proptest::collection::vec(any::<usize>(), 0..6),
    ) {
        let expected = csv_crate(&text);
        let index = index_in(TableFormat::Csv, &split_at_cuts(&text, &cuts)).unwrap();
        prop_assert_eq!(index.records, expected.len() as u64);
        prop_assert_eq!(index.blocks.first(), expected.first());
        prop_assert_eq!(index.bytes, text.len() as u64);
    }

    #[test]
    fn csv_indexer_state_does_not_depend_on_chunk_size(
        text in "(a{1,70}|[ ,]{1,70}|\n|\r\n|,\"|\"){0,60}",
        stride in proptest::sample::select(vec![1, 2, 8]),
    ) {
        let index = |chunk_bytes: usize| {
            let mut indexer = RecordIndexer::with_format(TableFormat::Csv, b',').unwrap().starting_at(0, stride);
            text.as_bytes().chunks(chunk_bytes).for_each(|chunk| indexer.push(chunk).unwrap());
            format!("{indexer:?}")
        };
        prop_assert_eq!(index(256), index(63));
    }

    #[test]
    fn json_records_are_non_blank_lines(text in "[ \t\r\n{}a]{0,60}", cuts in proptest::collection::vec(any::<usize>(), 0..6)) {
        let blank = |line: &str| line.chars().all(|c| matches!(c, ' ' | '\t' | '\r'));
        let records = text.split('\n').filter(|line| !blank(line)).count() as u64;
        let index = index_in(TableFormat::Ndjson, &split_at_cuts(text.as_bytes(), &cuts)).unwrap();
        prop_assert_eq!(index.records, records);
        let first = text.find(|c: char| !matches!(c, ' ' | '\t' | '\r' | '\n')).map(|start| start as u64);
        prop_assert_eq!(index.blocks.first().copied(), first);
    }
}

/// With many short records, the start of every block must agree, not only that of the first.
#[test]
fn block_offsets_match_record_offsets_of_the_csv_crate() {
    let fragments = ["a,b\n", "\"x\ny\",\"\"\"\"\r\n", "\r1\"2,3\n\n", "\"p\"q\",r\r", "\"\n\",\n"];
    let text: String = (0..9_000).map(|i| fragments[(i * 7 + i / 11) % fragments.len()]).collect();
    let expected: Vec<u64> = csv_crate(text.as_bytes()).into_iter().step_by(BLOCK_ROWS as usize).collect();
    let chunks: Vec<&[u8]> = text.as_bytes().chunks(4093).collect();
    assert_eq!(index_in(TableFormat::Csv, &chunks).unwrap().blocks, expected);
    assert!(expected.len() > 2);
}
