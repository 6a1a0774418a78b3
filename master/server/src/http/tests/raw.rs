//! Raw HTTP on a socket, for what a well-behaved client cannot send or see.

pub(super) use quipu_test_master::wait_until;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// A timeout that is long enough for a loaded machine. A test that reaches it fails.
pub(super) const DEADLINE: Duration = Duration::from_secs(20);
pub(super) const TOKEN: &str = "s3cret-token";

#[derive(Debug)]
pub(super) struct Answer {
    pub status: u16,
    head: String,
    pub body: Vec<u8>,
    /// Whether the body had its declared length, or its final chunk.
    pub complete: bool,
}

impl Answer {
    pub(super) fn header(&self, name: &str) -> Option<&str> {
        self.head
            .lines()
            .filter_map(|line| line.split_once(": "))
            .find(|(n, _)| n.eq_ignore_ascii_case(name))
            .map(|h| h.1)
    }

    pub(super) fn text(&self) -> &str {
        std::str::from_utf8(&self.body).unwrap()
    }

    pub(super) fn json(&self) -> serde_json::Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|error| panic!("{error}: {:?}", self.text()))
    }

    /// Returns the `code` of a problem document, after checking that the document is well-formed.
    pub(super) fn problem(&self) -> String {
        assert_eq!(self.header("content-type"), Some("application/problem+json"), "{}", self.head);
        let json = self.json();
        let code = json["code"].as_str().unwrap().to_owned();
        assert_eq!(json["status"], self.status);
        assert_eq!(json["type"], format!("urn:quipu:problem:{code}"));
        assert!(!json["title"].as_str().unwrap().is_empty() && !json["detail"].as_str().unwrap().is_empty());
        assert!(json["kind"].is_string());
        code
    }
}

/// Builds a request with a valid `Host`, and with the token unless `headers` has `NoToken`.
pub(super) fn request(method: &str, path: &str, headers: &[(&str, &str)], body: &str) -> String {
    let mut text = format!("{method} {path} HTTP/1.1\r\nConnection: close\r\n");
    let mut add = |name: &str, value: &str| text.push_str(&format!("{name}: {value}\r\n"));
    for (name, value) in [("Host", "localhost"), ("Authorization", &format!("Bearer {TOKEN}"))] {
        let without = name == "Authorization" && headers.iter().any(|(n, _)| *n == "NoToken");
        if !without && !headers.iter().any(|(n, _)| *n == name) {
            add(name, value);
        }
    }
    for (name, value) in headers {
        add(name, value);
    }
    if !body.is_empty() && !headers.iter().any(|(n, _)| *n == "Transfer-Encoding") {
        add("Content-Length", &body.len().to_string());
    }
    text + "\r\n" + body
}

/// Sends a request, and reads until the server closes the connection.
pub(super) async fn exchange(address: SocketAddr, request: &str) -> Answer {
    let mut socket = TcpStream::connect(address).await.unwrap();
    socket.write_all(request.as_bytes()).await.unwrap();
    read_answer(&mut socket).await
}

/// Reads until `text` has arrived. Returns everything that was read, which may go beyond it.
pub(super) async fn read_until(socket: &mut (impl AsyncRead + Unpin), text: &str) -> String {
    let mut bytes = Vec::new();
    while !String::from_utf8_lossy(&bytes).contains(text) {
        let read = timeout(DEADLINE, socket.read_buf(&mut bytes)).await.unwrap_or_else(|_| panic!("no {text:?} came"));
        assert_ne!(read.unwrap(), 0, "closed before {text:?}: {:?}", String::from_utf8_lossy(&bytes));
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

pub(super) async fn read_answer(socket: &mut TcpStream) -> Answer {
    let mut bytes = Vec::new();
    // A reset ends the response as a close does; the bytes before it are kept.
    let _ = timeout(DEADLINE, socket.read_to_end(&mut bytes)).await.expect("the server closes");
    parse(&bytes)
}

pub(super) fn parse(bytes: &[u8]) -> Answer {
    let end = bytes.windows(4).position(|w| w == b"\r\n\r\n").unwrap_or_else(|| panic!("no head in {bytes:?}"));
    let head = String::from_utf8(bytes[..end].to_vec()).unwrap();
    let status = head.split(' ').nth(1).unwrap().parse().unwrap();
    let mut answer = Answer { status, head, body: bytes[end + 4..].to_vec(), complete: true };
    if answer.header("transfer-encoding") == Some("chunked") {
        (answer.body, answer.complete) = unchunk(&answer.body);
    } else if let Some(length) = answer.header("content-length") {
        answer.complete = answer.body.len() == length.parse::<usize>().unwrap();
    }
    answer
}

fn unchunk(mut bytes: &[u8]) -> (Vec<u8>, bool) {
    let mut body = Vec::new();
    while let Some(end) = bytes.windows(2).position(|w| w == b"\r\n") {
        let size = usize::from_str_radix(std::str::from_utf8(&bytes[..end]).unwrap(), 16).unwrap();
        if size == 0 {
            return (body, true);
        }
        let chunk = &bytes[end + 2..];
        body.extend_from_slice(&chunk[..size.min(chunk.len())]);
        bytes = chunk.get(size + 2..).unwrap_or_default();
    }
    (body, false)
}
