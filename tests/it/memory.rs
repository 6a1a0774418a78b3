//! Workers and masters must stay within their memory, given files of a few kB that expand to gigabytes, or tenants that
//! send large requests and never read the responses.
//!
//! The sizes come from an attack that made a single-slot embedded cluster use 2.7 GB, and a worker 3.6 GB.

use crate::support::command::{self, DEADLINE, Ran};
use crate::support::disk::SmallDisk;
use crate::support::{Cluster, incompressible_table, wait_for};
use arrow_array::types::Int32Type;
use arrow_array::{ArrayRef, DictionaryArray, Int32Array, Int64Array, RecordBatch, StringArray};
use arrow_ipc::writer::FileWriter;
use nix::sys::signal::Signal;
use parquet::arrow::ArrowWriter;
use parquet::basic::Compression;
use parquet::data_type::{ByteArray, ByteArrayType, Int64Type};
use parquet::file::properties::{WriterProperties, WriterPropertiesBuilder};
use parquet::file::writer::{SerializedFileWriter, SerializedRowGroupWriter};
use parquet::schema::parser::parse_message_type;
use std::fs::{File, read_to_string};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The limit that docs/SIZING.md promises for a worker with one slot.
const WORKER_BYTES_MAX: u64 = 512_000_000;
/// The limit for a master, a worker and a client in one process, where unread results also stay in memory.
const EMBEDDED_BYTES_MAX: u64 = 700_000_000;
/// The limit that docs/SIZING.md promises for a master, above its index of jobs.
const MASTER_BYTES_MAX: u64 = 1_000_000_000;
/// Number of connections of one tenant, near the limit of requests in flight from one address.
const CONNECTIONS: usize = 80;
/// Number of submitted tables, each with a dictionary of 120 MB.
const DICTIONARIES: usize = 8;

