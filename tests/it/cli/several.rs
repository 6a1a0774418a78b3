//! Several formulas in one pass: `--set`, `--let` and `--select` end to end.

use crate::support::command::{run, run_in};
use std::fs;

const SALES: &str = "item,price,qty,cost,note\npen,1.5,4,5.0,a\ncup,3.0,2,,b\nhat,7.00,1,2.5,\"c,d\"\n";

fn map(options: &[&str]) -> crate::support::command::Ran {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("sales.csv"), SALES).unwrap();
    run_in(dir.path(), &[&["map", "sales.csv"], options].concat())
}

#[test]
fn computed_columns_can_refer_to_each_other_in_any_order() {
    let formulas =
        ["--set", "revenue=price * float(qty)", "--set", "margin = revenue - spent", "--let", "spent=cost * 1.0"];
    let expected = "item,price,qty,cost,note,margin,revenue\npen,1.5,4,5.0,a,1.0,6.0\ncup,3.0,2,,b,,6.0\nhat,7.00,1,2.5,\"c,d\",4.5,7.0\n";
    assert_eq!(map(&formulas).ok(), expected);
    let turned: Vec<&str> = formulas.chunks(2).rev().flatten().copied().collect();
    assert_eq!(map(&turned).ok(), expected);
    let selected = [&formulas[..], &["--select", "note,margin,price", "--where", "revenue > 6.0"]].concat();
    assert_eq!(map(&selected).ok(), "note,margin,price\n\"c,d\",4.5,7.00\n");
    let reduced = [&formulas[..], &["--select", "revenue", "--reduce", "sum", "-O", "plain"]].concat();
    assert_eq!(map(&reduced).ok(), "19.0\n");
    assert_eq!(map(&["--select", "item", "--set", "dear=price > 2.0", "--where", "dear"]).ok(), "item\ncup\nhat\n");
}

#[test]
fn sweep_and_sample_accept_several_formulas() {
    let args = ["sweep", "--over", "x=1,2", "--over", "y=3,4", "--set", "area=x * y", "--set", "twice=area * 2"];
    assert_eq!(run(&args).ok(), "x,y,area,twice\n1,3,3,6\n1,4,4,8\n2,3,6,12\n2,4,8,16\n");
    let json = run(&[&args[..], &["--select", "twice,x", "-O", "ndjson"]].concat()).ok();
    assert_eq!(json.lines().next(), Some("{\"twice\":6,\"x\":1}"));
    assert_eq!(run(&[&args[..], &["--select", "twice,x", "-O", "plain"]].concat()).ok().lines().last(), Some("16\t2"));
    let sample = ["sample", "-n", "5", "--seed", "3", "--draw", "u=uniform(0,1)"];
    let both = run(&[&sample[..], &["--set", "a=u * 2.0", "--set", "b=a + 1.0", "--select", "b"]].concat()).ok();
    assert_eq!(both, run(&[&sample[..], &["u * 2.0 + 1.0", "--as", "b", "--select", "b"]].concat()).ok());
}

#[test]
fn parquet_keeps_types_of_selected_columns() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("sales.csv"), SALES).unwrap();
    let run = |args: &[&str]| run_in(dir.path(), args);
    run(&["map", "sales.csv", "--set", "even=qty % 2 == 0", "--select", "qty,even,item", "-o", "out.parquet"]).ok();
    let args = ["map", "out.parquet", "--set", "n=if(even, qty, 0)", "--select", "n,item"];
    assert_eq!(run(&args).ok(), "n,item\n4,pen\n2,cup\n0,hat\n");
    run(&[&args[..], &["-o", "out.arrow"]].concat()).ok();
    assert_eq!(run(&["map", "n * 2", "out.arrow", "-O", "plain"]).ok(), "8\n4\n0\n");
}

#[test]
fn invalid_formula_sets_are_refused() {
    for (options, code, part) in [
        (&["--set", "a=b", "--set", "b=a"][..], 2, "a reads b reads a"),
        (&["--set", "a=1", "--set", "a=2"], 2, "the name a is given to two formulas"),
        (&["--set", "a"], 2, "NAME=FORMULA"),
        (&["--set", "a=prize * 2"], 65, "did you mean price?"),
        (&["--set", "a=1", "--set", "b=2", "--reduce", "sum"], 2, "sum of what?"),
        (&["--set", "a=1", "--set", "b=2", "--reduce", "top(3)"], 2, "write top(3,..)"),
        (&["price * qty", "--set", "a=1"], 2, "cannot be used with"),
    ] {
        let error = map(options).fails(code);
        assert!(error.contains(part), "{options:?}: {error}");
    }
}

