//! A cluster of processes writes the same columnar files as an embedded cluster.

use crate::support::{Cluster, quipu};
use std::fmt::Write as _;
use std::fs;

#[test]
fn columnar_output_is_the_same_on_remote_and_embedded_clusters() {
    let cluster = Cluster::start(2);
    let dir = cluster.dir.path();
    let mut table = String::from("id,price,note\n");
    for id in 0..200_000_u32 {
        writeln!(table, "{id},{}.25,note {}", id % 911, id % 13).expect("text");
    }
    let table_path = dir.join("table.csv");
    fs::write(&table_path, table).expect("table");
    let table = table_path.to_str().expect("a path");
    let map = ["map", "price * 2.0", table, "--where", "id % 7 != 0"];
    let sweep = ["sweep", "math::sin(x)", "--over", "x=0.0:1.0/250000"];
    for format in ["parquet", "arrow"] {
        for job in [&map[..], &sweep[..]] {
            let [there, here] = ["there", "here"].map(|name| dir.join(format!("{name}.{format}")));
            let output = cluster.run(&[job, &["-o", there.to_str().expect("a path")]].concat());
            assert!(output.status.success(), "{output:?}");
            assert!(quipu().args(job).arg("-o").arg(&here).status().expect("runs").success());
            let (there, here) = (fs::read(there).expect("a file"), fs::read(here).expect("a file"));
            assert!(there.len() > 100_000 && there == here, "{format} {job:?}");
        }
    }
}
