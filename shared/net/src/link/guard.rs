//! Wraps the stream that ractor_cluster reads and writes.
//!
//! The wrapper limits the bytes and the time that a peer may use before authentication, and closes a link that is
//! silent or stalled. It pauses reading while too many received messages are unconsumed, counts messages that are
//! queued and not yet written, and can be closed by the hub. The read half, the write half and the hub share the state
//! in [`Gate`].

use super::bulk::{BulkFrame, BulkReader};
use super::config::LinkLimits;
use super::frames::{FrameWalk, HEADER_BYTES, TAG_NODE};
use bytes::{Buf, Bytes};
use futures_util::task::AtomicWaker;
use parking_lot::Mutex;
use ractor_cluster::{BoxRead, BoxWrite, ClusterBidiStream};
use std::collections::VecDeque;
use std::future::Future;
use std::io::{Error, ErrorKind, Result};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, BufReader, ReadBuf, ReadHalf, WriteHalf};
use tokio::sync::Notify;
use tokio::time::{Instant, Sleep};
use tokio_util::io::poll_write_buf;

/// The size of the read buffer, enough for two TLS records. Reads are buffered because ractor_cluster makes small
/// reads.
const READ_BUFFER_BYTES: usize = 32 * 1024;
/// The maximum size of one read before authentication. Every handshake message is smaller than this.
const PREAUTH_READ_BYTES: usize = 1024;

/// The state of one stream, shared by its read half, its write half and the hub.
#[derive(Debug, Default)]
pub(super) struct Gate {
    authenticated: AtomicBool,
    closed: AtomicBool,
    reason: Mutex<Option<&'static str>>,
    reader: AtomicWaker,
    writer: AtomicWaker,
    inbound_bytes: AtomicUsize,
    inbound_bytes_max: usize,
    /// Received bulk frames whose placeholder actor messages have not been handled yet. The newest frame does not count
    /// against the inbound limit yet, because it could otherwise pause reading before its own placeholder is read.
    bulk_bodies: Mutex<VecDeque<Bytes>>,
    /// One entry for each message that is not flushed yet: its size, and its bulk frame if the writer has not taken
    /// that yet.
    outbound: Mutex<VecDeque<(usize, Option<BulkFrame>)>>,
    outbound_bytes: AtomicUsize,
    outbound_bulk_frames: AtomicUsize,
    outbound_empty: Notify,
}

impl Gate {
    pub(super) fn new(limits: &LinkLimits) -> Self {
        Self { inbound_bytes_max: limits.inbound_bytes_max, ..Self::default() }
    }

    /// Lifts the limits that apply before authentication.
    pub(super) fn authenticate(&self) {
        self.authenticated.store(true, Ordering::Release);
        self.reader.wake();
    }

    /// Closes the read and write halves of the stream. If the stream is closed repeatedly, the first `reason` is kept.
    pub(super) fn close(&self, reason: &'static str) {
        self.reason.lock().get_or_insert(reason);
        self.closed.store(true, Ordering::Release);
        self.reader.wake();
        self.writer.wake();
        self.outbound_empty.notify_waiters();
    }

