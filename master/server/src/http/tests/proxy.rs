//! Serving behind a real nginx. Without nginx, these tests report that they were skipped.

#![allow(clippy::print_stderr, reason = "says what was skipped")]

use super::raw::{Answer, DEADLINE, TOKEN, parse, read_until, request, wait_until};
use super::{Server, start};
use quipu_api::service::JobState;
use quipu_master_access::audit::AuditLog;
use quipu_spec::ids::JobId;
use quipu_test_master::{TestMaster, eval_spec, eval_spec_with_rows};
use std::net::{self, SocketAddr, TcpListener};
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use tokio::process::{Child, Command};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

/// The configuration that docs/CLUSTER.md#reverse-proxies describes.
pub(super) const SITE: &str = include_str!("../../../../../deploy/proxy/nginx.conf");

/// The main configuration. Buffering is on unless a response or the site disables it. nginx runs as a single process,
/// so that none is left behind.
const CONFIG: &str = "
daemon off;
master_process off;
pid DIR/pid;
error_log stderr;
events {}
http {
    access_log off;
    client_body_temp_path DIR/body;
    proxy_temp_path DIR/proxy;
    fastcgi_temp_path DIR/fastcgi;
    uwsgi_temp_path DIR/uwsgi;
    scgi_temp_path DIR/scgi;
    SITE
}
";

pub(super) struct Proxy {
    pub(super) address: SocketAddr,
    _process: Child,
    _dir: tempfile::TempDir,
}

fn write_config(dir: &Path, site: &str) {
    let text = CONFIG.replace("DIR", dir.to_str().unwrap()).replace("SITE", site);
    std::fs::write(dir.join("nginx.conf"), text).unwrap();
}

/// Starts nginx with this site, in which `LISTEN` stands for its address. Returns `None` if nginx is not installed.
pub(super) async fn proxy(site: &str) -> Option<Proxy> {
    let nginx =
        ["/usr/sbin/nginx", "/usr/bin/nginx", "/usr/local/sbin/nginx"].into_iter().find(|p| Path::new(p).exists());
    let Some(nginx) = nginx else {
        eprintln!("skipped: there is no nginx here (apt-get install nginx-light)");
        return None;
    };
    let dir = tempfile::tempdir().unwrap();
    // Another process may take the port in between.
    for _ in 0..10 {
        let address = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        write_config(dir.path(), &site.replace("LISTEN", &address.to_string()));
        let mut process = Command::new(nginx)
            .args(["-p".as_ref(), dir.path().as_os_str(), "-c".as_ref(), dir.path().join("nginx.conf").as_os_str()])
            .stdin(Stdio::null())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let listens = wait_until("nginx listens", || net::TcpStream::connect(address).is_ok());
        tokio::select! {
            ended = process.wait() => eprintln!("nginx ended at once: {ended:?}"),
            () = listens => return Some(Proxy { address, _process: process, _dir: dir }),
        }
    }
    panic!("nginx does not start");
}

/// Returns a naive site configuration, with no settings for streaming.
fn plain_site(server: &Server) -> String {
    format!("server {{ listen LISTEN; location / {{ proxy_pass http://{}; }} }}", server.address)
}

#[tokio::test]
async fn buffering_proxy_does_not_delay_streams() {
    // A naive site speaks HTTP/1.0 to the master, but results need chunked encoding.
    let server = start(|_| {}).await;
    let site = plain_site(&server).replace("proxy_pass", "proxy_http_version 1.1; proxy_pass");
    let Some(proxy) = proxy(&site).await else { return };
    let job = server.master.add_running(&eval_spec_with_rows(3)).await;
    for (path, first, next) in [
        ("/v1/jobs/1/events", "\"rows_done\":0", "\"rows_done\":1"),
        ("/v1/events", "\"jobs_running\":1", "\"rows_done\":2"),
    ] {
        let mut socket = TcpStream::connect(proxy.address).await.unwrap();
        socket.write_all(request("GET", path, &[], "").as_bytes()).await.unwrap();
        read_until(&mut socket, first).await;
        server.master.emit(job, "first\n").await;
        read_until(&mut socket, next).await;
    }
    let mut socket = TcpStream::connect(proxy.address).await.unwrap();
    socket.write_all(request("GET", "/v1/jobs/1/results", &[], "").as_bytes()).await.unwrap();
    read_until(&mut socket, "first").await;
}

