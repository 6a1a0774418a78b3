//! Workers that see different storage under one path. Each node runs in its own mount namespace.

use super::http::client;
use crate::support::command::{names, run};
use crate::support::environment::copy_environment;
use crate::support::{Cluster, Node, START_TIMEOUT, wait_for};
use serde_json::Value;
use std::fs;
use std::path::PathBuf;
use std::process::Command;

/// Shell commands that change what a node sees. They run in the directory that has `in` and `out`.
const HEALTHY: &str = "true";
const NO_OUTPUT: &str = "mount -t tmpfs none out";
const COPIED_OUTPUT: &str = "cp -a out copy$$ && mount --bind copy$$ out";
const READ_ONLY_OUTPUT: &str = "mount --bind out out && mount -o remount,bind,ro out";

/// A cluster that may read below `in` and write below `out`. The dataset `out/team/d` and `in/t.csv` have one row each.
struct Site {
    cluster: Cluster,
    root: tempfile::TempDir,
}

fn in_namespace(root: &std::path::Path, setup: &str, command: &Command) -> Command {
    let mut wrapped = Command::new("unshare");
    wrapped.args(["--mount", "sh", "-c", &format!("{setup} && exec \"$0\" \"$@\"")]);
    wrapped.arg(command.get_program()).args(command.get_args()).current_dir(root);
    copy_environment(command, &mut wrapped);
    wrapped.env("QUIPU_CONFIG", root.join("quipu.toml"));
    wrapped
}

impl Site {
    /// Starts a master and its workers, each after its shell command. Returns `None` if this user may not mount.
    fn start(master: &str, workers: &[(&str, &str)]) -> Option<Self> {
        let root = tempfile::tempdir().expect("a directory");
        let [input, output] = ["in", "out"].map(|name| root.path().join(name));
        for directory in [&input, &output] {
            fs::create_dir(directory).expect("a directory");
        }
        let tried = Command::new("unshare").args(["--mount", "sh", "-c", NO_OUTPUT]).current_dir(&root).output();
        if !tried.is_ok_and(|output| output.status.success()) {
            eprintln!("skipped: mount namespaces can't be made here");
            return None;
        }
        let config = format!("[cluster]\nshared_paths = [{input:?}]\noutput_paths = [{output:?}]\n");
        fs::write(root.path().join("quipu.toml"), config).expect("written");
        fs::write(input.join("t.csv"), "x\n1\n").expect("written");
        let [table, dataset] = [input.join("t.csv"), output.join("team/d/")].map(|path| path.display().to_string());
        run(&["map", &table, "--set", "y=x", "-O", "csv", "-o", &dataset]).ok();
        let cluster = Cluster::master_on("127.0.0.1:0", |command| in_namespace(root.path(), master, &command));
        let mut site = Self { cluster, root };
        for (name, setup) in workers {
            site.add(name, setup);
        }
        Some(site)
    }

    fn add(&mut self, name: &str, setup: &str) {
        let mut command = self.cluster.worker_command(&self.cluster.master.address("gossip"));
        command.args(["--node-id", name]);
        let log = self.cluster.dir.path().join(format!("{name}.log"));
        self.cluster.workers.push(Node::start(in_namespace(self.root.path(), setup, &command), log));
        self.cluster.wait_for_workers(self.cluster.workers.len());
    }

    /// Runs a shell command in the namespace of a worker.
    fn change(&self, worker: usize, command: &str) {
        let (pid, script) = (self.cluster.workers[worker].pid().to_string(), format!("cd \"$0\" && {command}"));
        let mut entered = Command::new("nsenter");
        let output = entered.args(["--mount", "--target", &pid, "sh", "-c", &script]).arg(self.root.path()).output();
        assert!(output.as_ref().is_ok_and(|output| output.status.success()), "{output:?}");
    }

    fn path(&self, below: &str) -> String {
        PathBuf::from_iter([self.root.path(), below.as_ref()]).display().to_string()
    }

    fn output(&self, line: &str) -> String {
        self.cluster.output(&Vec::from_iter(line.split(' ')))
    }

