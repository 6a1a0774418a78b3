//! Forwards the nodes' logs line by line, to standard error with the node's name or to one file per node. The last
//! lines are kept, to be shown when `up` gives up on a node.

use crate::failure::sanitise;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::io;
use std::path::Path;
use std::sync::Arc;
use tokio::fs::{File, OpenOptions};
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncWriteExt, Stderr};

/// Maximum length of a log line. Longer lines are split, which bounds memory use.
const LINE_BYTES_MAX: usize = 16 * 1024;
/// Number of lines kept per node: enough for its last error and some context.
const TAIL_LINES: usize = 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NodeLogFormat {
    /// Lines of the form `worker-1 | text`, with the node's name padded to `width`.
    Text { width: usize },
    /// One JSON object on each line, with the node's name as `node`.
    Json,
}

/// Formats a node's log line for standard error, with its newline.
pub(crate) fn decorate(format: NodeLogFormat, node: &str, line: &str) -> String {
    match format {
        NodeLogFormat::Text { width } => format!("{node:width$} | {}\n", sanitise(line)),
        NodeLogFormat::Json => {
            let object = serde_json::from_str::<serde_json::Map<String, serde_json::Value>>(line);
            let mut named = serde_json::Map::new();
            named.insert("node".into(), node.into());
            match object {
                Ok(object) => named.extend(object),
                Err(_) => drop(named.insert("message".into(), line.into())),
            }
            format!("{}\n", serde_json::Value::Object(named))
        }
    }
}

/// Standard error, which all nodes share.
#[derive(Clone)]
pub(crate) struct SharedStderr(Arc<tokio::sync::Mutex<Stderr>>);

impl SharedStderr {
    pub(crate) fn new() -> Self {
        Self(Arc::new(tokio::sync::Mutex::new(tokio::io::stderr())))
    }
}

enum Target {
    Stderr(SharedStderr, NodeLogFormat),
    File(tokio::sync::Mutex<File>),
}

/// The log of one node, across restarts.
pub(crate) struct NodeLog {
    node: String,
    target: Target,
    tail: Mutex<VecDeque<String>>,
}

impl NodeLog {
    pub(crate) fn to_stderr(node: &str, stderr: SharedStderr, format: NodeLogFormat) -> Self {
        Self { node: node.to_owned(), target: Target::Stderr(stderr, format), tail: Mutex::default() }
    }

    /// Opens a log that appends to `NODE.log` in `dir`.
    pub(crate) async fn to_dir(node: &str, dir: &Path) -> io::Result<Self> {
        let path = dir.join(format!("{node}.log"));
        let file = OpenOptions::new().create(true).append(true).open(path).await?;
        Ok(Self { node: node.to_owned(), target: Target::File(tokio::sync::Mutex::new(file)), tail: Mutex::default() })
    }

    /// Writes a line to the node's log. A write error is ignored, because there is nowhere to report it and the node
    /// must keep running.
    async fn line(&self, line: String) {
        match &self.target {
            Target::Stderr(stderr, format) => {
                let text = decorate(*format, &self.node, &line);
                let mut stderr = stderr.0.lock().await;
                let _ = stderr.write_all(text.as_bytes()).await;
                let _ = stderr.flush().await;
            }
            Target::File(file) => {
                let mut file = file.lock().await;
                let _ = file.write_all(format!("{line}\n").as_bytes()).await;
                let _ = file.flush().await;
            }
        }
        let mut tail = self.tail.lock();
        if tail.len() == TAIL_LINES {
            tail.pop_front();
        }
        tail.push_back(line);
    }

    /// Copies a node's output to its log until the output ends. `heard` is called with each line first, and returns
    /// `true` to keep the line out of the log.
    pub(crate) async fn follow(&self, mut from: impl AsyncBufRead + Unpin, mut heard: impl FnMut(&[u8]) -> bool) {
        let mut line = Vec::new();
        // Treat a read error as the end of the pipe.
        while let Ok(true) = read_line(&mut from, &mut line).await {
            if !heard(&line) {
                self.line(String::from_utf8_lossy(&line).into_owned()).await;
            }
        }
    }

    pub(crate) fn tail(&self) -> Vec<String> {
        self.tail.lock().iter().cloned().collect()
    }
}

/// Reads a line without its terminator, up to `LINE_BYTES_MAX` bytes. Returns `false` at the end of input.
async fn read_line(from: &mut (impl AsyncBufRead + Unpin), line: &mut Vec<u8>) -> io::Result<bool> {
    line.clear();
    loop {
        let buffer = from.fill_buf().await?;
        if buffer.is_empty() {
            return Ok(!line.is_empty());
        }
        let window = &buffer[..buffer.len().min(LINE_BYTES_MAX - line.len())];
        let end = window.iter().position(|byte| *byte == b'\n');
        line.extend_from_slice(&window[..end.unwrap_or(window.len())]);
        let used = end.map_or(window.len(), |at| at + 1);
        from.consume(used);
        if end.is_some() || line.len() == LINE_BYTES_MAX {
            if end.is_some() && line.last() == Some(&b'\r') {
                line.pop();
            }
            return Ok(true);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_log_lines_are_escaped_and_prefixed_with_the_node_name() {
        let format = NodeLogFormat::Text { width: 8 };
        assert_eq!(decorate(format, "master", "hello"), "master   | hello\n");
        assert_eq!(decorate(format, "worker-12", "\x1b[2J"), "worker-12 | \\u{1b}[2J\n");
    }

    #[test]
    fn forwarded_json_log_lines_are_still_valid_json() {
        assert_eq!(decorate(NodeLogFormat::Json, "m", r#"{"level":"INFO"}"#), "{\"node\":\"m\",\"level\":\"INFO\"}\n");
        assert_eq!(
            decorate(NodeLogFormat::Json, "m", "thread \"x\" panicked"),
            "{\"node\":\"m\",\"message\":\"thread \\\"x\\\" panicked\"}\n"
        );
        assert_eq!(decorate(NodeLogFormat::Json, "m", "[1]"), "{\"node\":\"m\",\"message\":\"[1]\"}\n");
    }

    #[tokio::test]
    async fn overlong_lines_are_split() {
        let dir = tempfile::tempdir().unwrap();
        let log = NodeLog::to_dir("w", dir.path()).await.unwrap();
        let mut said = vec![b'x'; 2 * LINE_BYTES_MAX];
        said.extend_from_slice(b"\r\nready\n\n\xff\nlast");
        log.follow(&said[..], |line| line == b"ready").await;
        let x = "x".repeat(LINE_BYTES_MAX);
        assert_eq!(log.tail(), [&x, &x, "", "", "\u{fffd}", "last"]);
        let written = std::fs::read_to_string(dir.path().join("w.log")).unwrap();
        assert_eq!(written, format!("{x}\n{x}\n\n\n\u{fffd}\nlast\n"));
    }

    #[tokio::test]
    async fn tail_keeps_only_last_lines() {
        let dir = tempfile::tempdir().unwrap();
        let log = NodeLog::to_dir("w", dir.path()).await.unwrap();
        let said: String = (0..50).map(|n| format!("{n}\n")).collect();
        log.follow(said.as_bytes(), |_| false).await;
        assert_eq!(log.tail().len(), TAIL_LINES);
        assert_eq!(log.tail().last().map(String::as_str), Some("49"));
    }
}
