//! The manual as a master serves it: its search, and the addresses of released pages.

use super::http::{client, token};
use crate::support::Cluster;
use std::process::Command;

#[test]
fn search_ranks_expected_section_first() {
    let cluster = Cluster::start(0);
    let mut client = client(&cluster);
    for (query, section) in [
        ("quorum", "HIGH-AVAILABILITY.html#loss-of-quorum"),
        ("high+availability", "HIGH-AVAILABILITY.html#high-availability"),
        ("failover", "HIGH-AVAILABILITY.html#failover"),
        ("latency", "SIZING.html#latency"),
        ("UDF", "UDF.html#user-defined-functions-udfs"),
        ("sandbox", "SECURITY.html#sandbox"),
        ("reproducible", "RELIABILITY.html#reproducible-results"),
        ("backup", "UPGRADING.html#backup"),
        ("autoscaling", "SIZING.html#autoscaling"),
        ("sizing", "SIZING.html#sizing-and-scaling"),
        ("scaling+out", "SIZING.html#scaling-out"),
        ("null", "FORMULAS.html#nulls"),
        ("join", "WORKBOOKS.html#lookups-joins"),
    ] {
        let answer = client.ask("GET", &format!("/docs/?q={query}"), &[], b"").expect("a response");
        let page = String::from_utf8(answer.body).expect("UTF-8");
        let (_, hits) = page.split_once("<article>").expect("a list of hits");
        let first = hits.split("href=\"").nth(1).and_then(|link| link.split('"').next());
        assert_eq!(first, Some(section), "{query}");
    }
}

#[test]
fn merged_pages_redirect_to_their_sections() {
    let cluster = Cluster::start(0);
    let docs = format!("{}/docs", cluster.master.address("http"));
    let token = token(&cluster);
    for (name, page, anchor) in [
        ("CACHE", "JOBS", "caching"),
        ("DASHBOARD", "MONITORING", "dashboard"),
        ("LOOKUPS", "WORKBOOKS", "lookups-joins"),
        ("METRICS", "MONITORING", "metrics"),
        ("PROXY", "CLUSTER", "reverse-proxies"),
        ("TRACING", "MONITORING", "tracing"),
    ] {
        let mut curl = Command::new("curl");
        curl.args(["--silent", "--location", "--oauth2-bearer", &token, "--write-out", "\n%{url_effective}"]);
        let output = curl.arg(format!("{docs}/{name}.html")).output().expect("curl runs");
        let text = String::from_utf8(output.stdout).expect("UTF-8");
        let (body, url) = text.rsplit_once('\n').expect("a body and a URL");
        assert_eq!(url, format!("{docs}/{page}.html#{anchor}"));
        assert!(body.contains(&format!("id=\"{anchor}\"")), "{page} has no section {anchor}");
    }
}
