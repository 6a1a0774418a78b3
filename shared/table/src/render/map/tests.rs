use super::{MapRenderer, OutputCell, OutputLayout, RowText};
use crate::{InferOptions, RecordIndexer, TableReader, apply_types, infer_bytes};
use proptest::prelude::{prop_assert_eq, proptest};
use quipu_spec::block::{Block, Column, RowState, Values};
use quipu_spec::job::{RowFormat, Scalar, TableFormat, TableSchema};

fn schema_of(text: &str, format: TableFormat, delimiter: u8, types: &str) -> TableSchema {
    let mut schema = infer_bytes(text.as_bytes(), true, InferOptions { format, delimiter }).unwrap().schema;
    apply_types(&mut schema, types).unwrap();
    schema
}

/// Renders the table with a column `r` that counts rows from 0. It is null in bad rows, and a hole at `holes`.
fn mapped(text: &str, schema: &TableSchema, format: RowFormat, holes: &[usize]) -> String {
    mapped_to(text, schema, &all(schema), format, holes)
}

/// Returns the layout of every column of the table, then `r`.
fn all(schema: &TableSchema) -> OutputLayout {
    OutputLayout::all(schema.columns.len(), vec![(0, "r".into())])
}

fn mapped_to(text: &str, schema: &TableSchema, layout: &OutputLayout, format: RowFormat, holes: &[usize]) -> String {
    let mut indexer = RecordIndexer::new(schema).unwrap();
    indexer.push(text.as_bytes()).unwrap();
    let index = indexer.finish().unwrap();
    let mut renderer = MapRenderer::new(schema, layout, format);
    let mut out = RowText::with_limit(0);
    out.extend(renderer.header().unwrap_or_default());
    if let Some(range) = index.range(0, index.records) {
        let bytes = &text.as_bytes()[range.start as usize..range.end as usize];
        let wanted: Vec<usize> = (0..schema.columns.len()).collect();
        let mut reader = TableReader::new(schema, &wanted, bytes, 0).unwrap().for_output(format, &["r".into()]);
        let (mut block, mut records) = (Block::default(), Vec::new());
        let rows = reader.next_block(&mut block, &mut records).unwrap();
        let mut states = vec![RowState::Valid; rows];
        for bad in &block.bad_rows {
            states[bad.row as usize] = RowState::Null;
        }
        for hole in holes {
            states[*hole] = RowState::Hole;
        }
        let column = Column::Int((0..rows as i64).collect());
        let values = [Values { first_row: 0, column, states, errors: Vec::new() }];
        let mut capacity = 0;
        // Start without capacity, so that some rows must be rendered again.
        while !renderer.render(bytes, &records, &block, &values, &mut out) {
            capacity += 7;
            out.set_capacity(capacity);
        }
    }
    String::from_utf8(out.into_bytes()).unwrap()
}

fn csv_to(text: &str, format: RowFormat, holes: &[usize]) -> String {
    mapped(text, &schema_of(text, TableFormat::Csv, b',', ""), format, holes)
}

fn json_to(text: &str, format: RowFormat, holes: &[usize]) -> String {
    mapped(text, &schema_of(text, TableFormat::Ndjson, b',', ""), format, holes)
}

#[test]
fn few_kept_records_have_the_same_fields_as_many() {
    let text = format!("a,b,c\n{}", "1,\"x\"\"\n\",z\r\n\n2,\"q\"z,\n3\n4,5,6,7\n".repeat(10));
    let schema = schema_of(&text, TableFormat::Csv, b',', "");
    let chosen = OutputLayout::chosen(vec![OutputCell::Input(1), OutputCell::Input(0)], Vec::new(), 0);
    for layout in [all(&schema), chosen] {
        let every = mapped_to(&text, &schema, &layout, RowFormat::Ndjson, &[]);
        for (kept, expected) in every.split_inclusive('\n').enumerate() {
            let holes = Vec::from_iter((0..40).filter(|row| *row != kept));
            assert_eq!(mapped_to(&text, &schema, &layout, RowFormat::Ndjson, &holes), expected);
        }
    }
}

#[test]
fn csv_records_are_copied_verbatim() {
    let text = "\u{feff}a,\"b, c\"\r\n 1,\"x\"\"\ny\"\r\n\r\n2,\"q\"z\r3,\n4,5";
    assert_eq!(csv_to(text, RowFormat::Csv, &[2]), "a,\"b, c\",r\n 1,\"x\"\"\ny\",0\n2,\"q\"z,1\n4,5,3\n");
    assert_eq!(csv_to(text, RowFormat::Plain, &[2]), "0\n1\n3\n");
    assert_eq!(csv_to("a,b\n", RowFormat::Csv, &[]), "a,b,r\n");
    let tabs = "a\tb\n1\t\"x,y\"\n";
    assert_eq!(
        mapped(tabs, &schema_of(tabs, TableFormat::Csv, b'\t', ""), RowFormat::Csv, &[]),
        "a\tb\tr\n1\t\"x,y\"\t0\n"
    );
}

