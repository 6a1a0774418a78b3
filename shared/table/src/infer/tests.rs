use super::{InferOptions, Inferred, infer, infer_bytes};
use crate::{COLUMNS_MAX, INFER_ROWS_MAX, NOTES_MAX, TableError, check_schema, delimiter_of};
use proptest::prelude::{any, prop_assert, prop_assert_eq, proptest};
use quipu_spec::job::{ColumnType, TableFormat};

fn csv(text: &str) -> Inferred {
    infer(text.as_bytes(), InferOptions::default()).unwrap()
}

fn json(text: &str) -> Inferred {
    infer(text.as_bytes(), InferOptions { format: TableFormat::Ndjson, delimiter: b',' }).unwrap()
}

fn warnings(inferred: &Inferred) -> String {
    inferred.warnings.iter().map(|warning| warning.text.as_str()).collect()
}

/// Returns `name:type` for each column.
fn columns(inferred: &Inferred) -> String {
    let column = |column: &quipu_spec::job::TableColumn| format!("{}:{:?}", column.variable, column.ty).to_lowercase();
    inferred.schema.columns.iter().map(column).collect::<Vec<_>>().join(" ")
}

#[test]
fn inferred_type_fits_all_cells() {
    let inferred = csv("i,f,b,s,mixed,empty,zip\n1,1,true,x,1,,01234\n-2,2.5,false,y,z,  ,56789\n\"\",,,,,,\n");
    assert_eq!(columns(&inferred), "i:int f:float b:boolean s:string mixed:string empty:string zip:string");
    assert_eq!(inferred.rows_seen, 3);
    assert_eq!(
        inferred.notes,
        [
            "column \"empty\" is empty so far, and a string or a float, as the formula takes it; --types empty=int says otherwise",
            "column \"zip\" is taken as string: 1 of 2 cells are numbers, but row 1 holds \"01234\"",
        ]
    );
    assert_eq!(
        warnings(&inferred),
        "column \"mixed\" is taken as string: 1 of 2 cells are numbers, but row 2 holds \"z\"; --types mixed=float \
         --on-error null reads the others"
    );
}

#[test]
fn invalid_or_duplicate_headers_get_valid_variable_names() {
    let inferred = csv("\u{feff}\r\n\"unit \"\"price\"\"\",x,x,,nan\r\n1,2,3,4,5\r\n");
    assert_eq!(columns(&inferred), "unit_price:int x:int x_2:int column_4:int _nan:int");
    let names: Vec<_> = inferred.schema.columns.iter().map(|column| column.name.as_str()).collect();
    assert_eq!(names, ["unit \"price\"", "x", "x", "", "nan"]);
    assert_eq!(
        inferred.notes,
        [
            "column 1 \"unit \\\"price\\\"\": formulas call it unit_price",
            "column 3 \"x\": formulas call it x_2",
            "column 4 \"\": formulas call it column_4",
            "column 5 \"nan\": formulas call it _nan",
        ]
    );
    assert!(check_schema(&inferred.schema).is_ok());
}

#[test]
fn blanks_around_cells_do_not_affect_inferred_types() {
    let inferred = csv("a, b\n1, 2\n3,\t4 \n");
    assert_eq!(columns(&inferred), "a:int b:int");
    assert_eq!(inferred.notes, Vec::<String>::new());
    assert_eq!(inferred.schema.columns[1].name, " b");
}

#[test]
fn user_is_warned_when_a_float_column_rounds_integers() {
    let note = |text: &str| csv(text).notes.concat() + &warnings(&csv(text));
    assert!(note("id\n99999999999999999999\n0.5\n").contains("rounds whole numbers such as \"99999999999999999999\""));
    assert!(note("id\n9007199254740993\n0.5\n").contains("--types id=string"));
    assert_eq!(note("id\n9007199254740993\n"), "");
    assert_eq!(note("id\n1.5\n1e300\n-0\n9007199254740992\n"), "");
}