#[test]
fn formulas_are_read_from_files() {
    let dir = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| fs::write(dir.path().join(name), text).unwrap();
    write("a.txt", "// Areas.\nlet side = x + 1\narea = side\n  * side\n");
    write("b.formula", "y = x * 2;\ny + 1\n");
    write("points.csv", "x\n1\n4\n");
    let run = |line: &str| run_in(dir.path(), &line.split(' ').collect::<Vec<_>>()).ok();
    for rows in ["sweep --over x=1,4", "sweep --from points.csv", "map points.csv"] {
        assert_eq!(run(&format!("{rows} -f a.txt")), "x,area\n1,4\n4,25\n");
        assert_eq!(run(&format!("{rows} -f b.formula --as z")), "x,z\n1,3\n4,9\n");
    }
}

#[test]
fn same_seed_gives_the_same_draws_in_samples_grids_and_tables() {
    let run = |line: &str| run(&line.split(' ').collect::<Vec<_>>()).ok();
    for method in ["random", "sobol", "latin"] {
        let sample = format!("sample x -n 3001 --seed 5 --draw x=normal(m,2) -O plain --method {method}");
        let each: String = ["1.5", "3.0", "7.0"].map(|m| run(&format!("{sample} -v m={m}"))).concat();
        assert!(run(&format!("{sample} --over m=1.5,3.0,7.0")) == each, "{method}");
    }
    let drawn =
        run("sample x+u -n 3 --seed 5 --draw x=normal(m,2) --draw u=uniform(0,1) --over m=1.5,3.0,7.0 -O plain");
    let options = "--set y=x+u --draw x=normal(price,2) --draw u=uniform(0,1) --seed 5 --select y -O plain";
    let mapped = map(&options.split(' ').collect::<Vec<_>>()).ok();
    assert_eq!(mapped.lines().collect::<Vec<_>>(), drawn.lines().step_by(4).collect::<Vec<_>>());
}

#[test]
fn long_computed_strings_do_not_get_the_large_row_groups_of_the_input() {
    use arrow_array::{ArrayRef, Int64Array, RecordBatch, StringArray};
    use parquet::file::reader::{FileReader, SerializedFileReader};
    const ROWS: usize = 150_000;
    let dir = tempfile::tempdir().expect("a directory");
    let texts = StringArray::from_iter_values((0..ROWS).map(|row| format!("{row:600}")));
    let columns: [(_, ArrayRef, _); 2] =
        [("x", std::sync::Arc::new(Int64Array::from(vec![1; ROWS])), true), ("s", std::sync::Arc::new(texts), true)];
    let batch = RecordBatch::try_from_iter_with_nullable(columns).expect("a batch");
    let properties = parquet::file::properties::WriterProperties::builder();
    let properties = properties.set_compression(parquet::basic::Compression::SNAPPY).build();
    let file = std::fs::File::create(dir.path().join("in.parquet")).expect("a file");
    let mut writer = parquet::arrow::ArrowWriter::try_new(file, batch.schema(), Some(properties)).expect("a writer");
    writer.write(&batch).and_then(|()| writer.close()).expect("written");
    let jobs: [(&[&str], bool); 4] = [
        (&["--set=y=len(s)", "--set=z=len(s)"], true),
        (&["--set=y=str(x)", "--set=z=str(x + 1)"], true),
        (&["--set=y=left(s, 2)", "--set=z=right(s, 2)"], false),
        (&["--set=y=lag(left(s, 2))"], false),
    ];
    for (sets, is_copied) in jobs {
        run_in(dir.path(), &[&["map", "in.parquet", "-o", "out.parquet", "--drop=s"], sets].concat()).ok();
        let file = std::fs::File::open(dir.path().join("out.parquet")).expect("an output");
        assert_eq!(SerializedFileReader::new(file).expect("Parquet").num_row_groups() == 1, is_copied, "{sets:?}");
    }
}

#[test]
fn many_computed_columns_do_not_get_the_large_row_groups_of_the_input() {
    use arrow_array::{ArrayRef, Int64Array, RecordBatch};
    use parquet::file::reader::{FileReader, SerializedFileReader};
    let dir = tempfile::tempdir().expect("a directory");
    let column: ArrayRef = std::sync::Arc::new(Int64Array::from(vec![1; 1_000_000]));
    let batch = RecordBatch::try_from_iter_with_nullable([("x", column, true)]).expect("a batch");
    let properties = parquet::file::properties::WriterProperties::builder();
    let properties = properties.set_compression(parquet::basic::Compression::SNAPPY).build();
    let file = std::fs::File::create(dir.path().join("in.parquet")).expect("a file");
    let mut writer = parquet::arrow::ArrowWriter::try_new(file, batch.schema(), Some(properties)).expect("a writer");
    writer.write(&batch).and_then(|()| writer.close()).expect("written");
    for (columns, groups) in [(1, 1), (15, 9)] {
        let sets = Vec::from_iter((0..columns).map(|number| format!("--set=y{number}=x+{number}")));
        let args = ["map", "in.parquet", "-o", "out.parquet"].into_iter().chain(sets.iter().map(String::as_str));
        run_in(dir.path(), &Vec::from_iter(args)).ok();
        let file = std::fs::File::open(dir.path().join("out.parquet")).expect("an output");
        assert_eq!(SerializedFileReader::new(file).expect("Parquet").num_row_groups(), groups);
    }
}