/// Returns every path in an attribute, except in `value` attributes, which hold user input.
fn links(markup: &str) -> Vec<&str> {
    let matches = markup.match_indices("=\"/").filter(|(at, _)| !markup[..*at].ends_with(" value"));
    matches.map(|(at, _)| markup[at + 2..].split('"').next().unwrap()).collect()
}

#[tokio::test]
async fn all_links_stay_under_base_path() {
    let server = start(|config| config.base_path = "/quipu".into()).await;
    server.master.add_succeeded(&eval_spec()).await;
    for path in ["/", "/jobs", "/jobs/1", "/nodes/worker-1", "/try", "/ui/jobs/1/results", "/login", "/docs"] {
        let page = server.ask("GET", &format!("/quipu{path}"), &[("Accept", "text/html")], "").await;
        assert_eq!((page.status, page.complete), (200, true), "{path}: {page:?}");
        for link in links(page.text()) {
            assert!(link.starts_with("/quipu/"), "{path} links to {link}");
            let is_file = link.ends_with(".css") || link.ends_with(".js");
            assert!(!is_file || server.get(link).await.status == 200, "{path} needs {link}");
        }
    }
    let unknown = server.ask("GET", "/quipu/jobs", &[("NoToken", ""), ("Accept", "text/html")], "").await;
    assert_eq!((unknown.status, links(unknown.text())), (401, vec!["/quipu/login"]));
    // Requests without the prefix work too, since a proxy may strip it.
    let made = server.submit(&serde_json::to_string(&eval_spec()).unwrap()).await;
    assert_eq!((made.status, made.header("location")), (202, Some("/quipu/v1/jobs/2")));
    let document = server.get("/quipu/openapi.json").await.json();
    assert_eq!(document["servers"], serde_json::json!([{ "url": "/quipu" }]));
    let script = server.get("/quipu/ui/0/admin.js").await;
    assert!(script.text().contains("'/quipu/v1/tokens'"), "{}", script.text());
}

#[tokio::test]
async fn conflicting_base_path_fails_startup() {
    let mut config = super::HttpConfig::new("127.0.0.1:0".parse().unwrap(), Arc::new(|_| true));
    config.base_path = "/v1".into();
    let refused = super::serve(config, TestMaster::start().await.spy, std::future::pending()).await.unwrap_err();
    assert!(refused.to_string().contains("master.base_path"), "{refused}");
}

#[tokio::test]
async fn forwarded_host_counts_as_origin_only_from_a_trusted_proxy() {
    let server = start(|config| config.allowed_hosts = vec!["example.com".into()]).await;
    let origin = ("Origin", "https://example.com");
    let refused = server.ask("GET", "/v1/version", &[origin, ("X-Forwarded-Host", "example.com")], "").await;
    assert_eq!(refused.problem(), "origin_not_allowed");
    assert!(refused.text().contains("master.trusted_proxies"), "{}", refused.text());
    let server = start(|config| {
        config.allowed_hosts = vec!["example.com".into()];
        config.trusted_proxies = vec!["127.0.0.1".parse().unwrap()];
    })
    .await;
    for (host, forwarded, status) in [
        ("localhost", "example.com", 200),
        // DNS rebinding: another site's page resolves its own name to this address.
        ("evil.example", "example.com", 403),
        ("localhost", "evil.example", 403),
    ] {
        let headers = [origin, ("Host", host), ("X-Forwarded-Host", forwarded)];
        assert_eq!(server.ask("GET", "/v1/version", &headers, "").await.status, status, "{host} {forwarded}");
    }
}

/// Connects as a browser at another address of this machine.
async fn browser(proxy: &Proxy, authority: &rcgen::Certificate) -> TlsStream<TcpStream> {
    let mut roots = RootCertStore::empty();
    roots.add(authority.der().clone()).unwrap();
    let config = ClientConfig::builder().with_root_certificates(roots).with_no_client_auth();
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.2:0".parse().unwrap()).unwrap();
    let socket = socket.connect(proxy.address).await.unwrap();
    let name = ServerName::try_from("example.com").unwrap();
    TlsConnector::from(Arc::new(config)).connect(name, socket).await.unwrap()
}