    /// Submits a job that appends one row, and returns its id.
    fn submit_append(&self) -> String {
        let (table, dataset) = (self.path("in/t.csv"), self.path("out/team/d/"));
        self.output(&format!("submit map {table} --shared --set y=x --direct --append -o {dataset}")).trim().to_owned()
    }

    fn append(&self, jobs: usize) {
        for job in Vec::from_iter((0..jobs).map(|_| self.submit_append())) {
            self.output(&format!("job wait {job}"));
        }
    }

    #[track_caller]
    fn failure(&self, job: &str, code: i32) -> String {
        let output = self.cluster.run(&["job", "wait", job.trim()]);
        assert_eq!(output.status.code(), Some(code), "{output:?}");
        String::from_utf8_lossy(&output.stderr).into_owned()
    }

    fn rows(&self) -> usize {
        run(&["map", "x", &self.path("out/team/d"), "-O", "plain"]).ok().lines().count()
    }

    fn shards_done(&self, worker: &str) -> u64 {
        let node = self.cluster.nodes().into_iter().find(|node| node["id"] == worker).expect("the worker");
        node["shards_done"].as_u64().expect("a number")
    }

    /// Waits until the cluster's status lists storage faults for exactly `workers`, and returns the status.
    fn wait_for_faults(&self, workers: &[&str]) -> Value {
        wait_for(&format!("faults of {workers:?}"), START_TIMEOUT, || {
            let status: Value = serde_json::from_str(&self.output("status -O json")).expect("JSON");
            let faults = status["storage_faults"].as_array().expect("an array").iter();
            let mut named = Vec::from_iter(faults.filter_map(|fault| fault["node_id"].as_str()));
            named.dedup();
            (named == workers).then(|| status.clone())
        })
    }

    /// Asserts that appends succeed without the worker `bad`, which still gets shards of other jobs.
    fn assert_bypasses_bad_worker(&self) {
        self.append(4);
        assert_eq!(self.rows(), 5);
        assert_eq!(self.shards_done("bad"), 0);
        self.wait_for_faults(&["bad"]);
        wait_for("other work on the worker", START_TIMEOUT, || {
            self.output("sweep x --over x=0:50000 --reduce sum");
            (self.shards_done("bad") > 0).then_some(())
        });
    }
}

#[test]
fn worker_with_its_own_mount_of_a_partition_does_not_commit() {
    let Some(mut site) = Site::start(HEALTHY, &[("bad", HEALTHY)]) else { return };
    let mounts = [("empty", "-t tmpfs none"), ("read-only", "--bind -o ro y=1"), ("stale", "--bind _copy")];
    let overwrite = |site: &Site, name: &str| {
        let dataset = site.path(&format!("out/{name}/"));
        site.output(&format!("submit sweep x --over x=2,3 --as y --partition-by y --direct --overwrite -o {dataset}"))
    };
    for (name, mount) in mounts {
        let dataset = site.path(&format!("out/{name}/"));
        run(&["map", &site.path("in/t.csv"), "--set", "y=x", "--partition-by", "y", "-o", &dataset]).ok();
        site.change(0, &format!("cd out/{name} && cp -a y=1 _copy && mount {mount} y=1"));
    }
    let error = site.failure(&overwrite(&site, "empty"), 77);
    assert!(error.contains("empty/y=1/: it is on another mount"), "{error}");
    assert!(error.contains("bad"), "{error}");
    assert_eq!(run(&["map", "x", &site.path("out/empty"), "-O", "plain"]).ok(), "1\n");

    site.add("good", HEALTHY);
    for (name, _) in mounts {
        site.output(&format!("job wait {}", overwrite(&site, name).trim()));
        assert!(names(site.path(&format!("out/{name}/y=1")).as_ref()).is_empty(), "{name}");
    }
}

