//! Table jobs whose rows bypass the master: workers index shared files, merge groups, sort rows and write the output.

use crate::support::command::{names, run};
use crate::support::disk::SmallDisk;
use crate::support::environment::copy_environment;
use crate::support::manifest::dataset_digests;
use crate::support::{Cluster, Node};
use arrow_array::{ArrayRef, Int64Array, RecordBatch};
use parquet::arrow::ArrowWriter;
use parquet::basic::Compression;
use parquet::file::properties::WriterProperties;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

/// Starts a master and two workers that may read `root/in` and write `root/out`. Namespace `b` may not write.
fn cluster_in(root: &Path) -> Cluster {
    cluster_with(root, "[limits.formula]\ngroups_max = 50000\n[scheduler]\nattempts_max = 2")
}

fn cluster_with(root: &Path, limits: &str) -> Cluster {
    let [input, output, config] = ["in", "out", "quipu.toml"].map(|name| root.join(name));
    for directory in [&input, &output] {
        fs::create_dir(directory).expect("a directory");
    }
    let paths = format!("shared_paths = [{input:?}]\noutput_paths = [{output:?}]");
    fs::write(&config, format!("[cluster]\n{paths}\n[namespaces.b]\noutput_paths = []\n{limits}")).expect("written");
    let mut cluster = Cluster::master_on("127.0.0.1:0", |mut command| {
        command.env("QUIPU_CONFIG", &config);
        command
    });
    for name in ["one", "two"] {
        let mut command = cluster.worker_command(&cluster.master.address("gossip"));
        command.env("QUIPU_CONFIG", &config);
        cluster.workers.push(Node::start(command, cluster.dir.path().join(name)));
    }
    cluster.wait_for_workers(2);
    cluster
}

fn bytes_read(node: &Node) -> usize {
    let counts = fs::read_to_string(format!("/proc/{}/io", node.pid())).expect("counts of I/O");
    counts.split_whitespace().nth(1).and_then(|count| count.parse().ok()).expect("rchar")
}

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

