//! `quipu top`: a live view of the cluster in a terminal.
//!
//! ```text
//!   keys, snapshots of the cluster, time ----> App::step (pure) --> requests: cancel, drain, explain, quit
//!                                                  |
//!                                               view::draw --> the screen
//! ```
//! [`app`] holds the state, [`view`] draws it, and [`feed`] queries the cluster. [`run`] connects them, and always
//! restores the terminal.

mod app;
mod feed;
mod keys;
mod meter;
mod view;

#[cfg(test)]
mod tests;

use crate::failure::{Exit, Failure};
use app::{App, AppInput, Request};
use quipu_api::service::JobService;
use quipu_net::tasks;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;

/// Longest interval between redraws. The screen is redrawn even without input, because the displayed ages change and
/// the master may become unreachable.
const TICK: Duration = Duration::from_millis(250);
/// Capacity of the input channel.
const INPUTS_MAX: usize = 64;

/// Restores the terminal on drop.
struct Screen(ratatui::DefaultTerminal);

impl Screen {
    /// Takes over the terminal. On a panic, the terminal is restored before the message is printed.
    fn take() -> io::Result<Self> {
        ratatui::try_init().map(Self)
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        ratatui::restore();
    }
}

pub(crate) async fn run(service: Arc<dyn JobService>, cluster: String, colour: bool) -> Result<(), Failure> {
    let io_failure =
        |doing: &'static str| move |error: io::Error| Failure::new(Exit::Internal, format!("{doing}: {error}"));
    // Fetch the first snapshot before taking over the screen, so that a wrong address or token is reported as in any
    // other command.
    let first = feed::fetch(&*service).await?;
    let listen = |kind| signal(kind).map_err(io_failure("listen for signals"));
    let (mut interrupt, mut terminate) = (listen(SignalKind::interrupt())?, listen(SignalKind::terminate())?);
    let (mut hangup, mut quit) = (listen(SignalKind::hangup())?, listen(SignalKind::quit())?);
    let begun = Instant::now();
    let mut app = App::new(cluster, colour);
    app.step(Duration::ZERO, AppInput::ClusterSnapshot(Box::new(first)));

    let (inputs, mut received) = mpsc::channel(INPUTS_MAX);
    let feed = tasks::spawn(feed::follow(Arc::clone(&service), inputs.clone()));
    let mut screen = Screen::take().map_err(io_failure("set up the terminal"))?;
    keys::read(inputs.clone());
    let mut tick = tokio::time::interval(TICK);
    tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let outcome = loop {
        if let Err(error) = screen.0.draw(|frame| view::draw(frame, &app)) {
            break Err(io_failure("draw on the terminal")(error));
        }
        let input = tokio::select! {
            input = received.recv() => input.unwrap_or(AppInput::Tick),
            _ = tick.tick() => AppInput::Tick,
            _ = interrupt.recv() => break Ok(()),
            _ = terminate.recv() => break Ok(()),
            _ = hangup.recv() => break Ok(()),
            _ = quit.recv() => break Ok(()),
        };
        match app.step(begun.elapsed(), input) {
            None => {}
            Some(Request::Quit) => break Ok(()),
            Some(order) => drop(tasks::spawn(feed::carry_out(Arc::clone(&service), order, inputs.clone()))),
        }
    };
    feed.abort();
    drop(screen);
    outcome
}
