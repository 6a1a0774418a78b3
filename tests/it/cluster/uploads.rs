//! Jobs that start while their tables are still uploading, and uploads of only the needed columns.

use super::http::{client, token};
use crate::support::command::run;
use crate::support::{Cluster, wait_for};
use std::io::Write;
use std::net::TcpStream;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(120);
const JSON: [(&str, &str); 1] = [("content-type", "application/json")];

fn table(rows: std::ops::Range<u64>) -> String {
    "x\n".to_owned() + &rows.map(|x| format!("{x}\n")).collect::<String>()
}

/// Uploads the first half of the table `sent`, announced with the digest of `named`.
fn begin_upload(cluster: &Cluster, sent: &str, named: &str) -> TcpStream {
    let address = cluster.master.address("http").replace("http://", "");
    let mut stream = TcpStream::connect(&address).expect("connected");
    let (digest, token, len) = (blake3::hash(named.as_bytes()), token(cluster), sent.len());
    let head = format!("Host: {address}\r\nAuthorization: Bearer {token}\r\nContent-Length: {len}");
    write!(stream, "PUT /v1/uploads?digest={digest} HTTP/1.1\r\n{head}\r\n\r\n{}", &sent[..len / 2]).expect("sent");
    stream
}

fn sum_of(table: &str, namespace: &str) -> Vec<u8> {
    let schema =
        serde_json::json!({"format": "csv", "delimiter": 44, "columns": [{"name": "x", "variable": "x", "ty": "int"}]});
    let input = serde_json::json!({"uploaded": {"digest": blake3::hash(table.as_bytes()).to_string()}});
    let map = serde_json::json!({"formula": "x", "name": "y", "schema": schema, "input": input});
    let spec = serde_json::json!({"kind": {"map": map}, "reductions": ["sum"], "queue": {"namespace": namespace}});
    spec.to_string().into_bytes()
}

#[test]
fn job_started_during_an_upload_fails_if_the_upload_does_not_match() {
    let cluster = Cluster::start(1);
    let mut client = client(&cluster);
    let (named, other) = (table(100_000..200_000), table(200_000..300_000));
    for (sent, is_finished, code) in
        [(&named, false, "upload_broken"), (&other, true, "upload_broken"), (&named, true, "")]
    {
        let mut upload = begin_upload(&cluster, sent, &named);
        let mut submit =
            |namespace| client.ask("POST", "/v1/jobs", &JSON, &sum_of(&named, namespace)).expect("an answer");
        let job = wait_for("the upload", TIMEOUT, || {
            let answer = submit("default");
            assert!(answer.status == 202 || answer.code() == "unknown_upload", "{answer:?}");
            (answer.status == 202).then(|| format!("/v1/jobs/{}", answer.json()["id"]))
        });
        assert_eq!(submit("other").code(), "unknown_upload");
        wait_for("rows", TIMEOUT, || (client.get(&job).ok()?.json()["rows_done"].as_u64()? >= 40_000).then_some(()));
        if is_finished {
            upload.write_all(&sent.as_bytes()[sent.len() / 2..]).expect("sent");
        } else {
            drop(upload);
        }
        let view = wait_for("the end", TIMEOUT, || {
            Some(client.get(&job).ok()?.json()).filter(|view| view["state"] != "running")
        });
        assert_eq!(view["error"]["code"].as_str().unwrap_or_default(), code, "{view}");
        if code.is_empty() {
            let result = client.get(&format!("{job}/results")).expect("results").json();
            assert_eq!(result["result"]["sum"], (100_000..200_000_u64).sum::<u64>());
        }
    }
}

#[test]
fn master_restart_fails_a_job_whose_upload_is_unfinished() {
    let mut cluster = Cluster::start(1);
    let (mut before, named) = (client(&cluster), table(100_000..200_000));
    let _upload = begin_upload(&cluster, &table(200_000..300_000), &named);
    let mut submit = || before.ask("POST", "/v1/jobs", &JSON, &sum_of(&named, "default")).ok();
    wait_for("the upload", TIMEOUT, || submit().filter(|answer| answer.status == 202));
    wait_for("rows", TIMEOUT, || (cluster.rows_done() >= 40_000).then_some(()));
    assert_eq!(before.ask("PUT", "/v1/uploads", &[], named.as_bytes()).expect("an answer").status, 200);
    cluster.restart_master();
    let ended = cluster.run(&["job", "wait", "1"]);
    assert!(String::from_utf8_lossy(&ended.stderr).contains("before the upload of its table had ended"), "{ended:?}");
}

