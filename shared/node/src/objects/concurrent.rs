//! Overlaps blocking requests that do not depend on each other, so that they take one round trip.

use parking_lot::Mutex;
use std::panic::resume_unwind;
use std::thread;

/// Runs two blocking calls at the same time, and returns both results.
pub fn concurrently<A, B: Send>(first: impl FnOnce() -> A, second: impl Fn() -> B + Sync) -> (A, B) {
    let (mut first, mut first_result, second_result) = (Some(first), None, Mutex::new(None));
    run_both(&mut || first_result = first.take().map(|call| call()), &|| *second_result.lock() = Some(second()));
    first_result.zip(second_result.into_inner()).expect("both calls have returned")
}

/// This function is not generic, so that the code that starts a thread is compiled once.
fn run_both(first: &mut dyn FnMut(), second: &(dyn Fn() + Sync)) {
    thread::scope(|scope| {
        let spawned = thread::Builder::new().spawn_scoped(scope, second);
        first();
        match spawned {
            Ok(thread) => thread.join().unwrap_or_else(|panic| resume_unwind(panic)),
            Err(_) => second(),
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc;
    use std::time::Duration;

    #[test]
    fn concurrently_runs_its_two_closures_in_parallel() {
        // Without a buffer, each side blocks until the other arrives.
        let (sender, receiver) = mpsc::sync_channel(0);
        let receive = move || receiver.recv_timeout(Duration::from_secs(60));
        assert_eq!(concurrently(receive, || sender.send(1)), (Ok(1), Ok(())));
    }
}