    /// Returns why this end closed the stream, if it did.
    pub(super) fn reason(&self) -> Option<&'static str> {
        *self.reason.lock()
    }

    /// Counts a received message against the inbound limit, until `take_inbound` releases its bytes.
    pub(super) fn add_inbound(&self, bytes: usize) {
        self.inbound_bytes.fetch_add(bytes, Ordering::AcqRel);
    }

    pub(super) fn take_inbound(&self, bytes: usize) {
        let before = self.inbound_bytes.fetch_sub(bytes, Ordering::AcqRel);
        if before > self.inbound_bytes_max && before - bytes <= self.inbound_bytes_max {
            self.reader.wake();
        }
    }

    pub(super) fn add_bulk_body(&self, body: Bytes) {
        let mut bodies = self.bulk_bodies.lock();
        self.add_inbound(bodies.back().map_or(0, Bytes::len));
        bodies.push_back(body);
    }

    pub(super) fn take_bulk_body(&self) -> Option<Bytes> {
        let mut bodies = self.bulk_bodies.lock();
        let body = bodies.pop_front()?;
        if !bodies.is_empty() {
            self.take_inbound(body.len());
        }
        Some(body)
    }

    /// Takes the bulk frame of an outbound message. `index` is the message's position among the unflushed messages.
    fn take_bulk_frame(&self, index: usize) -> Option<BulkFrame> {
        let frame = self.outbound.lock().get_mut(index)?.1.take()?;
        self.outbound_bulk_frames.fetch_sub(1, Ordering::AcqRel);
        Some(frame)
    }

    /// Counts a message that is about to be queued for sending. If the queue would exceed `max` bytes, returns the
    /// number of bytes already queued as the error.
    pub(super) fn add_outbound(
        &self,
        bytes: usize,
        bulk: Option<BulkFrame>,
        max: usize,
    ) -> std::result::Result<(), usize> {
        let mut sizes = self.outbound.lock();
        let queued = self.outbound_bytes.load(Ordering::Acquire);
        if queued.saturating_add(bytes) > max {
            return Err(queued);
        }
        self.outbound_bulk_frames.fetch_add(usize::from(bulk.is_some()), Ordering::AcqRel);
        sizes.push_back((bytes, bulk));
        self.outbound_bytes.store(queued + bytes, Ordering::Release);
        Ok(())
    }

    /// Whether too many received bytes are not yet consumed, so that reading has to pause.
    fn is_full(&self) -> bool {
        self.inbound_bytes.load(Ordering::Acquire) > self.inbound_bytes_max
    }

    fn take_outbound(&self, messages: usize) {
        let mut sizes = self.outbound.lock();
        let known = messages.min(sizes.len());
        let bytes: usize = sizes.drain(..known).map(|(bytes, _)| bytes).sum();
        self.outbound_bytes.fetch_sub(bytes, Ordering::AcqRel);
        if sizes.is_empty() {
            self.outbound_empty.notify_waiters();
        }
    }

    pub(super) fn outbound_bytes(&self) -> usize {
        self.outbound_bytes.load(Ordering::Acquire)
    }

    /// Waits until everything queued is written (true), or the stream is closed (false).
    pub(super) async fn flushed(&self) -> bool {
        loop {
            let changed = self.outbound_empty.notified();
            let mut changed = std::pin::pin!(changed);
            changed.as_mut().enable();
            if self.is_closed() {
                return false;
            }
            if self.outbound_bytes() == 0 {
                return true;
            }
            changed.await;
        }
    }

    fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Acquire)
    }

    pub(super) fn fail<T>(&self, kind: ErrorKind, reason: &'static str) -> Poll<Result<T>> {
        self.close(reason);
        Poll::Ready(Err(Error::new(kind, reason)))
    }
}

/// A stream with its limits. The label identifies the stream in the node server's events.
pub(super) struct Guard<S> {
    pub(super) stream: S,
    pub(super) label: String,
    pub(super) gate: Arc<Gate>,
    pub(super) limits: LinkLimits,
    /// The session's registration in the hub, which is released when the stream is dropped.
    pub(super) admission: Box<dyn Send + Sync>,
}

impl<S: AsyncRead + AsyncWrite + Send + Unpin + 'static> ClusterBidiStream for Guard<S> {
    fn split(self: Box<Self>) -> (BoxRead, BoxWrite) {
        let guard = *self;
        let (read, write) = tokio::io::split(guard.stream);
        let read = GuardedRead {
            stream: read,
            gate: guard.gate.clone(),
            alarm: Box::pin(tokio::time::sleep(guard.limits.preauth_timeout)),
            preauth: Some(guard.limits.preauth_bytes_max),
            last: Instant::now(),
            idle: guard.limits.idle_timeout,
            paused: false,
            _admission: guard.admission,
        };
        let read = BufReader::with_capacity(READ_BUFFER_BYTES, read);
        let read = BulkReader::new(read, guard.gate.clone(), guard.limits.message_bytes_max);
        let stall = guard.limits.write_stall_timeout;
        let write = GuardedWrite {
            stream: write,
            gate: guard.gate,
            alarm: Box::pin(tokio::time::sleep(stall)),
            stall,
            stalled: false,
            frames: FrameWalk::default(),
            bulk: None,
            unflushed: 0,
        };
        (Box::new(read), Box::new(write))
    }

    fn peer_label(&self) -> Option<String> {
        Some(self.label.clone())
    }
}

struct GuardedRead<S> {
    stream: ReadHalf<S>,
    gate: Arc<Gate>,
    alarm: Pin<Box<Sleep>>,
    /// Bytes that may still be read before authentication; `None` after it.
    preauth: Option<usize>,
    last: Instant,
    idle: Duration,
    /// Whether reading is paused because too many received bytes are not yet consumed.
    paused: bool,
    _admission: Box<dyn Send + Sync>,
}