#[test]
fn integers_beyond_64_bits_are_not_inferred_as_floats() {
    let some = csv("id\n3266119658877827603\n11898508762506083287\n");
    assert_eq!(columns(&some), "id:int");
    assert!(some.notes[0].contains("\"11898508762506083287\" is outside 64 bits: such rows fail"), "{:?}", some.notes);
    let all = csv("id\n11898508762506083287\n-99999999999999999999\n");
    assert_eq!(columns(&all), "id:string");
    assert!(all.notes[0].contains("--types id=float rounds them"), "{:?}", all.notes);
    assert_eq!(columns(&json("{\"id\":3266119658877827603}\n{\"id\":11898508762506083287}")), "id:int");
}

#[test]
fn numeric_header_is_refused() {
    for text in ["1,2.5\n3,4\n", "2020,,2021\n1,2,3\n", "-1e3\n"] {
        let error = infer(text.as_bytes(), InferOptions::default()).unwrap_err();
        assert!(matches!(error, TableError::NumbersAsHeader { .. }), "{text:?}: {error}");
    }
    for text in ["year,2020,2021\n1,2,3\n", "nan\n1\n", "inf,infinity\n1,2\n"] {
        assert_eq!(csv(text).rows_seen, 1, "{text:?}");
    }
}

#[test]
fn detected_delimiter_splits_records_evenly() {
    for (text, delimiter) in [
        ("a,b\n1,2\n", b','),
        ("a;b\n1,5;2,5\n3;4\n", b';'),
        ("a\tb c\n1\t2\n", b'\t'),
        ("a|b\n\"x|y,z\"|2\n", b'|'),
        ("a,b;c\n1,2;3\n", b';'),
        ("a,b;c\nx,y;z\n", b','),
        ("text\nhello; world\n", b','),
        ("a;b\n1;2\n3;4;5\n", b';'),
        ("a,b;c\n1\n", b','),
        ("", b','),
    ] {
        assert_eq!(delimiter_of(text.as_bytes(), true, None), delimiter, "{text:?}");
    }
    assert_eq!(delimiter_of(b"a;b;c\n1;2;3\n4;", false, None), b';', "the last record is cut off");
    assert_eq!(delimiter_of(b"1,5;2,5\n3,5;4,5\n", true, Some(b',')), b';');
}

#[test]
fn number_and_date_formats_are_inferred_only_if_unambiguous() {
    for (text, expected, warning) in [
        ("a;b\n1.200;2,5\n950;1\n", "a:int b:float", ""),
        ("a;b\n1,200;2.5\n", "a:int b:float", ""),
        ("a;b\n1.200;x\n", "a:float b:string", "may separate thousands"),
        ("a;b\n1,200;x\n", "a:string b:string", "--decimal , or --thousands ,"),
        ("a;b\n1,5;x\n1.5;y\n", "a:string b:string", "different separators"),
        ("a;b\n192.168.100.200;555 123 456\n", "a:string b:string", ""),
        ("a;b\n01/02/2025;31/01/2025\n", "a:date b:date", ""),
        ("a;b\n01/02/2025;2025/01/31\n", "a:string b:date", "--date-order"),
        ("a;b\n13/02/2025;x\n02/13/2025;y\n", "a:string b:string", "its dates have different formats"),
        ("a;b\n1/31/25;1.2.10\n", "a:date b:string", "two-digit years"),
        ("a;b\n$1.50;x\n", "a:string b:string", "number(a)"),
        ("a;b\nx ;1\nx;2\n", "a:string b:int", "--trim"),
    ] {
        let inferred = infer(text.as_bytes(), InferOptions { delimiter: b';', ..InferOptions::default() }).unwrap();
        let message = warnings(&inferred);
        assert_eq!(columns(&inferred), expected, "{text}");
        assert!(message.contains(warning) && message.is_empty() == warning.is_empty(), "{text}: {message}");
    }
}

#[test]
fn ragged_rows_are_reported_in_a_note() {
    assert_eq!(csv("a,b\n1,2\n3\n4,5,6\n").notes, ["row 2 has 1 fields, but the header has 2; such rows fail"]);
}