#[test]
fn worker_without_the_mount_of_a_partition_does_not_change_it() {
    let mounted = "mkdir -p disk out/p/y=1 && mount --bind disk out/p/y=1";
    for (master, others) in [(mounted, 0), (HEALTHY, 3)] {
        let workers = [("bare", HEALTHY), ("a", mounted), ("b", mounted), ("c", mounted)];
        let Some(site) = Site::start(master, &workers[..=others]) else { return };
        let dataset = site.path("out/p/");
        let write = |values: &str, mode: &str| {
            format!("sweep x --over x={values} --as y --partition-by y --{mode} -o {dataset}")
        };
        run(&Vec::from_iter(write("1,2", "append").split(' ').chain(["-O", "csv"]))).ok();
        let submit = |values, mode| site.output(&format!("submit {} --direct", write(values, mode)));
        site.output(&format!("job wait {}", submit("2,3", "append").trim()));
        for job in [submit("1,2", "append"), submit("2,3", "overwrite")] {
            let error = site.failure(&job, 77);
            assert!(error.contains("p/y=1/: on the master or most workers"), "{error}");
        }
    }
}

#[test]
fn worker_does_not_publish_another_runs_file_beneath_a_mount() {
    let mounted = "mkdir -p disk out/p/y=1 && mount --bind disk out/p/y=1";
    let Some(site) = Site::start(mounted, &[("bare", HEALTHY)]) else { return };
    let dataset = site.path("out/p/");
    let append = |values: &str| format!("sweep x --over x={values} --as y --partition-by y --append -o {dataset}");
    run(&Vec::from_iter(append("1,1").split(' ').chain(["-O", "csv"]))).ok();
    let file = std::fs::read_dir(format!("{dataset}y=1")).unwrap().next().unwrap().unwrap().path();
    let staged = format!("{dataset}{}", quipu::dataset::staged_path(&file.to_string_lossy()));
    std::fs::rename(file, &staged).unwrap();
    let job = site.output(&format!("submit {} --direct", append("2,3")));
    site.output(&format!("job wait {}", job.trim()));
    assert!(std::fs::exists(staged).unwrap());
}

#[test]
fn worker_is_avoided_until_its_missing_mount_is_restored() {
    let Some(mut site) = Site::start(HEALTHY, &[("bad", NO_OUTPUT), ("good", HEALTHY)]) else { return };
    site.assert_bypasses_bad_worker();
    let warning = format!("worker bad cannot use {}: it sees other storage", site.path("out/team/d/"));
    assert!(site.output("status").contains(&warning));
    assert!(site.wait_for_faults(&["bad"])["warnings"].to_string().contains(&warning));
    let dashboard = client(&site.cluster).get("/").expect("a response").body;
    assert!(String::from_utf8_lossy(&dashboard).contains(&warning));

    site.change(0, "umount -l out");
    site.wait_for_faults(&[]);
    site.cluster.workers.pop();
    site.append(1);
    assert_eq!(site.rows(), 6);
    assert_eq!(names(site.path("out/team").as_ref()), ["d"]);
}

#[test]
fn worker_with_a_broken_output_mount_is_avoided() {
    let overlay = "mkdir layers && mount -t tmpfs none layers && mkdir layers/up layers/work \
                   && mount -t overlay none -o lowerdir=out,upperdir=layers/up,workdir=layers/work out";
    let unconfigured = "export QUIPU_CONFIG=$PWD/other.toml && grep -v output_paths quipu.toml > other.toml";
    for broken in [COPIED_OUTPUT, READ_ONLY_OUTPUT, "mount -t tmpfs none out/team", overlay, unconfigured] {
        let Some(site) = Site::start(NO_OUTPUT, &[("bad", broken), ("a", HEALTHY), ("b", HEALTHY)]) else { return };
        site.assert_bypasses_bad_worker();
    }
}

#[test]
fn worker_with_a_broken_input_mount_is_avoided() {
    let stale = "cp -a in old && echo 2 >> old/t.csv && mount --bind old in";
    let unconfigured = "export QUIPU_CONFIG=$PWD/other.toml && grep -v shared_paths quipu.toml > other.toml";
    let read_only = "mount --bind in in && mount -o remount,bind,ro in";
    for broken in ["mount -t tmpfs none in", stale, unconfigured] {
        let Some(site) = Site::start(read_only, &[("bad", broken), ("good", read_only)]) else { return };
        site.assert_bypasses_bad_worker();
        assert!(site.output("status").contains(&format!("worker bad cannot use {}", site.path("in/t.csv"))));
    }
}

