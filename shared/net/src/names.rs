//! Resolves the host names of other nodes. Each name is resolved independently, because a name server may take many
//! seconds to fail for a machine that is gone, and that must not delay the other names.

use crate::tasks;
use futures_util::future::join_all;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

/// The interval at which a host name is resolved again after a failed lookup, and while the node knows no leader.
const RETRY: Duration = Duration::from_secs(1);

/// Resolves the `HOST:PORT` strings in `names` every `period`, and returns a receiver of their addresses. A name that
/// fails to resolve keeps its earlier addresses. While `is_urgent` returns true, names are resolved every second, and
/// the receiver is notified each time.
pub fn watch_addresses(
    names: Vec<String>,
    period: Duration,
    is_urgent: impl Fn() -> bool + Send + Sync + 'static,
) -> watch::Receiver<BTreeSet<SocketAddr>> {
    let (sender, receiver) = watch::channel(BTreeSet::new());
    let look_up = |name: String| async move { tokio::net::lookup_host(name).await.map(Iterator::collect) };
    tasks::spawn(resolve(names, period, is_urgent, look_up, sender));
    receiver
}

async fn resolve<Found: Future<Output = io::Result<Vec<SocketAddr>>>>(
    names: Vec<String>,
    period: Duration,
    is_urgent: impl Fn() -> bool,
    look_up: impl Fn(String) -> Found,
    sender: watch::Sender<BTreeSet<SocketAddr>>,
) {
    let found = Mutex::new(vec![Vec::new(); names.len()]);
    let publish = |index: usize, addresses: Vec<SocketAddr>| {
        let mut found = found.lock();
        found[index] = addresses;
        let all: BTreeSet<SocketAddr> = found.iter().flatten().copied().collect();
        sender.send_if_modified(|known| std::mem::replace(known, all.clone()) != all || index == 0 && is_urgent());
    };
    let (publish, look_up, is_urgent) = (&publish, &look_up, &is_urgent);
    let mut each = Vec::new();
    for (index, name) in names.into_iter().enumerate() {
        each.push(async move {
            let mut has_failed = false;
            loop {
                let resolved = look_up(name.clone()).await.map(|addresses| publish(index, addresses));
                if !has_failed && let Err(error) = &resolved {
                    tracing::warn!(name, %error, "resolve the name of a node");
                }
                has_failed = resolved.is_err();
                let due = Instant::now() + period;
                sleep(RETRY).await;
                while !has_failed && !is_urgent() && Instant::now() < due {
                    sleep(RETRY).await;
                }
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
    async fn host_names_are_resolved_every_second_in_urgent_mode() {
        for (is_urgent, expected_s) in [(true, 1), (false, 60)] {
            let begun = Instant::now();
            let look_up =
                move |_| async move { Ok(vec![SocketAddr::from(([10, 0, 0, 1], begun.elapsed().as_secs() as u16))]) };
            let (sender, mut receiver) = watch::channel(BTreeSet::new());
            tokio::spawn(resolve(vec!["m".into()], Duration::from_secs(60), move || is_urgent, look_up, sender));
            receiver.wait_for(|found| found.iter().any(|address| address.port() > 0)).await.expect("it runs");
            assert_eq!(begun.elapsed().as_secs(), expected_s);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn slow_dns_lookup_does_not_delay_other_lookups() {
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
        let task = tokio::spawn(resolve(names, Duration::from_secs(60), || false, look_up, sender));
        tokio::time::timeout(RETRY, receiver.changed()).await.expect("at once").expect("it runs");
        assert_eq!(*receiver.borrow(), BTreeSet::from([address]));
        drop(receiver);
        task.await.expect("it ends with its last watcher");
    }
}
