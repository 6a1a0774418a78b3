//! The addresses behind the names of other nodes. Each name is resolved by itself: a name server may take many seconds to give
//! up on a machine that is gone, and the others must be found meanwhile.

use futures_util::future::join_all;
use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::watch;

/// Pause after a name could not be resolved.
const RETRY: Duration = Duration::from_secs(2);

/// The addresses of these `HOST:PORT`, resolved again each `period` for as long as anybody watches. Those that were found before
/// stay while a name can't be resolved.
pub fn watch_addresses(names: Vec<String>, period: Duration) -> watch::Receiver<BTreeSet<SocketAddr>> {
    let (sender, receiver) = watch::channel(BTreeSet::new());
    let look_up = |name: String| async move { tokio::net::lookup_host(name).await.map(Iterator::collect) };
    tokio::spawn(resolve(names, period, look_up, sender));
    receiver
}

async fn resolve<Found: Future<Output = io::Result<Vec<SocketAddr>>>>(
    names: Vec<String>,
    period: Duration,
    look_up: impl Fn(String) -> Found,
    sender: watch::Sender<BTreeSet<SocketAddr>>,
) {
    let found = Mutex::new(vec![Vec::new(); names.len()]);
    let tell = |place: usize, addresses: Vec<SocketAddr>| {
        let mut found = found.lock().unwrap_or_else(PoisonError::into_inner);
        found[place] = addresses;
        let all: BTreeSet<SocketAddr> = found.iter().flatten().copied().collect();
        sender.send_if_modified(|known| std::mem::replace(known, all.clone()) != all);
    };
    let (tell, look_up) = (&tell, &look_up);
    let mut each = Vec::new();
    for (place, name) in names.into_iter().enumerate() {
        each.push(async move {
            let mut has_failed = false;
            loop {
                let told = look_up(name.clone()).await.map(|addresses| tell(place, addresses));
                if let (Err(error), false) = (&told, has_failed) {
                    tracing::warn!(name, %error, "resolve the name of a node");
                }
                has_failed = told.is_err();
                tokio::time::sleep(if has_failed { RETRY } else { period }).await;
            }
        });
    }
    tokio::select! {
        _ = join_all(each) => {}
        () = sender.closed() => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_name_without_an_answer_keeps_no_other_one_waiting() {
        let address = SocketAddr::from(([10, 0, 0, 1], 7400));
        let look_up = move |name: String| async move {
            match name.as_str() {
                "silent" => std::future::pending().await,
                "unknown" => Err(io::Error::other("no such name")),
                _ => Ok(vec![address]),
            }
        };
        let (sender, mut receiver) = watch::channel(BTreeSet::new());
        let names = ["silent", "unknown", "there"].map(String::from).into();
        let task = tokio::spawn(resolve(names, Duration::from_secs(60), look_up, sender));
        tokio::time::timeout(RETRY, receiver.changed()).await.expect("at once").expect("it runs");
        assert_eq!(*receiver.borrow(), BTreeSet::from([address]));
        drop(receiver);
        task.await.expect("it ends with its last watcher");
    }
}
