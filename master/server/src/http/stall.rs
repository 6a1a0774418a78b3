//! Wraps a connection's socket: times out clients that do not read, and closes gracefully so that the last response
//! arrives.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep, sleep_until};

/// How long to read and discard input after the last response. Closing a socket with unread bytes resets the
/// connection, and the client may then lose the response, such as the refusal of an upload.
const LINGER: Duration = Duration::from_secs(2);
/// Maximum number of bytes that are discarded while lingering.
const LINGER_BYTES_MAX: usize = 64 << 20;
const DISCARD_BYTES: usize = 16 << 10;

/// A stream whose writes fail once they have made no progress for a while.
pub(super) struct StallTimeout<S> {
    io: S,
    stall_timeout: Duration,
    stalled: Option<Pin<Box<Sleep>>>,
    lingering: Option<Lingering>,
}

struct Lingering {
    deadline: Pin<Box<Sleep>>,
    discarded: usize,
}

impl<S> StallTimeout<S> {
    pub(super) fn new(io: S, stall_timeout: Duration) -> Self {
        Self { io, stall_timeout, stalled: None, lingering: None }
    }

    /// Passes on the result of a write, and turns it into a timeout error once writes have been pending for
    /// `stall_timeout`.
    fn watch<T>(&mut self, cx: &mut Context<'_>, written: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if written.is_ready() {
            self.stalled = None;
            return written;
        }
        let timeout = self.stall_timeout;
        let stalled = self.stalled.get_or_insert_with(|| Box::pin(sleep(timeout)));
        ready!(stalled.as_mut().poll(cx));
        Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, "the client does not read")))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for StallTimeout<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_read(cx, buf)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for StallTimeout<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.io).poll_write(cx, buf);
        self.watch(cx, written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.io).poll_write_vectored(cx, bufs);
        self.watch(cx, written)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.io).poll_flush(cx);
        self.watch(cx, flushed)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { io, lingering, .. } = &mut *self;
        let Lingering { deadline, discarded } = match lingering {
            Some(lingering) => lingering,
            None => {
                ready!(Pin::new(&mut *io).poll_shutdown(cx))?;
                let deadline = Box::pin(sleep_until(Instant::now() + LINGER));
                lingering.insert(Lingering { deadline, discarded: 0 })
            }
        };
        let mut scratch = [0; DISCARD_BYTES];
        while *discarded < LINGER_BYTES_MAX && deadline.as_mut().poll(cx).is_pending() {
            let mut buf = ReadBuf::new(&mut scratch);
            match ready!(Pin::new(&mut *io).poll_read(cx, &mut buf)) {
                Ok(()) if !buf.filled().is_empty() => *discarded += buf.filled().len(),
                Ok(()) | Err(_) => break,
            }
        }
        Poll::Ready(Ok(()))
    }
}