#[test]
fn pipelined_map_matches_embedded_run() {
    let cluster = Cluster::start(2);
    // The largest table has 22 MB. Its job starts once 16 MiB are sent.
    let padding = "a".repeat(100);
    for rows in [0, 10, 200_000] {
        let path = cluster.dir.path().join("table.csv");
        let lines: String = (10_000_000..10_000_000 + rows).map(|x| format!("{x},{padding}\n")).collect();
        std::fs::write(&path, format!("x,padding\n{lines}")).expect("a table");
        let job = ["map", "x / 3.0", &path.display().to_string(), "--types", "x=int", "--pipelined"];
        assert!(cluster.output(&job) == run(&job).ok(), "{rows} rows");
    }
}

#[test]
fn reduction_uploads_only_the_columns_that_it_reads() {
    let cluster = Cluster::start(1);
    let path = |name: &str| cluster.dir.path().join(name).display().to_string();
    let row = |n: u32| {
        // Only files of 4 MiB are projected. The bulk follows the 10,000 rows from which every command infers types.
        let hashes = if n < 10_000 { 1 } else { 128 };
        let noise: String = (0..hashes).map(|salt| blake3::hash(&(128 * n + salt).to_le_bytes()).to_string()).collect();
        let price = if n.is_multiple_of(9) { String::new() } else { format!("{n}.25") };
        format!("\"{noise},\n\",k{},{price},2024-01-0{},{n},x\r\n", n % 3, 1 + n % 5)
    };
    let text = "note,key,Unit Price,day,e,last\r\n".to_owned() + &(0..10_500).map(row).collect::<String>();
    for (name, end) in [("t.csv", ""), ("cell.csv", "a,k,b,,1,x\r\n"), ("ragged.csv", "a,k,1,,1,x,y\r\n")] {
        std::fs::write(path(name), text.clone() + end).expect("a table");
    }
    cluster.output(&["map", &path("t.csv"), "-o", &path("t.parquet")]);
    let jobs: [(&str, &[&str], bool); 10] = [
        ("t.csv", &["--reduce", "count"], true),
        ("t.csv", &["--reduce", "count,sum(Unit_Price)"], true),
        ("t.csv", &["--by", "key", "--reduce", "max(e)", "--where", "day > \"2024-01-02\""], true),
        ("t.parquet", &["--by", "day", "--reduce", "mean(Unit_Price)", "--where", "e > 7000"], true),
        ("t.parquet", &["--reduce", "sum(e / mean(e))"], false),
        ("t.csv", &["--reduce", "sum(e / mean(`Unit Price`))"], false),
        ("t.csv", &["--reduce", "sum(e)", "--idempotency-key", "k"], false),
        ("cell.csv", &["--reduce", "sum(Unit_Price)"], true),
        ("cell.csv", &["--reduce", "sum(Unit_Price)", "--on-error=skip", "--rejects", &path("rejects.csv")], false),
        ("ragged.csv", &["--reduce", "sum(e)"], false),
    ];
    for (table, options, is_projected) in jobs {
        let table = path(table);
        let job = [&["map", &table], options].concat();
        let (local, remote) = (run(&job), cluster.run(&job));
        let notes = String::from_utf8_lossy(&remote.stderr);
        assert_eq!((remote.status.code(), &remote.stdout[..]), (local.code, local.out.as_bytes()), "{job:?}: {notes}");
        let error = |text: &str| text.lines().find(|line| line.starts_with("error")).map(str::to_owned);
        assert_eq!(error(&notes), error(&local.err));
        let uploads = std::fs::read_dir(path("data/uploads")).expect("uploads").flatten();
        let uploads = uploads.filter_map(|file| file.metadata().ok().filter(|file| file.len() > 0));
        let newest = uploads.max_by_key(|file| file.modified().ok()).expect("an upload");
        assert_eq!(newest.len() < 1 << 20, is_projected, "{job:?}");
    }
}