#[tokio::test]
async fn browser_works_through_the_documented_proxy_configuration() {
    // Another test of this process may have chosen the provider.
    let _ = tokio_rustls::rustls::crypto::aws_lc_rs::default_provider().install_default();
    let dir = tempfile::tempdir().unwrap();
    let audit = dir.path().join("audit.ndjson");
    let log = AuditLog::open(&audit, 1 << 20).unwrap();
    let server = start(|config| {
        config.base_path = "/quipu".into();
        config.allowed_hosts = vec!["example.com".into()];
        config.trusted_proxies = vec!["127.0.0.1".parse().unwrap()];
        config.audit = Some(log);
    })
    .await;
    let certified = rcgen::generate_simple_self_signed(["example.com".to_owned()]).unwrap();
    let path_of = |name: &str| dir.path().join(name).display().to_string();
    std::fs::write(path_of("cert.pem"), certified.cert.pem()).unwrap();
    std::fs::write(path_of("key.pem"), certified.signing_key.serialize_pem()).unwrap();
    let mut site = SITE.to_owned();
    for (theirs, ours) in [
        ("443", "LISTEN"),
        ("127.0.0.1:7402", &server.address.to_string()),
        ("/etc/ssl/example.com.pem", &path_of("cert.pem")),
        ("/etc/ssl/example.com.key", &path_of("key.pem")),
    ] {
        assert!(site.contains(theirs), "{theirs}");
        site = site.replace(theirs, ours);
    }
    let Some(proxy) = proxy(&site).await else { return };
    let ask = async |method: &str, path: &str, headers: &[(&str, &str)], body: &str| -> Answer {
        let mut socket = browser(&proxy, &certified.cert).await;
        let headers =
            [&[("Host", "example.com"), ("NoToken", ""), ("Origin", "https://example.com")][..], headers].concat();
        socket.write_all(request(method, path, &headers, body).as_bytes()).await.unwrap();
        let mut bytes = Vec::new();
        let _ = timeout(DEADLINE, socket.read_to_end(&mut bytes)).await.expect("an answer");
        parse(&bytes)
    };
    let form = [("Content-Type", "application/x-www-form-urlencoded")];
    let entered = ask("POST", "/quipu/login", &form, &format!("token={TOKEN}")).await;
    assert_eq!((entered.status, entered.header("location")), (303, Some("/quipu/")), "{entered:?}");
    let cookie = entered.header("set-cookie").unwrap().to_owned();
    assert!(cookie.contains("; Path=/quipu/;") && cookie.contains("; Secure"), "{cookie}");
    let session = cookie.split(';').next().unwrap();
    let json = [("Cookie", session), ("Content-Type", "application/json")];
    let made = ask("POST", "/quipu/v1/jobs", &json, &serde_json::to_string(&eval_spec()).unwrap()).await;
    assert_eq!((made.status, made.header("location")), (202, Some("/quipu/v1/jobs/1")), "{made:?}");
    let page = ask("GET", "/quipu/jobs", &[("Cookie", session)], "").await;
    assert!(page.status == 200 && page.text().contains("\"/quipu/jobs/1\""), "{page:?}");
    server.master.until(JobId(1), JobState::Running).await;
    let mut live = browser(&proxy, &certified.cert).await;
    let headers = [("Host", "example.com"), ("NoToken", ""), ("Cookie", session)];
    live.write_all(request("GET", "/quipu/live/overview", &headers, "").as_bytes()).await.unwrap();
    read_until(&mut live, "=\\\"/quipu/jobs/1\\\"").await;
    let log = || std::fs::read_to_string(&audit).unwrap();
    wait_until("the audit log is written", || log().contains("\"path\":\"/v1/jobs\"")).await;
    let log = log();
    assert!(log.contains("127.0.0.2") && !log.contains("127.0.0.1"), "{log}");
}