#[test]
fn file_that_is_stale_on_one_worker_is_read_by_another() {
    let Some(mut site) = Site::start(HEALTHY, &[]) else { return };
    for number in 0..40 {
        fs::write(site.path(&format!("in/{number:02}.csv")), "x\n1\n").expect("written");
    }
    // The stale file is not among those that a worker probes before the job.
    site.add("bad", "cp -a in old && echo 100 >> old/00.csv && mount --bind old in");
    let job = site.output(&format!("submit map {} --shared --reduce s=sum(x)", site.path("in")));
    assert!(site.wait_for_faults(&["bad"])["storage_faults"].to_string().contains("in/00.csv"));
    site.add("good", HEALTHY);
    site.output(&format!("job wait {}", job.trim()));
    assert!(site.output(&format!("job result {}", job.trim())).contains("\"s\":41"));
}

#[test]
fn storage_error_names_each_unusable_worker() {
    let stale = format!("{COPIED_OUTPUT} && cp -a in old && echo 2 >> old/t.csv && mount --bind old in");
    let Some(site) = Site::start(NO_OUTPUT, &[("one", &stale), ("two", "mount -t tmpfs none in")]) else { return };
    let (table, dataset) = (site.path("in/t.csv"), site.path("out/team/d/"));
    let reads = site.output(&format!("submit map {table} --shared --reduce sum(x)"));
    let writes = site.output(&format!("submit sweep --over x=0:1 --set y=x --direct --append -o {dataset}"));

    let said = site.failure(&reads, 70);
    assert!(said.contains(&format!("worker one cannot use {table}: it has another version")), "{said}");
    assert!(said.contains(&format!("worker two cannot use {table}: it does not exist")), "{said}");
    let said = site.failure(&writes, 70);
    assert!(
        said.contains(&format!("worker one cannot use {dataset}: it sees other storage there than worker two")),
        "{said}"
    );
    assert_eq!(site.rows(), 1);

    fs::write(format!("{dataset}_quipu/accept-storage"), "").expect("written");
    site.output(&format!("submit sweep --over x=0:1 --set y=x --direct --overwrite -o {dataset} --wait"));
    assert_eq!(site.shards_done("one"), 0);
}

#[test]
fn job_waits_while_the_only_worker_has_a_broken_output_mount() {
    let Some(mut site) = Site::start(NO_OUTPUT, &[("good", HEALTHY)]) else { return };
    site.append(1);
    site.cluster.workers.clear();
    site.cluster.restart_master_with(|command| in_namespace(site.root.path(), NO_OUTPUT, &command));
    site.add("bad", COPIED_OUTPUT);
    let job = site.submit_append();
    site.wait_for_faults(&["bad"]);
    site.add("good", HEALTHY);
    site.output(&format!("job wait {job}"));
    assert_eq!(site.rows(), 3);
}

#[test]
fn mount_lost_mid_job_loses_no_rows() {
    let Some(site) = Site::start(HEALTHY, &[("bad", HEALTHY), ("good", HEALTHY)]) else { return };
    let dataset = site.path("out/large/");
    let mut client = client(&site.cluster);
    let job = site.output(&format!("submit sweep x --over x=0:400000 --file-rows 4096 --direct -o {dataset}"));
    wait_for("a shard on the worker", START_TIMEOUT, || {
        let answer = client.get("/v1/nodes").ok()?.json();
        let worker = answer["nodes"].as_array()?.iter().find(|node| node["id"] == "bad")?;
        worker["shards_done"].as_u64().filter(|done| *done > 0)
    });
    let paused = client.ask("POST", &format!("/v1/jobs/{}:pause", job.trim()), &[], b"");
    assert_eq!(paused.expect("a response").status, 200);
    site.change(0, NO_OUTPUT);
    site.output(&format!("job resume {}", job.trim()));
    site.output(&format!("job wait {}", job.trim()));
    site.wait_for_faults(&["bad"]);
    assert!(run(&["map", &dataset, "--reduce", "n=count(x)"]).ok().contains("\"n\":400000"));
}

#[test]
fn output_directory_is_still_usable_after_it_is_recreated() {
    let Some(site) = Site::start(NO_OUTPUT, &[("only", HEALTHY)]) else { return };
    site.append(1);
    for change in ["rm -r out/*", "mv out before && mkdir out"] {
        site.change(0, change);
        site.append(1);
        assert_eq!(site.rows(), 1);
    }
}