#[test]
fn csv_rows_become_json_objects_with_typed_values() {
    let text = "i,f,b,s,i,\n 1 ,2.50,true,\"a\"\"b\",NaN,x\n\"\",,, ,,\n-3,1e300,false,c,1,\n";
    assert_eq!(
        csv_to(text, RowFormat::Ndjson, &[]),
        concat!(
            "{\"i\":1,\"f\":2.5,\"b\":true,\"s\":\"a\\\"b\",\"i_2\":\"NaN\",\"column_6\":\"x\",\"r\":0}\n",
            "{\"i\":null,\"f\":null,\"b\":null,\"s\":\" \",\"i_2\":null,\"column_6\":null,\"r\":1}\n",
            "{\"i\":-3,\"f\":1e300,\"b\":false,\"s\":\"c\",\"i_2\":1.0,\"column_6\":null,\"r\":2}\n",
        )
    );
}

#[test]
fn unreadable_csv_rows_are_repaired_to_fit_the_output() {
    let text = "a,b\n1\n1,2,3\nx,5\n7,\"8\n9";
    let schema = schema_of(text, TableFormat::Csv, b',', "a=int,b=int");
    assert_eq!(mapped(text, &schema, RowFormat::Csv, &[]), "a,b,r\n1,,\n1,2,\nx,5,\n7,\"8\n9\",\n");
    assert_eq!(
        mapped(text, &schema, RowFormat::Ndjson, &[]),
        "{\"a\":1,\"b\":null,\"r\":null}\n{\"a\":1,\"b\":2,\"r\":null}\n{\"a\":\"x\",\"b\":5,\"r\":null}\n{\"a\":7,\"b\":\"8\\n9\",\"r\":null}\n"
    );
}

#[test]
fn json_objects_are_copied_verbatim() {
    let text = " {\"a\" : 1.50, \"s\":\"\\u00e9\" } \r\n{}\n{ }\n{\"z\":\"}\"}";
    assert_eq!(
        json_to(text, RowFormat::Ndjson, &[]),
        "{\"a\" : 1.50, \"s\":\"\\u00e9\" ,\"r\":0}\n{\"r\":1}\n{ \"r\":2}\n{\"z\":\"}\",\"r\":3}\n"
    );
    // No formula can read an array, but it passes through.
    assert_eq!(json_to("{\"a\":[1, 2]}", RowFormat::Ndjson, &[]), "{\"a\":[1, 2],\"r\":null}\n");
}

#[test]
fn unreadable_json_rows_are_written_as_valid_objects() {
    let text = "{\"a\":1}\n{\"a\":\n[1]\n{\"a\":2,\"r\":5,\"b\":3}\n{\"r\":1}";
    let schema = schema_of("{\"a\":1}", TableFormat::Ndjson, b',', "");
    assert_eq!(
        mapped(text, &schema, RowFormat::Ndjson, &[]),
        "{\"a\":1,\"r\":0}\n{\"r\":null}\n{\"r\":null}\n{\"a\":2,\"b\":3,\"r\":null}\n{\"r\":null}\n"
    );
    assert_eq!(mapped(text, &schema, RowFormat::Csv, &[]), "a,r\n1,0\n\"\",\n\"\",\n2,\n\"\",\n");
}

#[test]
fn csv_output_of_json_rows_has_the_columns_of_the_schema() {
    let text = "{\"b\":\"x,\\\"y\\\"\",\"a\":1.50}\n{\"a\":null}\n{\"b\":\"\",\"c\":{\"k\":[1,2]}}\n{\"c\":true}\n";
    assert_eq!(
        json_to(text, RowFormat::Csv, &[]),
        "b,a,c,r\n\"x,\"\"y\"\"\",1.50,,0\n,,,1\n\"\",,\"{\"\"k\"\":[1,2]}\",\n,,true,3\n"
    );
    assert_eq!(json_to("{}\n{}\n", RowFormat::Csv, &[1]), "r\n0\n");
}