#[test]
fn row_groups_that_span_shards_are_copied_as_in_an_embedded_run() {
    use arrow_array::{ArrayRef, Int64Array, RecordBatch};
    use parquet::basic::Compression;
    let cluster = Cluster::start(2);
    let path = |name: &str| cluster.dir.path().join(name).display().to_string();
    let column =
        |step: i64| std::sync::Arc::new(Int64Array::from_iter_values((0..400_000).map(|n| n * step))) as ArrayRef;
    let columns = [("read", column(1), true), ("copied", column(3), true), ("encoded", column(5), true)];
    let batch = RecordBatch::try_from_iter_with_nullable(columns).expect("a batch");
    // With the larger groups, no group begins in the second shard.
    for group_rows in [50_001, 300_001] {
        let properties = parquet::file::properties::WriterProperties::builder()
            .set_compression(Compression::SNAPPY)
            .set_column_compression("encoded".into(), Compression::UNCOMPRESSED)
            .set_max_row_group_row_count(Some(group_rows));
        let file = std::fs::File::create(path("in.parquet")).expect("a file");
        let mut writer =
            parquet::arrow::ArrowWriter::try_new(file, batch.schema(), Some(properties.build())).expect("a writer");
        writer.write(&batch).and_then(|()| writer.close()).expect("written");
        cluster.output(&["map", "read + 1", &path("in.parquet"), "-o", &path("remote.parquet")]);
        run(&["map", "read + 1", &path("in.parquet"), "-o", &path("local.parquet")]).ok();
        let [remote, local] =
            ["remote.parquet", "local.parquet"].map(|name| std::fs::read(path(name)).expect("an output"));
        assert!(remote == local, "groups of {group_rows} rows");
    }
}

/// Writes a dataset whose files differ in their row groups, codecs and types. Returns the sizes of all row groups.
fn write_uneven_files(directory: &std::path::Path) -> Vec<i64> {
    use arrow_array::{ArrayRef, Decimal128Array, Int64Array, RecordBatch, StringArray};
    use parquet::basic::Compression::{SNAPPY, UNCOMPRESSED, ZSTD};
    use std::sync::Arc;
    let files = [(150_001, 70_001), (0, 1), (30_000, 30_000), (7, 7), (140_000, 140_000), (20_000, 20_000)];
    let (mut first, mut groups) = (0, Vec::new());
    for (number, (rows, group_rows)) in files.into_iter().chain([(17_000, 17_000); 2]).enumerate() {
        let ids = first..first + rows;
        first += rows;
        let cents = Decimal128Array::from_iter_values(ids.clone().map(|id| (id % 9_973).into()));
        let cents = cents.with_precision_and_scale(8 + u8::from(number == 2), 2 + i8::from(number == 2));
        let names = StringArray::from_iter(ids.clone().map(|id| (id % 7 > 0).then(|| format!("n{}", id % 11))));
        let mut columns: Vec<(_, ArrayRef, _)> = vec![
            ("id", Arc::new(Int64Array::from_iter_values(ids.clone())), true),
            ("price", Arc::new(cents.expect("a valid type")), true),
            ("name", Arc::new(names), true),
            ("sparse", Arc::new(Int64Array::from_iter_values(ids.map(|id| id % 5))), true),
        ];
        if number == 4 {
            columns.pop();
            columns.reverse();
        }
        let batch = RecordBatch::try_from_iter_with_nullable(columns).expect("a batch");
        let properties = parquet::file::properties::WriterProperties::builder()
            .set_compression(if number % 2 == 0 { SNAPPY } else { ZSTD(Default::default()) })
            .set_column_compression("name".into(), if number == 0 { UNCOMPRESSED } else { SNAPPY })
            .set_max_row_group_row_count(Some(group_rows));
        let partition = directory.join(format!("part={number}"));
        std::fs::create_dir_all(&partition).expect("a directory");
        let file = std::fs::File::create(partition.join("rows.parquet")).expect("a file");
        let mut writer =
            parquet::arrow::ArrowWriter::try_new(file, batch.schema(), Some(properties.build())).expect("a writer");
        let footer = writer.write(&batch).and_then(|()| writer.close()).expect("written");
        groups.extend(footer.row_groups().iter().map(|group| group.num_rows()));
    }
    groups
}

