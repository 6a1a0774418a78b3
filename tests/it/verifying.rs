//! Verification of a finished job, and the statement that the cluster signs about it.

use crate::support::Cluster;
use serde_json::Value;
use std::fs;

#[test]
fn verification_statement_is_checked_offline() {
    let mut cluster = Cluster::start(2);
    let result = cluster.dir.path().join("result.csv");
    let sweep = ["sweep", "x * 1.5", "--over", "x=0:300000:1", "-O", "csv", "--quiet", "-o"];
    cluster.output(&[&sweep[..], &[result.to_str().expect("UTF-8")]].concat());
    let text = cluster.output(&["job", "verify", "1", "-O", "json", "--quiet"]);
    let said: Value = serde_json::from_str(&text).expect("JSON");
    let (statement, verified) = (&said["statement"], &said["statement"]["verified"]);
    assert_eq!((&statement["job"], &verified["differ"], &verified["rows"]), (&1.into(), &0.into(), &300_000.into()));
    assert_eq!(verified["shards"], verified["shards_total"]);
    let digest = blake3::hash(&fs::read(&result).expect("the result")).to_hex().to_string();
    assert_eq!(statement["result"], digest);

    // The number of verified shards survives a restart of the master.
    cluster.restart_master();
    let job: Value = serde_json::from_str(&cluster.output(&["job", "show", "1", "-O", "json"])).expect("JSON");
    assert_eq!(job["shards"]["verified"], verified["shards"]);

    let ca = cluster.dir.path().join("ca.pem");
    let secret = cluster.secret();
    let pem = crate::support::quipu()
        .args(["secret", "ca", "--cluster-id", "test", "--secret-file"])
        .arg(&secret)
        .output()
        .expect("runs");
    fs::write(&ca, pem.stdout).expect("written");
    cluster.master.kill();
    let file = cluster.dir.path().join("statement");
    let check = |text: &str| {
        fs::write(&file, text).expect("written");
        let mut command = crate::support::quipu();
        command.args(["job", "verify", "--statement"]).arg(&file).arg("--ca-file").arg(&ca);
        command.output().expect("runs").status.code()
    };
    assert_eq!(check(&text), Some(0));
    assert_eq!(check(&said.to_string()), Some(0), "laid out in another way");
    assert_eq!(check(&text.replace("300000", "300001")), Some(65));
}