/// Writes a Parquet file with one row group, and asserts that it is under 100 kB.
fn write(
    dir: &Path,
    name: &str,
    schema: &str,
    properties: WriterPropertiesBuilder,
    write: impl FnOnce(&mut SerializedRowGroupWriter<'_, File>),
) -> PathBuf {
    let path = dir.join(name);
    let schema = Arc::new(parse_message_type(schema).expect("a schema"));
    let properties = properties.set_compression(Compression::ZSTD(Default::default())).build();
    let file = File::create(&path).expect("a file");
    let mut writer = SerializedFileWriter::new(file, schema, Arc::new(properties)).expect("a writer");
    let mut group = writer.next_row_group().expect("a row group");
    write(&mut group);
    group.close().expect("closed");
    writer.close().expect("closed");
    let bytes = path.metadata().expect("its length").len();
    assert!(bytes < 100_000, "{name} has {bytes} bytes");
    path
}

/// Writes a table in which every row has the same text of 30 kB.
fn dictionary(dir: &Path, rows: usize) -> PathBuf {
    write(dir, "dict.parquet", "message m { required binary a (UTF8); }", WriterProperties::builder(), |group| {
        let mut column = group.next_column().expect("a column").expect("one column");
        let text = ByteArray::from("x".repeat(30_000).into_bytes());
        let texts = vec![text; 1_024];
        for first in (0..rows).step_by(texts.len()) {
            let part = &texts[..texts.len().min(rows - first)];
            column.typed::<ByteArrayType>().write_batch(part, None, None).expect("written");
        }
        column.close().expect("closed");
    })
}

/// Writes a table in which every row is a list of `len` zeros.
fn lists(dir: &Path, rows: usize, len: usize) -> PathBuf {
    let schema = "message m { required group l (LIST) { repeated group list { required int64 element; } } }";
    write(dir, "list.parquet", schema, WriterProperties::builder(), |group| {
        let mut column = group.next_column().expect("a column").expect("one column");
        let mut repetition = vec![1; len];
        repetition[0] = 0;
        for _ in 0..rows {
            let written =
                column.typed::<Int64Type>().write_batch(&vec![0; len], Some(&vec![1; len]), Some(&repetition));
            written.expect("written");
        }
        column.close().expect("closed");
    })
}

/// Writes a table with the columns `a`, `b` and so on, each a single page of zeros.
fn pages(dir: &Path, columns: usize, rows: usize) -> PathBuf {
    let names = ('a'..='z').map(String::from).chain((26..columns).map(|index| format!("c{index}"))).take(columns);
    let fields: String = names.map(|name| format!("required int64 {name}; ")).collect();
    let properties = WriterProperties::builder()
        .set_dictionary_enabled(false)
        .set_data_page_size_limit(usize::MAX)
        .set_data_page_row_count_limit(usize::MAX);
    write(dir, "pages.parquet", &format!("message m {{ {fields}}}"), properties, |group| {
        let zeros = vec![0; rows];
        while let Some(mut column) = group.next_column().expect("a column") {
            column.typed::<Int64Type>().write_batch(&zeros, None, None).expect("written");
            column.close().expect("closed");
        }
    })
}

/// Waits for a command. Returns its peak memory, its result with the start of stdout, and the size of stdout in bytes.
fn measured(mut child: Child) -> (u64, Ran, u64) {
    let (mut stdout, mut stderr) = (child.stdout.take().expect("piped"), child.stderr.take().expect("piped"));
    let counted = Arc::new(AtomicU64::new(0));
    let count = Arc::clone(&counted);
    let reader = std::thread::spawn(move || {
        let (mut buffer, mut first) = (vec![0; 1 << 20], Vec::new());
        while let Ok(len @ 1..) = stdout.read(&mut buffer) {
            first.extend_from_slice(&buffer[..len.min(1_000_usize.saturating_sub(first.len()))]);
            count.fetch_add(len as u64, Ordering::Relaxed);
        }
        String::from_utf8_lossy(&first).into_owned()
    });
    let said = std::thread::spawn(move || {
        let mut text = String::new();
        stderr.read_to_string(&mut text).expect("text");
        text
    });
    let (status, mut peak) = (format!("/proc/{}/status", child.id()), 0);
    let ended = wait_for("the end of quipu", DEADLINE, || {
        let status = read_to_string(&status).unwrap_or_default();
        let kilobytes = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.trim().strip_suffix(" kB"));
        peak = kilobytes.and_then(|text| text.parse::<u64>().ok()).map_or(peak, |kilobytes| kilobytes * 1_024);
        child.try_wait().expect("waitable")
    });
    let (out, err) = (reader.join().expect("read"), said.join().expect("read"));
    eprintln!("{} bytes of output, {} MB of memory: {err}", counted.load(Ordering::Relaxed), peak / 1_000_000);
    (peak, Ran { code: ended.code(), out, err }, counted.load(Ordering::Relaxed))
}

fn embedded(slots: &str, args: &[&str]) -> (u64, Ran, u64) {
    measured(command::quipu(&[args, &["--slots", slots, "--quiet"]].concat()).spawn().expect("start quipu"))
}

fn text(path: &Path) -> &str {
    path.to_str().expect("UTF-8")
}

#[test]
fn dictionary_encoded_text_is_written_in_bounded_memory() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let rows = 50_000;
    let path = dictionary(dir.path(), rows);
    // With the default limit, the heaps of the four slots and of the output are padded for huge pages.
    for (slots, limit, padding) in [("1", None, 0), ("4", Some("335544320"), 0), ("4", None, 5 * (32 << 20))] {
        let mut job = command::quipu(&["map", "1", text(&path), "-O", "csv", "--slots", slots, "--quiet"]);
        job.envs(limit.map(|bytes| ("QUIPU_WORKER__MEMORY_BYTES_MAX", bytes)));
        let (peak, ran, bytes) = measured(job.spawn().expect("start quipu"));
        // Each row is the text, a comma, 1 and its line end; the header is `a,result`.
        assert_eq!((ran.code, bytes), (Some(0), rows as u64 * 30_003 + 9), "{}", ran.err);
        assert!(peak < EMBEDDED_BYTES_MAX + padding, "{peak} bytes with {slots} slots and the limit {limit:?}");
    }
}