#[test]
fn ragged_rows_do_not_affect_types() {
    assert_eq!(columns(&csv("a,b\n1,2\noops\n0.5,x,y\n3,4\n")), "a:int b:int");
    assert_eq!(columns(&csv("a,b\n\"1.1\",2\n\"1.10\"\n")), "a:float b:int");
}

#[test]
fn schema_is_inferred_from_a_header_without_rows() {
    for text in ["a,b", "a,b\n", "a,b\r\n\r\n"] {
        let inferred = csv(text);
        assert_eq!((columns(&inferred).as_str(), inferred.rows_seen), ("a:string b:string", 0));
        assert!(inferred.notes.is_empty());
    }
}

#[test]
fn non_table_input_is_refused() {
    let error = |bytes: &[u8], format| infer(bytes, InferOptions { format, delimiter: b',' }).unwrap_err();
    for text in ["", "\n\r\n", "\u{feff}"] {
        assert!(matches!(error(text.as_bytes(), TableFormat::Csv), TableError::NoHeader));
        assert!(matches!(error(text.as_bytes(), TableFormat::Ndjson), TableError::NoRecords));
    }
    let utf16: Vec<u8> = b"\xff\xfea\0,\0b\0\n\0".to_vec();
    assert!(error(&utf16, TableFormat::Csv).to_string().contains("it seems to be UTF-16"));
    assert!(error(b"caf\xe9\n1\n", TableFormat::Csv).to_string().contains("header is not UTF-8; set the encoding"));
    let many = ",".repeat(COLUMNS_MAX) + "a";
    assert!(matches!(error(many.as_bytes(), TableFormat::Csv), TableError::TooManyColumns { .. }));
    assert_eq!(csv(&many[1..]).notes.len(), NOTES_MAX + 1);
    let csv_as_json = error(b"\na,b\n1,2\n", TableFormat::Ndjson).to_string();
    assert!(csv_as_json.starts_with("line 2 is not a JSON object: expected value at byte 1"), "{csv_as_json}");
    let broken = std::io::Error::other("disk failure");
    struct Broken(Option<std::io::Error>);
    impl std::io::Read for Broken {
        fn read(&mut self, _: &mut [u8]) -> std::io::Result<usize> {
            Err(self.0.take().unwrap_or_else(|| std::io::Error::other("again")))
        }
    }
    let error = infer(Broken(Some(broken)), InferOptions::default()).unwrap_err().to_string();
    assert_eq!(error, "read the table: disk failure");
}

#[test]
fn json_keys_keep_order_of_appearance() {
    let inferred = json(
        "{\"b\":1,\"a\":\"x\"}\n\n{\"a\":null,\"c\":1.5,\"b\":2.0}\n{\"c\":3,\"d\":true,\"e\":[1],\"f\":{},\"g g\":\"\"}\r\n{\"h\":1}\n{\"h\":\"1\"}",
    );
    assert_eq!(columns(&inferred), "b:float a:string c:float d:boolean e:string f:string g_g:string h:string");
    assert_eq!(inferred.rows_seen, 5);
    let notes = inferred.notes.join("\n") + &warnings(&inferred);
    assert!(notes.contains("\"e\" holds objects or arrays, which a formula can read only as e.KEY"), "{notes}");
    assert!(notes.contains("formulas call it g_g"), "{notes}");
    assert!(notes.contains("\"h\" is taken as string: 1 of 2 cells are numbers, but row 5 holds"), "{notes}");
}

#[test]
fn json_string_nan_is_a_float_in_a_column_of_numbers() {
    assert_eq!(
        columns(&json("{\"x\":1,\"y\":\"NaN\",\"z\":\"inf\"}\n{\"x\":\"NaN\",\"y\":\"NaN\",\"z\":\"q\"}")),
        "x:float y:string z:string"
    );
    assert_eq!(columns(&json("{\"x\":-0,\"y\":1e2,\"z\":1e400}")), "x:float y:float z:string");
}

