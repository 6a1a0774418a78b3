//! Rejects HTTP/1.1 request heads whose lines end in a bare line feed. The parser would accept them, but a proxy in
//! front of the master may read them differently.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The start of the HTTP/2 connection preface.
const HTTP2: &[u8] = b"PRI * HTTP/2.0";

/// The position within a connection's messages, which determines whether line ends are checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// At the start of the connection, with the number of bytes that match [`HTTP2`] so far.
    Begin(usize),
    /// In a request head.
    Head,
    /// After a request head. Line ends are not checked here, because a body may contain any bytes.
    Rest,
    /// The connection uses HTTP/2, and is not checked.
    Http2,
}

/// A scanner that finds line feeds without a preceding carriage return in request heads.
#[derive(Debug)]
struct HeadLines {
    phase: Phase,
    last: u8,
    /// The length of the current line so far, in bytes. `begun` is set by the first non-blank line, since blank lines
    /// before a request do not end its head.
    line: usize,
    begun: bool,
}

impl HeadLines {
    fn new() -> Self {
        Self { phase: Phase::Begin(0), last: 0, line: 0, begun: false }
    }

    /// Scans received bytes, and overwrites the first bare line feed in a head with NUL, so that the parser refuses the
    /// head.
    fn check(&mut self, bytes: &mut [u8], is_idle: bool) {
        if self.phase == Phase::Rest && is_idle {
            *self = Self { phase: Phase::Head, ..Self::new() };
        }
        let mut at = 0;
        while let Phase::Begin(same) = self.phase
            && let Some(byte) = bytes.get(at)
        {
            self.phase = match same + 1 {
                _ if *byte != HTTP2[same] => Phase::Head,
                all if all == HTTP2.len() => Phase::Http2,
                same => {
                    (self.last, self.line) = (*byte, same);
                    at += 1;
                    Phase::Begin(same)
                }
            };
        }
        while self.phase == Phase::Head && at < bytes.len() {
            let Some(length) = memchr::memchr(b'\n', &bytes[at..]) else {
                (self.last, self.line) = (bytes[bytes.len() - 1], self.line + bytes.len() - at);
                return;
            };
            let end = at + length;
            let last = if length > 0 { bytes[end - 1] } else { self.last };
            if last != b'\r' {
                bytes[end] = 0;
                self.phase = Phase::Rest;
                return;
            }
            // A blank line has a length of 1, because the length includes its carriage return.
            if self.line + length > 1 {
                self.begun = true;
            } else if self.begun {
                self.phase = Phase::Rest;
            }
            (self.last, self.line, at) = (b'\n', 0, end + 1);
        }
    }
}

/// A connection whose request heads are checked for bare line feeds.
pub(super) struct StrictLines<S> {
    io: S,
    lines: HeadLines,
    /// The number of requests whose response has not begun. While it is not zero, the bytes after a request head are
    /// taken as its body, and are not checked.
    under_way: Arc<AtomicUsize>,
}

impl<S> StrictLines<S> {
    pub(super) fn new(io: S, under_way: Arc<AtomicUsize>) -> Self {
        Self { io, lines: HeadLines::new(), under_way }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for StrictLines<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let me = &mut *self;
        let before = buf.filled().len();
        let read = Pin::new(&mut me.io).poll_read(cx, buf);
        if read.is_ready() && me.lines.phase != Phase::Http2 {
            me.lines.check(&mut buf.filled_mut()[before..], me.under_way.load(Ordering::Relaxed) == 0);
        }
        read
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for StrictLines<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the bytes of a connection after the check, when they arrive in chunks of `size` bytes.
    fn after(text: &[u8], size: usize) -> Vec<u8> {
        let mut lines = HeadLines::new();
        let mut bytes = text.to_vec();
        bytes.chunks_mut(size).for_each(|chunk| lines.check(chunk, false));
        bytes
    }

    #[test]
    fn line_endings_are_checked_only_in_http1_request_heads() {
        let body = b"\r\nPOST / HTTP/1.1\r\nHost: a\r\n\r\n{\n\n}";
        let http2 = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\n\n\n";
        for size in [1, 2, 7, 100] {
            assert_eq!(after(body, size), body);
            assert_eq!(after(http2, size), http2);
            for bad in
                ["GET / HTTP/1.1\nHost: a\r\n\r\n", "GET / HTTP/1.1\r\nHost: a\n\r\n", "PRI * HTTP/1.1\r\nA: b\r\n\n"]
            {
                assert!(after(bad.as_bytes(), size).contains(&0), "{bad:?}");
            }
        }
    }

    #[test]
    fn line_endings_are_checked_in_every_request_of_a_connection() {
        let mut lines = HeadLines::new();
        lines.check(&mut b"POST / HTTP/1.1\r\n\r\nbo".to_vec(), true);
        let mut body = b"d\ny".to_vec();
        lines.check(&mut body, false);
        assert_eq!(body, b"d\ny");
        let mut next = b"GET / HTTP/1.1\nHost: a\r\n\r\n".to_vec();
        lines.check(&mut next, true);
        assert!(next.contains(&0));
    }
}