#[test]
fn dataset_with_a_large_row_group_is_rewritten_in_the_least_memory() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let scattered = |column: i64| {
        let values = (0..900_000_i64).map(|row| (row << 3 | column).wrapping_mul(0x5851_f42d_4c95_7f2d));
        (format!("c{column}"), Arc::new(Int64Array::from_iter_values(values)) as ArrayRef, true)
    };
    let batch = RecordBatch::try_from_iter_with_nullable((0..5).map(scattered)).expect("a batch");
    let (input, output) = (dir.path().join("k=1"), dir.path().join("out.parquet"));
    std::fs::create_dir(&input).expect("a directory");
    let properties = WriterProperties::builder().set_compression(Compression::SNAPPY).set_dictionary_enabled(false);
    let file = File::create(input.join("rows.parquet")).expect("a file");
    let mut writer = ArrowWriter::try_new(file, batch.schema(), Some(properties.build())).expect("a writer");
    let footer = writer.write(&batch).and_then(|()| writer.close()).expect("written");
    assert_eq!(footer.num_row_groups(), 1);
    let mut rewrite = command::quipu(&["map", text(&input), "-o", text(&output), "--quiet"]);
    rewrite.env("QUIPU_WORKER__MEMORY_BYTES_MAX", (64 << 20).to_string());
    let (_, ran, _) = measured(rewrite.spawn().expect("start quipu"));
    assert_eq!(ran.code, Some(0), "{}", ran.err);
}

#[test]
fn full_sort_stays_within_the_configured_memory() {
    const BYTES_MAX: u64 = 256 << 20;
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (path, note) = (dir.path().join("in.csv"), "a".repeat(1_000));
    let rows = Vec::from_iter((0..1_000).map(|row| format!("{},{note}\n", row * 7_919 % 1_009))).concat();
    let table = "k,note\n".to_owned() + &rows.repeat(300);
    std::fs::write(&path, &table).expect("written");
    let mut sort = command::quipu(&["map", text(&path), "--sort", "k", "--slots", "2", "--quiet"]);
    sort.env("QUIPU_WORKER__MEMORY_BYTES_MAX", BYTES_MAX.to_string());
    let (peak, ran, bytes) = measured(sort.spawn().expect("start quipu"));
    assert_eq!((ran.code, bytes), (Some(0), table.len() as u64), "{}", ran.err);
    assert!(peak < BYTES_MAX, "{peak} bytes");
}

#[test]
fn groups_spill_if_the_memory_is_configured() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let path = dir.path().join("in.csv");
    let rows = (0..30_000).map(|row| format!("{:x<1200}\n", row * 7_919 % 30_011));
    std::fs::write(&path, "note\n".to_owned() + &String::from_iter(rows)).expect("written");
    let group = |memory_bytes: &str, spill_dir: &Path, sort: &[&str]| {
        let mut job = command::quipu(&["map", text(&path), "--by", "note", "--reduce", "count", "--quiet"]);
        job.args(sort);
        job.env("QUIPU_WORKER__MEMORY_BYTES_MAX", memory_bytes).env("QUIPU_WORKER__SPILL_DIR", spill_dir);
        job.output().expect("start quipu")
    };
    for sort in [&[][..], &["--sort", "note:desc"]] {
        let (in_memory, spilled) = (group("0", dir.path(), sort), group("200000000", dir.path(), sort));
        assert!(spilled.status.success() && spilled.stdout.len() > 1_200 * 30_000, "{:?}", spilled.status);
        assert!(spilled.stdout == in_memory.stdout, "{sort:?}");
    }
    let Some(disk) = SmallDisk::mount(dir.path(), "64k") else { return };
    let full = group("200000000", &disk.path, &[]);
    let error = String::from_utf8_lossy(&full.stderr);
    assert!(error.contains(text(&disk.path)) && error.contains("worker.spill_dir"), "{error}");
    assert_eq!((full.status.code(), full.stdout.len()), (Some(70), 0));
}