#[test]
fn selected_columns_keep_their_original_text() {
    let cells = vec![OutputCell::Input(1), OutputCell::Computed(0), OutputCell::Input(0)];
    let layout = OutputLayout::chosen(cells, vec!["r".into()], 0);
    let csv = "a,b,c\n007,\"x,\"\"y\",1\n,,2\n3,z\n";
    let schema = schema_of(csv, TableFormat::Csv, b',', "");
    let from_csv = |format| mapped_to(csv, &schema, &layout, format, &[]);
    assert_eq!(from_csv(RowFormat::Csv), "b,r,a\n\"x,\"\"y\",0,007\n,1,\nz,,3\n");
    assert_eq!(from_csv(RowFormat::Plain), "x,\"y\t0\t007\n\t1\t\nz\t\t3\n");
    assert_eq!(
        from_csv(RowFormat::Ndjson),
        "{\"b\":\"x,\\\"y\",\"r\":0,\"a\":\"007\"}\n{\"b\":null,\"r\":1,\"a\":null}\n{\"b\":\"z\",\"r\":null,\"a\":\"3\"}\n"
    );
    let json = "{\"a\":1.50,\"b\":[1, 2],\"c\":0}\n{\"b\":\"x,y\"}\n";
    let schema = schema_of(json, TableFormat::Ndjson, b',', "");
    let from_json = |format| mapped_to(json, &schema, &layout, format, &[]);
    // No formula can read a list, but the output still keeps it.
    assert_eq!(
        from_json(RowFormat::Ndjson),
        "{\"b\":[1, 2],\"r\":null,\"a\":1.50}\n{\"b\":\"x,y\",\"r\":1,\"a\":null}\n"
    );
    assert_eq!(from_json(RowFormat::Csv), "b,r,a\n\"[1, 2]\",,1.50\n\"x,y\",1,\n");
}

#[test]
fn values_of_every_type_are_written() {
    let schema = schema_of("a\n1\n", TableFormat::Csv, b',', "");
    let values = vec![Scalar::Float(1.0), Scalar::String("x,y".into()), Scalar::Tuple(vec![Scalar::Int(1)])];
    let render = |format| {
        let states = vec![RowState::Valid; 3];
        let values = [Values { first_row: 0, column: Column::Mixed(values.clone()), states, errors: Vec::new() }];
        let mut out = RowText::with_limit(1_000);
        MapRenderer::new(&schema, &all(&schema), format).render(
            b"1\n2\n3",
            &[0..1, 2..3, 4..5],
            &Block::default(),
            &values,
            &mut out,
        );
        String::from_utf8(out.into_bytes()).unwrap()
    };
    assert_eq!(render(RowFormat::Csv), "1,1.0\n2,\"x,y\"\n3,\"(1)\"\n");
    assert_eq!(render(RowFormat::Ndjson), "{\"a\":1,\"r\":1.0}\n{\"a\":2,\"r\":\"x,y\"}\n{\"a\":3,\"r\":[1]}\n");
    assert_eq!(render(RowFormat::Plain), "1\nx,y\n(1)\n");
}

proptest! {
    /// For any records, CSV output has the input's cells and one more; bad rows are repaired to fit.
    #[test]
    fn csv_output_appends_one_column(text in "a,b\n[\",\r\nab]{0,40}") {
        let schema = schema_of(&text, TableFormat::Csv, b',', "a=string,b=string");
        let out = mapped(&text, &schema, RowFormat::Csv, &[]);
        let mut before = csv::ReaderBuilder::new().flexible(true).from_reader(text.as_bytes());
        let mut after = csv::ReaderBuilder::new().flexible(true).from_reader(out.as_bytes());
        let is_row = |record: &csv::StringRecord| {
            let rest = text[record.position().unwrap().byte() as usize..].trim_start_matches(['\r', '\n']);
            rest.trim_start_matches(',').starts_with(['"', 'a', 'b'])
        };
        let before: Vec<_> = before.records().map(Result::unwrap).filter(is_row).collect();
        let after: Vec<_> = after.records().map(Result::unwrap).collect();
        prop_assert_eq!(before.len(), after.len());
        for (before, after) in before.iter().zip(&after) {
            prop_assert_eq!(after.len(), 3);
            for index in 0..2 {
                prop_assert_eq!(before.get(index).unwrap_or(""), &after[index]);
            }
        }
    }

    #[test]
    fn json_output_is_valid_for_any_input(lines in proptest::collection::vec("[{}\":ar1,\\[\\] ]{0,10}|\\{\"[ar]\":[0-9]\\}", 0..8)) {
        let schema = schema_of("{\"a\":1}", TableFormat::Ndjson, b',', "a=string");
        let out = mapped(&lines.join("\n"), &schema, RowFormat::Ndjson, &[]);
        let rows = lines.iter().filter(|line| !line.trim().is_empty()).count();
        prop_assert_eq!(out.lines().count(), rows);
        for line in out.lines() {
            let object: serde_json::Map<String, serde_json::Value> = serde_json::from_str(line).unwrap();
            prop_assert_eq!(line.matches("\"r\":").count() >= 1, object.contains_key("r"));
        }
    }
}