#[test]
fn malformed_json_objects_add_no_columns() {
    let inferred = json("{\"a\":1}\n{\"b\":2,\"c\n{\"a\":3}\n");
    assert_eq!(columns(&inferred), "a:int");
    assert_eq!(inferred.notes.len(), 1);
    assert!(inferred.notes[0].starts_with("row 2 is not a JSON object: "), "{}", inferred.notes[0]);
}

#[test]
fn only_leading_records_are_sampled() {
    let mut text = String::from("a\n");
    text.push_str(&"1\n".repeat(INFER_ROWS_MAX as usize));
    text.push_str("x\n");
    let inferred = csv(&text);
    assert_eq!((columns(&inferred).as_str(), inferred.rows_seen), ("a:int", INFER_ROWS_MAX));
    let mut lines = "{\"a\":1}\n".repeat(INFER_ROWS_MAX as usize);
    lines.push_str("{\"a\":\"x\"}\n");
    assert_eq!((columns(&json(&lines)).as_str(), json(&lines).rows_seen), ("a:int", INFER_ROWS_MAX));
}

#[test]
fn json_keys_missing_from_the_sample_can_be_declared() {
    let mut part = json(&"{\"a\":1}\n".repeat(INFER_ROWS_MAX as usize + 1));
    part.apply_types("b=int,a=float").unwrap();
    assert_eq!(columns(&part), "a:float b:int");
    let mut whole = json("{\"a\":1}\n");
    assert!(whole.is_whole && whole.apply_types("b=int").is_err(), "no row has the key");
}

#[test]
fn truncated_record_is_not_sampled() {
    let options = InferOptions::default();
    let cut = infer_bytes(b"a,b\n1,2\n3,x", false, options).unwrap();
    assert_eq!((columns(&cut).as_str(), cut.rows_seen), ("a:int b:int", 1));
    assert_eq!(infer_bytes(b"a,b\n1,2\n3,x", true, options).unwrap().rows_seen, 2);
    let options = InferOptions { format: TableFormat::Ndjson, ..options };
    assert_eq!(infer_bytes(b"{}\n{\"a\":", false, options).unwrap().rows_seen, 1);
}

#[test]
fn inference_on_an_endless_table_uses_bounded_memory() {
    /// An endless stream of 64 KiB rows.
    struct Endless(u64);
    impl std::io::Read for Endless {
        fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
            buffer.fill(b'x');
            let first_end = 65_535 - self.0 as usize % 65_536;
            (first_end..buffer.len()).step_by(65_536).for_each(|end| buffer[end] = b'\n');
            self.0 += buffer.len() as u64;
            assert!(self.0 < 40 * 1024 * 1024, "inference must stop");
            Ok(buffer.len())
        }
    }
    assert_eq!(infer(Endless(0), InferOptions::default()).unwrap().rows_seen, 511);
}

proptest! {
    #[test]
    fn inference_never_panics_on_arbitrary_bytes(
        bytes in proptest::collection::vec(any::<u8>(), 0..80),
        complete in any::<bool>(),
    ) {
        for format in [TableFormat::Csv, TableFormat::Ndjson] {
            if let Ok(inferred) = infer_bytes(&bytes, complete, InferOptions { format, delimiter: b',' }) {
                prop_assert!(check_schema(&inferred.schema).is_ok());
            }
        }
    }

    #[test]
    fn columns_of_only_ints_or_only_floats_get_that_type(
        ints in proptest::collection::vec(any::<i64>(), 1..20),
        floats in proptest::collection::vec(any::<f64>(), 1..20),
    ) {
        let text = |cells: Vec<String>| format!("x\n{}", cells.join("\n"));
        let first_type = |text: String| csv(&text).schema.columns[0].ty;
        prop_assert_eq!(first_type(text(ints.iter().map(i64::to_string).collect())), ColumnType::Int);
        prop_assert_eq!(first_type(text(floats.iter().map(|x| format!("{x:?}")).collect())), ColumnType::Float);
    }
}