#[test]
fn sort_spills_to_the_configured_directory() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let Some(disk) = SmallDisk::mount(dir.path(), "64k") else { return };
    let path = dir.path().join("in.csv");
    std::fs::write(&path, incompressible_table(800, 30_000)).expect("written");
    let sort = |spill_dir: &Path| {
        let mut sort = command::quipu(&["map", text(&path), "--sort", "note", "--slots", "1", "--quiet"]);
        sort.env("QUIPU_WORKER__MEMORY_BYTES_MAX", "100000000").env("QUIPU_WORKER__SPILL_DIR", spill_dir);
        measured(sort.spawn().expect("start quipu"))
    };
    let (_, full, _) = sort(&disk.path);
    assert_eq!(full.code, Some(70));
    assert!(full.err.contains(text(&disk.path)) && full.err.contains("worker.spill_dir"), "{}", full.err);
    let (_, ran, bytes) = sort(dir.path());
    assert_eq!((ran.code, bytes), (Some(0), 5 + 800 * 30_000), "{}", ran.err);
}

#[test]
fn dictionary_encoded_text_is_evaluated_once() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let path = dictionary(dir.path(), 50_000);
    let (peak, ran, _) = embedded("1", &["map", "len(a)", text(&path), "--reduce", "sum"]);
    assert!(ran.ok().contains(r#"{"sum":1500000000}"#));
    assert!(peak < EMBEDDED_BYTES_MAX, "{peak} bytes");
}

#[test]
#[ignore = "long: scripts/nightly runs it"]
fn long_list_values_are_written_in_bounded_memory() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let path = lists(dir.path(), 4, 6_000_000);
    let (peak, ran, bytes) = embedded("1", &["map", "1", text(&path), "-O", "csv"]);
    assert_eq!((ran.code, bytes), (Some(0), 4 * (2 * 6_000_000 + 1 + 5) + 9), "{}", ran.err);
    assert!(peak < EMBEDDED_BYTES_MAX, "{peak} bytes");
}

#[test]
fn default_memory_of_an_embedded_job_grows_for_a_wide_table() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let path = pages(dir.path(), 100, 400_000);
    let args = ["map", text(&path), "--limit", "1", "-O", "csv"];
    assert!(embedded("1", &args).1.ok().starts_with("a,b,c,"));
    let limited = crate::support::quipu().args(args).env("QUIPU_WORKER__MEMORY_BYTES_MAX", "268435456").output();
    assert_eq!(limited.expect("runs").status.code(), Some(65));
}

#[test]
fn default_memory_of_an_embedded_job_grows_for_a_window_partition() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (path, note) = (dir.path().join("in.csv"), "a".repeat(2_000));
    let rows = Vec::from_iter((0..1_000).map(|row| format!("{},{note}\n", row * 7_919 % 1_009))).concat();
    std::fs::write(&path, "k,note\n".to_owned() + &rows.repeat(80)).expect("written");
    let args = ["map", "len(lag(note))", text(&path), "--order-by", "k", "--reduce", "sum", "-O", "plain"];
    assert_eq!(embedded("1", &args).1.ok(), format!("{}\n", 79_999 * 2_000));
    let limited = crate::support::quipu().args(args).env("QUIPU_WORKER__MEMORY_BYTES_MAX", "268435456").output();
    assert_eq!(limited.expect("runs").status.code(), Some(65));
}

#[test]
fn long_rows_are_written_as_parquet_within_the_memory_of_one_slot() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (path, out) = (dir.path().join("in.csv"), dir.path().join("out.parquet"));
    std::fs::write(&path, incompressible_table(800, 120_000)).expect("written");
    let args = ["map", text(&path), "--where", "true", "-o", text(&out)];
    let limited = crate::support::quipu().args(args).env("QUIPU_WORKER__MEMORY_BYTES_MAX", "268435456").output();
    assert_eq!(limited.expect("runs").status.code(), Some(0));
    let lengths = embedded("1", &["map", "len(note)", text(&out), "--reduce", "sum", "-O", "plain"]);
    assert_eq!(lengths.1.ok(), format!("{}\n", 120_000 * 799));
}

