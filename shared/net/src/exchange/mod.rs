//! Transfers byte ranges of runs (intermediate data of shards) between workers, over mutual TLS.
//!
//! A request is a 16-bit length and the postcard encoding of a [ticket](crate::ticket) and a
//! [`RunPart`](crate::wire::RunPart). The response is a status byte, and then the bytes. The server is not an actor,
//! because every peer of `ractor_cluster` can call every remotable actor.

mod client;
mod server;
#[cfg(test)]
mod tests;

pub use client::ExchangeClient;
pub use server::{ExchangeServer, ReadRun};

use std::io;
use std::time::Duration;

/// The ALPN name for [`PeerChannel`](crate::link::PeerChannel).
pub const PROTOCOL: &[u8] = b"quipu-exchange/1";
/// The timeout for a handshake, or for the transfer of one chunk.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);

const FOUND: u8 = 0;
const MISSING: u8 = 1;
const REFUSED: u8 = 2;

async fn in_time<T>(step: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    tokio::time::timeout(STEP_TIMEOUT, step).await?
}