impl<S> Drop for GuardedRead<S> {
    fn drop(&mut self) {
        self.gate.close("the stream is gone");
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> GuardedRead<S> {
    /// Reads at most `budget` bytes from a peer that is not authenticated yet. The deadline for authentication is
    /// fixed: receiving bytes does not extend it.
    fn poll_preauth(&mut self, cx: &mut Context<'_>, out: &mut ReadBuf<'_>, budget: usize) -> Poll<Result<()>> {
        if self.alarm.as_mut().poll(cx).is_ready() {
            return self.gate.fail(ErrorKind::TimedOut, "the peer did not authenticate in time");
        }
        let mut bytes = [0; PREAUTH_READ_BYTES];
        let capacity = budget.min(out.remaining()).min(PREAUTH_READ_BYTES);
        if capacity == 0 {
            // The peer has used up its byte budget, so the read waits for `authenticate`, `close` or the deadline.
            return Poll::Pending;
        }
        let mut small = ReadBuf::new(&mut bytes[..capacity]);
        match Pin::new(&mut self.stream).poll_read(cx, &mut small) {
            Poll::Ready(Ok(())) => {
                out.put_slice(small.filled());
                self.preauth = Some(budget - small.filled().len());
                Poll::Ready(Ok(()))
            }
            other => other,
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for GuardedRead<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, out: &mut ReadBuf<'_>) -> Poll<Result<()>> {
        let me = &mut *self;
        me.gate.reader.register(cx.waker());
        if me.gate.is_closed() {
            return Poll::Ready(Err(Error::new(ErrorKind::ConnectionAborted, "the link is closed")));
        }
        if let Some(budget) = me.preauth {
            if !me.gate.authenticated.load(Ordering::Acquire) {
                return me.poll_preauth(cx, out, budget);
            }
            me.preauth = None;
            me.last = Instant::now();
            me.alarm.as_mut().reset(me.last + me.idle);
        }
        if me.gate.is_full() {
            me.paused = true;
            return Poll::Pending;
        }
        if std::mem::take(&mut me.paused) {
            // Restart the idle timer: reading was paused, so the peer does not count as silent.
            me.last = Instant::now();
        }
        if let Poll::Ready(read) = Pin::new(&mut me.stream).poll_read(cx, out) {
            me.last = Instant::now();
            return Poll::Ready(read);
        }
        // Resetting the idle timer at every read would cost more than the read, so its deadline is only updated when it
        // fires.
        while me.alarm.as_mut().poll(cx).is_ready() {
            let deadline = me.last + me.idle;
            if Instant::now() >= deadline {
                return me.gate.fail(ErrorKind::TimedOut, "the peer is silent");
            }
            me.alarm.as_mut().reset(deadline);
        }
        Poll::Pending
    }
}

struct GuardedWrite<S> {
    stream: WriteHalf<S>,
    gate: Arc<Gate>,
    alarm: Pin<Box<Sleep>>,
    stall: Duration,
    stalled: bool,
    frames: FrameWalk,
    /// The unwritten part of a bulk frame, which must be written before the next actor message.
    bulk: Option<BulkFrame>,
    /// The number of messages written since the last flush, which are at least partly in the TLS library's buffer.
    unflushed: usize,
}

impl<S> Drop for GuardedWrite<S> {
    fn drop(&mut self) {
        self.gate.close("the stream is gone");
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> GuardedWrite<S> {
    fn watch<T>(&mut self, cx: &mut Context<'_>, polled: Poll<Result<T>>) -> Poll<Result<T>> {
        if polled.is_ready() {
            self.stalled = false;
            return polled;
        }
        if !self.stalled {
            self.stalled = true;
            self.alarm.as_mut().reset(Instant::now() + self.stall);
        }
        if self.alarm.as_mut().poll(cx).is_ready() {
            self.gate.fail(ErrorKind::TimedOut, "the peer does not read")
        } else {
            Poll::Pending
        }
    }

    fn poll_open(&self, cx: &Context<'_>) -> Result<()> {
        self.gate.writer.register(cx.waker());
        if self.gate.is_closed() {
            return Err(Error::new(ErrorKind::ConnectionAborted, "the link is closed"));
        }
        Ok(())
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for GuardedWrite<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, mut bytes: &[u8]) -> Poll<Result<usize>> {
        let me = &mut *self;
        me.poll_open(cx)?;
        if me.gate.outbound_bulk_frames.load(Ordering::Acquire) > 0 {
            // ractor_cluster passes whole frames to this method. Write them one at a time, so that bulk frames can be
            // inserted between them.
            if me.bulk.is_none() && me.frames.is_between_frames() && bytes.get(HEADER_BYTES) == Some(&TAG_NODE) {
                me.bulk = me.gate.take_bulk_frame(me.unflushed);
            }
            bytes = me.frames.rest_of_frame(bytes);
        }
        while let Some(frame) = me.bulk.as_mut().filter(|frame| frame.has_remaining()) {
            let polled = poll_write_buf(Pin::new(&mut me.stream), cx, frame);
            if ready!(me.watch(cx, polled))? == 0 {
                return Poll::Ready(Ok(0));
            }
        }
        me.bulk = None;
        let polled = Pin::new(&mut me.stream).poll_write(cx, bytes);
        if let Poll::Ready(Ok(written)) = polled {
            me.unflushed += me.frames.advance(&bytes[..written]);
        }
        me.watch(cx, polled)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
        let me = &mut *self;
        me.poll_open(cx)?;
        let polled = Pin::new(&mut me.stream).poll_flush(cx);
        if let Poll::Ready(Ok(())) = polled {
            me.gate.take_outbound(std::mem::take(&mut me.unflushed));
        }
        me.watch(cx, polled)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests;