#[test]
fn default_memory_of_an_embedded_job_grows_for_a_block_of_long_rows() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let path = dir.path().join("in.csv");
    let table = "k,note\n".to_owned() + &format!("1,{}\n", "a".repeat(20_000)).repeat(4_096);
    std::fs::write(&path, &table).expect("written");
    let args = ["map", text(&path), "--sort", "k"];
    let limited = crate::support::quipu().args(args).env("QUIPU_WORKER__MEMORY_BYTES_MAX", "268435456").output();
    assert_eq!(limited.expect("runs").status.code(), Some(65));
    let (_, ran, bytes) = embedded("1", &args);
    assert_eq!((ran.code, bytes), (Some(0), table.len() as u64), "{}", ran.err);
}

#[test]
fn huge_pages_respect_memory_limit() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let path = pages(dir.path(), 8, 14_000_000);
    let (peak, ran, _) = embedded("1", &["map", "a+b+c+d+e+f+g+h", text(&path), "--reduce", "count"]);
    let said = ran.fails(65);
    assert!(said.contains("worker.memory_bytes_max"), "{said}");
    assert!(peak < EMBEDDED_BYTES_MAX, "{peak} bytes");
    let (peak, ran, _) = embedded("1", &["map", "a", text(&path), "--reduce", "count"]);
    assert!(ran.ok().contains(r#"{"count":14000000}"#));
    assert!(peak < EMBEDDED_BYTES_MAX, "{peak} bytes");
}

#[test]
#[ignore = "long: scripts/nightly runs it"]
fn single_slot_worker_stays_under_512_mb() {
    let cluster = Cluster::start(1);
    let dir = cluster.dir.path();
    let run = |args: &[&str]| {
        let child = cluster.client(args).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
        let (_, ran, bytes) = measured(child.expect("start quipu"));
        let peak = cluster.workers[0].peak_memory();
        eprintln!("the worker had {} MB", peak / 1_000_000);
        assert!(peak < WORKER_BYTES_MAX, "{args:?} took {peak} bytes");
        (ran, bytes)
    };
    let path = dictionary(dir, 20_000);
    let (ran, bytes) = run(&["map", "1", text(&path), "-O", "csv", "--quiet"]);
    assert_eq!((ran.code, bytes), (Some(0), 20_000 * 30_003 + 9), "{}", ran.err);
    let path = lists(dir, 4, 6_000_000);
    let (ran, bytes) = run(&["map", "1", text(&path), "-O", "csv", "--quiet"]);
    assert_eq!((ran.code, bytes), (Some(0), 4 * (2 * 6_000_000 + 1 + 5) + 9), "{}", ran.err);
    let path = pages(dir, 8, 14_000_000);
    let (ran, _) = run(&["map", "a+b+c+d+e+f+g+h", text(&path), "--reduce", "count", "--quiet"]);
    let said = ran.fails(65);
    assert!(said.contains("worker.memory_bytes_max"), "{said}");
    let (ran, _) = run(&["sweep", "x", "--over", "x=0:1000:1", "--reduce", "count", "--quiet"]);
    assert!(ran.ok().contains(r#"{"count":1000}"#), "the worker keeps running");
}

/// A tenant that sends large requests and never reads the responses.
struct Hostile<'a> {
    cluster: &'a Cluster,
    address: String,
    head: String,
}

impl<'a> Hostile<'a> {
    fn new(cluster: &'a Cluster) -> Self {
        let token = cluster.output(&["token", "new", "hostile", "--role", "submit", "--in", "hostile"]);
        let address = cluster.master.address("http").trim_start_matches("http://").to_owned();
        let head = format!(
            "HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {}\r\nContent-Type: application/json\r\n",
            token.trim()
        );
        Self { cluster, address, head }
    }

    fn request(&self, line: &str, body: &str) -> Vec<u8> {
        format!("{line} {}Content-Length: {}\r\n\r\n{body}", self.head, body.len()).into_bytes()
    }

    /// Sends `request`, or as much as the master accepts, on many connections, and checks the master's memory. With
    /// `has_answer`, first reads the start of each response.
    fn flood(&self, attack: &str, request: &[u8], has_answer: bool) {
        let address = &self.address;
        let connections: Vec<TcpStream> = std::thread::scope(|scope| {
            let one = || {
                let mut connection = TcpStream::connect(address).expect("connects");
                connection.set_read_timeout(Some(DEADLINE)).expect("a deadline");
                // The master may respond and close the connection before the whole request is sent.
                let is_sent = connection.write_all(request).is_ok();
                if has_answer && is_sent {
                    let _ = connection.read(&mut [0; 64]);
                }
                connection
            };
            let threads: Vec<_> = (0..CONNECTIONS).map(|_| scope.spawn(one)).collect();
            threads.into_iter().map(|thread| thread.join().expect("no panic")).collect()
        });
        drop(connections);
        self.look(attack);
    }

    /// Asserts that the master is running and has stayed within its memory limit.
    fn look(&self, attack: &str) {
        let peak = self.cluster.master.peak_memory();
        eprintln!("{attack}: the master had {} MB", peak / 1_000_000);
        assert!(peak < MASTER_BYTES_MAX, "{attack}: {peak} bytes");
    }
}

/// Writes an Arrow file with a large dictionary and a single row.
fn large_dictionary(dir: &Path) -> PathBuf {
    let texts = StringArray::from_iter_values((0..4_000).map(|text| format!("{text:030000}")));
    let column = DictionaryArray::<Int32Type>::new(Int32Array::from(vec![0]), Arc::new(texts));
    let batch = RecordBatch::try_from_iter([("a", Arc::new(column) as ArrayRef)]).expect("a batch");
    let path = dir.join("dictionary.arrow");
    let mut writer = FileWriter::try_new(File::create(&path).expect("a file"), &batch.schema()).expect("a writer");
    writer.write(&batch).expect("written");
    writer.finish().expect("finished");
    path
}

#[test]
fn flooded_master_stays_under_1_gb() {
    let cluster = Cluster::start(1);
    let hostile = Hostile::new(&cluster);
    let short = format!(r#"{{"kind":{{"eval":{{"formulas":["1"{}]}}}}}}"#, r#","1""#.repeat(4_000_000));
    let whole = hostile.request("POST /v1/jobs", &short);
    hostile.flood("bodies without an end", &whole[..whole.len() - 1], false);
    hostile.flood("lists of short texts", &whole, true);
    let long = "t".to_owned() + &"+t".repeat(31);
    let rows = format!(
        r#"{{"formula":"{long}","variables":{{"t":"{}"}},"columns":{{"x":[0{}]}}}}"#,
        "x".repeat(1_000),
        ",0".repeat(999)
    );
    hostile.flood("long values", &hostile.request("POST /v1/eval", &rows), true);
    cluster.output(&[
        "sweep",
        "x * 1.5",
        "--over",
        "x=0:4000000:1",
        "-O",
        "csv",
        "-o",
        "/dev/null",
        "--namespace",
        "hostile",
        "--quiet",
    ]);
    let job = cluster.jobs().last().expect("a job")["id"].clone();
    hostile.flood("unread results", &hostile.request(&format!("GET /v1/jobs/{job}/results"), ""), true);
    let path = large_dictionary(cluster.dir.path());
    // Stop the worker, so that the jobs stay pending and the master keeps their state.
    cluster.workers[0].signal(Signal::SIGSTOP);
    for _ in 0..DICTIONARIES {
        cluster.output(&["submit", "map", "1", text(&path), "--namespace", "hostile", "--quiet"]);
    }
    wait_for("the rows of all tables", DEADLINE, || {
        let jobs = cluster.jobs();
        (jobs.iter().filter(|job| job["kind"] == "map" && job["rows_total"] == 1).count() == DICTIONARIES).then_some(())
    });
    hostile.look("tables with large dictionaries");
    let answer = cluster.output(&["eval", "6 * 7"]);
    assert!(answer.contains("42"), "the master keeps serving: {answer}");
}
