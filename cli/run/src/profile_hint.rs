//! Prints a hint, once, that an optimised build would run a long job faster.

use crate::Session;
use std::convert::Infallible;
use std::sync::Once;
use std::time::Duration;

/// Time that a job on an embedded cluster must run before the hint about release builds is printed.
const LONG_JOB: Duration = Duration::from_secs(3);
const HINT: &str = "note: this is an unoptimised build; large jobs run several times faster with `cargo run --release`";

/// In a debug build, prints the hint about release builds after [`LONG_JOB`]. The future never completes: the caller
/// drops it when the job ends.
pub(crate) async fn hint_at_release(session: &Session) -> Infallible {
    static PRINTED: Once = Once::new();
    if cfg!(debug_assertions) && !session.remote && !session.ui.quiet && session.ui.host.is_none() {
        tokio::time::sleep(LONG_JOB).await;
        PRINTED.call_once(|| session.ui.say(format_args!("{HINT}")));
    }
    std::future::pending().await
}