#[test]
fn row_groups_of_many_files_are_copied_as_in_an_embedded_run() {
    use parquet::file::metadata::ParquetMetaDataReader;
    let cluster = Cluster::start(2);
    let path = |name: &str| cluster.dir.path().join(name).display().to_string();
    let groups = write_uneven_files(path("in").as_ref());
    for options in [
        &["--set", "next=id + 1", "--draw", "u=uniform(0,1)"][..],
        &["--set", "before=lag(id, 1, sparse)", "--drop", "sparse", "--rename", "id=name,name=id"],
        &["--set", "ratio=floor_div(1, id % 70000)", "--on-error", "null"],
    ] {
        let input = path("in");
        let job = [&["map", &input, "--quiet"], options].concat();
        cluster.output(&[&job[..], &["-o", &path("remote.parquet")]].concat());
        run(&[&job[..], &["--slots", "1", "-o", &path("local.parquet")]].concat()).ok();
        let [remote, local] =
            ["remote.parquet", "local.parquet"].map(|name| std::fs::read(path(name)).expect("an output"));
        assert!(remote == local, "{options:?}");
        let footer = ParquetMetaDataReader::new().parse_and_finish(&bytes::Bytes::from(local)).expect("a footer");
        assert_eq!(Vec::from_iter(footer.row_groups().iter().map(|group| group.num_rows())), groups, "{options:?}");
        let expected = run(&[&job[..], &["-O", "csv"]].concat()).ok();
        assert!(run(&["map", &path("local.parquet"), "-O", "csv", "--quiet"]).ok() == expected, "{options:?}");
    }
}

#[test]
fn row_groups_of_long_rows_end_by_size_as_in_an_embedded_run() {
    use parquet::file::metadata::ParquetMetaDataReader;
    let cluster = Cluster::start(2);
    let path = |name: &str| cluster.dir.path().join(name).display().to_string();
    std::fs::write(path("in.csv"), crate::support::incompressible_table(1_600, 50_000)).expect("written");
    cluster.output(&["map", "len(note)", &path("in.csv"), "-o", &path("remote.parquet")]);
    run(&["map", "len(note)", &path("in.csv"), "--slots", "1", "-o", &path("local.parquet")]).ok();
    let [remote, local] = ["remote.parquet", "local.parquet"].map(|name| std::fs::read(path(name)).expect("an output"));
    assert!(remote == local);
    let footer = ParquetMetaDataReader::new().parse_and_finish(&bytes::Bytes::from(local)).expect("a footer");
    assert_eq!(Vec::from_iter(footer.row_groups().iter().map(|group| group.num_rows())), [24_576, 24_576, 848]);
    let statement = cluster.output(&["job", "verify", "1"]);
    assert!(statement.contains("3 of 3"), "{statement}");
}

#[test]
fn worker_pulls_only_the_pages_and_columns_of_its_shard() {
    use crate::metrics::{scrape, sum};
    use arrow_array::{ArrayRef, Int64Array, RecordBatch};
    const ROWS: i64 = 500_000;
    // With one worker, no shard gets a second, speculative attempt.
    let cluster = Cluster::start(1);
    let path = |name: &str| cluster.dir.path().join(name).display().to_string();
    std::fs::create_dir_all(path("parts/k=1")).expect("a directory");
    for (file, names) in [("parts/k=1/a.parquet", ["x", "y", "z"]), ("parts/k=1/b.parquet", ["z", "x", "y"])] {
        let column = |name: &str| {
            let noise = |row: i64| (row + i64::from(name.as_bytes()[0])).wrapping_mul(0x5851_f42d_4c95_7f2d) >> 2;
            std::sync::Arc::new(Int64Array::from_iter_values((0..ROWS).map(noise))) as ArrayRef
        };
        let batch = RecordBatch::try_from_iter(names.map(|name| (name, column(name)))).expect("a batch");
        let file = std::fs::File::create(path(file)).expect("a file");
        let mut writer = parquet::arrow::ArrowWriter::try_new(file, batch.schema(), None).expect("a writer");
        writer.write(&batch).and_then(|()| writer.close()).expect("written");
    }
    let sent = || sum(&scrape(&cluster, "*/*"), "quipu_link_bytes_total", &["direction=\"sent\""]);
    // Each job with the number of column chunks that it reads. A file is one row group of five shards.
    let jobs: [(&str, &[&str], i64); 4] = [
        ("parts/k=1/a.parquet", &["--where", "x % 50000 == 0"], 3),
        ("parts/k=1/a.parquet", &["--set", "d=lag(y)", "--where", "x % 50000 == 0", "--select", "x,d"], 4),
        ("parts", &["--by", "k", "--reduce", "max(x)"], 2),
        ("parts", &["--set", "d=lag(z)", "--reduce", "max(d)"], 4),
    ];
    for (table, options, chunks) in jobs {
        let (table, before) = (path(table), sent());
        let job = [&["map", &table], options].concat();
        assert_eq!(cluster.output(&job), run(&job).ok(), "{job:?}");
        let times = (sent() - before) / (8 * ROWS * chunks) as f64;
        assert!((0.2..2.0).contains(&times), "{job:?}: {times}");
    }
}