#[track_caller]
fn refusal(cluster: &Cluster, line: &str, code: i32) -> String {
    let output = cluster.run(&words(line));
    assert_eq!(output.status.code(), Some(code), "{output:?}");
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[test]
fn workers_build_the_index_of_a_shared_file() {
    let root = tempfile::tempdir().expect("a directory");
    let (cluster, path) = (cluster_in(root.path()), root.path().join("in/t.csv"));
    let note = |id: usize| format!("\"{}\n{id},1.5,\"\"x\"\"\"", "a".repeat(id % 500));
    let rows: String = (0..20_000).map(|id| format!("{id},{}.1,{}\r\n", id % 977, note(id))).collect();
    fs::write(&path, format!("id,price,note\r\n{rows}")).expect("written");
    // The notes deliberately look like rows, and `-q` hides the warning about that.
    for job in ["--reduce sum(price),max(id),count(*) -q", "--select id --where id%4096<2 -q"] {
        let (line, before) = (format!("map {} --shared {job}", path.display()), bytes_read(&cluster.master));
        assert_eq!(cluster.output(&words(&line)), run(&words(&line)).ok());
        assert!(bytes_read(&cluster.master) - before < rows.len() / 8, "the master has read the table");
    }
}

#[test]
fn workers_build_the_index_of_dataset_files() {
    let root = tempfile::tempdir().expect("a directory");
    let (cluster, input) = (cluster_in(root.path()), root.path().join("in"));
    let note = format!("\"{}\n1,2\"", "a".repeat(300));
    let rows = |ids: std::ops::Range<u32>| ids.map(|id| format!("{id},{note}\n")).collect::<String>();
    let swapped: String = (1_000..20_000).map(|id| format!("{note},{id}\r\n")).collect();
    for (name, text) in [
        ("a.csv", format!("id,note\n{}", rows(0..1_000))),
        ("b.csv", "id,note\n".into()),
        ("c.csv", format!("\u{feff}note,id\r\n{swapped}")),
        ("d.csv", format!("id,note\n{}", rows(20_000..21_000).trim_end())),
    ] {
        fs::write(input.join(name), text).expect("written");
    }
    let (job, before) = (format!("map {} --shared", input.display()), bytes_read(&cluster.master));
    let ids = cluster.output(&words(&format!("{job} --select id -O plain")));
    assert!(ids.lines().eq((0..21_000).map(|id| id.to_string())));
    let said = refusal(&cluster, &format!("{job} --reduce sum(1/(id-17000))"), 1);
    assert!(said.contains("c.csv:32002"), "{said}");
    assert!(cluster.jobs()[1]["row_errors"].to_string().contains("c.csv:32002"));
    assert!(bytes_read(&cluster.master) - before < swapped.len() / 8, "the master has read the table");

    fs::write(input.join("c.csv"), format!("note,id\n{swapped}\"open,1\n")).expect("written");
    let said = refusal(&cluster, &format!("{job} --reduce sum(id)"), 65);
    assert!(said.contains("c.csv") && said.contains("never closed"), "{said}");
}

#[test]
fn distributed_sort_is_stable() {
    let root = tempfile::tempdir().expect("a directory");
    let (cluster, table, out) = (cluster_in(root.path()), root.path().join("in/t.csv"), root.path().join("out/a"));
    let rows: String = (0..150_000).map(|id| format!("{id};{}\n", ["a,a", "", "b"][id % 3])).collect();
    fs::write(&table, format!("id;k\n{rows}")).expect("written");
    let job = format!("map {} --shared --where id%2==0 --sort k:desc --direct --file-rows 9000", table.display());
    cluster.output(&words(&format!("{job} -O csv -o {}/", out.display())));
    assert!(cluster.jobs()[0]["shards"]["done"].as_u64() > Some(1) && dataset_digests(&out).len() > 3);
    let expected = [2, 0, 4].into_iter().flat_map(|first| (first..150_000).step_by(6)).map(|id| id.to_string());
    assert!(run(&words(&format!("map id {} -O plain", out.display()))).ok().lines().eq(expected));
}

#[test]
fn sort_fits_in_minimum_worker_memory() {
    let root = tempfile::tempdir().expect("a directory");
    let [config, out] = ["quipu.toml", "out"].map(|name| root.path().join(name).display().to_string());
    fs::write(&config, "[worker]\nmemory_bytes_max = 67108864").expect("written");
    let job = "sweep x%977 --over x=0:650000 --sort result --slots 2 --direct";
    run(&words(&format!("{job} --config {config} -o {out}/"))).ok();
    assert!(run(&words(&format!("map {out} --reduce n=count(x)"))).ok().contains("\"n\":650000"));
}

#[test]
fn each_copied_row_group_gets_one_shard() {
    let root = tempfile::tempdir().expect("a directory");
    let [table, out] = ["t.parquet", "out"].map(|name| root.path().join(name));
    let ids: ArrayRef = Arc::new(Int64Array::from_iter_values(0..100_000));
    let batch = RecordBatch::try_from_iter([("v", ids)]).expect("a batch");
    let options = WriterProperties::builder().set_compression(Compression::SNAPPY).build();
    let file = fs::File::create(&table).expect("created");
    let mut writer = ArrowWriter::try_new(file, batch.schema(), Some(options)).expect("a writer");
    for first in (0..100_000).step_by(20_000) {
        writer.write(&batch.slice(first, 20_000)).and_then(|()| writer.flush()).expect("written");
    }
    writer.close().expect("written");
    run(&words(&format!("map v*2 {} --direct --file-rows 1 -O parquet -o {}/", table.display(), out.display()))).ok();
    assert_eq!(dataset_digests(&out).len(), 5);
    let read = run(&words(&format!("map v+result {} --as sum -O plain", out.display()))).ok();
    assert!(read.lines().eq((0..100_000).map(|v| (3 * v).to_string())));
}

#[test]
fn master_builds_the_index_of_a_file_that_cannot_be_split() {
    let root = tempfile::tempdir().expect("a directory");
    let (cluster, path) = (cluster_in(root.path()), root.path().join("in/t.csv"));
    // The long cell holds lines that look like records, and spans the end of the first range.
    let rows = |ids: std::ops::Range<u32>| ids.map(|id| format!("{id},{}\n", "a".repeat(250))).collect::<String>();
    let text = format!("id,note\n{}1,\"{}\"\n{}", rows(0..15_000), rows(0..3_000), rows(15_000..16_000));
    fs::write(&path, text).expect("written");
    let counted = cluster.output(&words(&format!("map {} --shared --reduce n=count(id)", path.display())));
    assert!(counted.contains("\"n\":16001"), "{counted}");
}

#[test]
fn workers_write_the_same_output_as_the_client() {
    let root = tempfile::tempdir().expect("a directory");
    let (cluster, out) = (cluster_in(root.path()), root.path().join("out"));
    let table = root.path().join("t.csv");
    fs::write(&table, "k\n1\n").expect("written");
    let rows = "sweep --over i=0:30000 --set x=i*0.1 --set k=i*7919%9973 --set p=k%3";
    let groups = format!("{rows} --by p,k --reduce s=sum(x),n=count(*),twice=2*n");
    for (number, (job, options)) in [
        (rows, "-O parquet"),
        (&groups, "-O parquet"),
        (&groups, "-O csv --partition-by p"),
        (&format!("map {} --where k<0 --by k --reduce sum(k)", table.display()), "-O parquet"),
        (rows, "--sort p,k:desc -O parquet"),
        (&format!("map {} --where k<0 --sort k", table.display()), "-O csv"),
    ]
    .into_iter()
    .enumerate()
    {
        let [plain, embedded, remote] = ["plain", "embedded", "remote"].map(|name| out.join(format!("{name}{number}")));
        let line = |to: &Path| format!("{job} {options} -o {}/", to.display());
        run(&words(&line(&plain))).ok();
        run(&words(&format!("{} --direct --file-rows 2000", line(&embedded)))).ok();
        cluster.output(&words(&format!("{} --direct --file-rows 2000", line(&remote))));
        let read = |from: &Path| run(&words(&format!("map 1 {} --as one", from.display()))).ok();
        assert!(read(&remote) == read(&plain), "{job} {options}");
        assert_eq!(dataset_digests(&remote), dataset_digests(&embedded), "{job} {options}");
        assert_eq!(names(&remote.join("_quipu")), ["lock", "manifest.json"]);
        let submitted = out.join(format!("submitted{number}"));
        let submit = format!("submit {} --direct --file-rows 2000 --wait", line(&submitted));
        cluster.output(&words(&submit.replace(" -O ", " --rows-as ")));
        assert!(read(&submitted) == read(&plain), "{submit}");
        assert!(cluster.output(&["job", "show", "last"]).contains(&format!(" {}/\n", submitted.display())));
        assert_eq!(dataset_digests(&submitted), dataset_digests(&embedded), "{submit}");
        assert_eq!(names(&submitted.join("_quipu")), ["lock", "manifest.json"]);
    }
    assert!(dataset_digests(&out.join("remote1")).len() > 2, "the keys were cut into ranges");
}

#[test]
fn multi_file_shards_match_embedded_run() {
    let root = tempfile::tempdir().expect("a directory");
    let (cluster, table) = (cluster_in(root.path()), root.path().join("in/t.parquet"));
    run(&words(&format!("sweep i%7 --over i=0:400000 --as k -o {}", table.display()))).ok();
    let [embedded, remote] = ["out/embedded", "out/remote"].map(|name| root.path().join(name));
    let job = format!("map {} --where k==0 --select i --shared --direct --file-rows 4096 -O csv", table.display());
    run(&words(&format!("{job} -o {}/", embedded.display()))).ok();
    cluster.output(&words(&format!("{job} -o {}/", remote.display())));
    let files = dataset_digests(&remote);
    assert_eq!(files, dataset_digests(&embedded));
    assert!(cluster.jobs()[0]["shards"]["done"].as_u64() < Some(files.len() as u64), "no shard had several files");
}

#[test]
fn refused_or_failed_jobs_commit_nothing() {
    let root = tempfile::tempdir().expect("a directory");
    let (cluster, out) = (cluster_in(root.path()), root.path().join("out"));
    std::os::unix::fs::symlink("../in", out.join("link")).expect("a link");
    let job = |to: &str| format!("sweep i --over i=0:60000 -O csv --direct -o {}/{to}/", out.display());
    for (to, more, code, message) in [
        ("../in", "-q", 77, "cluster.output_paths"),
        ("a", "--namespace b", 77, "cluster.output_paths"),
        ("link/a", "-q", 77, "symbolic link"),
        ("a", "--by i --reduce sum --sort i --limit 1", 65, "limits.formula.groups_max"),
        ("a", "--sort j", 2, "no column j to sort by"),
        ("a", "--by i --reduce median --exact", 2, "leave out --direct"),
        ("a", "--by i --reduce sum", 65, "limits.formula.groups_max"),
        ("a", "--by i --reduce sum(1/(i-40000))", 1, "division"),
        ("a", "--by i%40000 --reduce s=1/(count(*)-count(*)) --file-rows 1000", 1, "s of the group 0:"),
    ] {
        let said = refusal(&cluster, &format!("{} {more}", job(to)), code);
        assert!(said.contains(message), "{said}");
    }
    assert!(names(&root.path().join("in")).is_empty());
    assert!(!out.join("a/_quipu/manifest.json").exists());
    if let Some(disk) = SmallDisk::mount(&out, "64k") {
        assert!(
            refusal(&cluster, &format!("{} --by i%40000 --reduce sum", job("disk/a")), 70).contains("No space left")
        );
        assert!(!disk.path.join("a/_quipu/manifest.json").exists());
    }
}

#[test]
fn output_is_complete_when_one_worker_has_no_disk_space() {
    let root = tempfile::tempdir().expect("a directory");
    // Only a shard's third attempt waits for another worker, so this needs the default number of attempts.
    let mut cluster = cluster_with(root.path(), "");
    let (worker, mut limited) = (cluster.worker_command(&cluster.master.address("gossip")), Command::new("sh"));
    // This worker's writes fail once a file reaches 64 KiB.
    limited.args(["-c", "trap '' XFSZ; ulimit -f 128; exec \"$0\" \"$@\""]);
    limited.arg(worker.get_program()).args(worker.get_args());
    copy_environment(&worker, &mut limited);
    limited.env("QUIPU_CONFIG", root.path().join("quipu.toml"));
    cluster.workers.push(Node::start(limited, cluster.dir.path().join("limited")));
    cluster.wait_for_workers(3);
    for (name, options) in [("groups", "--by i%40000 --reduce sum"), ("rows", "--file-rows 16384")] {
        let [embedded, remote] = ["", "out"].map(|directory| root.path().join(directory).join(name));
        let job = format!("sweep i*0.1 --over i=0:400000 {options} -O csv --direct");
        run(&words(&format!("{job} -o {}/", embedded.display()))).ok();
        cluster.output(&words(&format!("{job} -o {}/", remote.display())));
        assert_eq!(dataset_digests(&remote), dataset_digests(&embedded));
        assert!(names(&remote.join("_quipu")).iter().all(|name| !name.ends_with(".tmp")));
    }
    assert!(cluster.master.logged().contains("File too large"), "no write failed");
}

fn values(dataset: &Path) -> String {
    run(&words(&format!("map v {} -O plain", dataset.display()))).ok().replace('\n', " ")
}

#[test]
fn queued_overwrite_of_its_own_input_fails_after_an_append() {
    let root = tempfile::tempdir().expect("a directory");
    let (cluster, out) = (cluster_in(root.path()), root.path().join("out/a"));
    let to = format!("-o {}/", out.display());
    run(&words(&format!("sweep 1 --over x=1,2 --as v -O csv {to}"))).ok();
    let lookup = format!("sweep old --over x=1,2 --as v --lookup old={}:x", out.display());
    for job in [lookup, format!("map {} --set v=2*v", out.display())] {
        let before = values(&out);
        cluster.output(&words("queue pause"));
        cluster.output(&words(&format!("submit {job} --direct --overwrite {to}")));
        run(&words(&format!("sweep 100 --over x=3:4 --as v -O csv --append {to}"))).ok();
        cluster.output(&words("queue resume"));
        assert!(refusal(&cluster, "job wait last", 65).contains("conflict"), "{job}");
        assert_eq!(values(&out), format!("{before}100 "));
    }
    cluster.output(&words(&format!("submit map {} --set v=2*v --direct --overwrite --wait {to}", out.display())));
    assert_eq!(values(&out), "2 2 200 200 ");
}

#[test]
fn each_run_commits_exactly_once() {
    let root = tempfile::tempdir().expect("a directory");
    let (cluster, table, out) = (cluster_in(root.path()), root.path().join("in/t.csv"), root.path().join("out/a"));
    let set = |k: u32| fs::write(&table, format!("k\n{k}\n")).expect("written");
    let job = format!("map {} --shared --set v=100%k --direct -o {}/", table.display(), out.display());
    let finish = |line: &str| {
        cluster.output(&words(line));
        cluster.output(&["job", "wait", "last"]);
        values(&out)
    };
    set(99);
    for _ in 0..2 {
        assert_eq!(finish(&format!("submit {job} --append --idempotency-key once")), "1 ");
    }
    for (failing, k, expected) in
        [(format!("{job} -O csv"), 98, "1 2 "), (format!("submit {job} --wait"), 97, "1 2 3 ")]
    {
        set(0);
        refusal(&cluster, &format!("{failing} --append"), 1);
        set(k);
        assert_eq!(finish("job retry last"), expected);
    }
    assert_eq!(finish("job retry 4"), "1 2 3 ", "all retries of a failed job are one run");
    cluster.output(&words(&format!("submit {job} --overwrite --cron @yearly")));
    for (k, expected) in [(96, "4 "), (95, "5 ")] {
        set(k);
        assert_eq!(finish("schedule run-now 1"), expected);
    }
    let schedule = cluster.output(&words("schedule show 1 -O json"));
    let mut spec = serde_json::from_str::<serde_json::Value>(&schedule).expect("JSON")["spec"]["job"].take();
    spec["sink"]["run"] = "0".repeat(32).into();
    let batch = root.path().join("jobs.ndjson");
    fs::write(&batch, serde_json::json!({ "spec": spec }).to_string()).expect("written");
    for (k, expected) in [(94, "6 "), (93, "7 ")] {
        set(k);
        assert_eq!(finish(&format!("submit batch {}", batch.display())), expected, "a copied spec is a new run");
    }
    for (more, code, message) in [
        ("--wait", 65, "holds a dataset already"),
        ("--wait --append --rows-as parquet", 65, "--append needs the same"),
        ("--cron @yearly", 2, "--append, --overwrite or"),
    ] {
        let said = refusal(&cluster, &format!("submit {job} {more}"), code);
        assert!(said.contains(message), "{said}");
    }
    assert_eq!(names(&out).len(), 2, "one file and the manifest's directory");
}
