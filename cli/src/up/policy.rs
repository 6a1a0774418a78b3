//! The restart policy of `quipu up`: whether a node that has exited is restarted, and after what delay. Pure: time and
//! randomness are arguments.

use quipu_net::backoff::{Backoff, Jitter};
use quipu_spec::ids::Role;
use std::collections::VecDeque;
use std::fmt;
use std::time::Duration;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RestartPolicy {
    pub(crate) delay_min: Duration,
    pub(crate) delay_max: Duration,
    /// Maximum number of restarts of one node within [`Self::window`]. If the node dies once more, `quipu up` gives up.
    pub(crate) restarts_max: u32,
    /// How long a restart counts towards `restarts_max`.
    pub(crate) window: Duration,
}

impl Default for RestartPolicy {
    fn default() -> Self {
        Self {
            // The first delay is short enough to replace a killed node promptly, and long enough that a crash loop does
            // not occupy a core.
            delay_min: Duration::from_millis(100),
            // With this cap on the delay, a host that was unreachable for an hour rejoins the cluster within seconds of
            // its return.
            delay_max: Duration::from_secs(10),
            // The delays of ten restarts add up to 25 to 50 s, so a node that always dies immediately reaches
            // `restarts_max` within `window`.
            restarts_max: 10,
            window: Duration::from_secs(60),
        }
    }
}

#[derive(Debug)]
pub(crate) struct Restarts {
    policy: RestartPolicy,
    /// The times at which the node died and was restarted, within the policy's `window`. There are at most
    /// `restarts_max` entries.
    recent: VecDeque<Duration>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    RestartAfter(Duration),
    GiveUp,
}

impl Restarts {
    pub(crate) fn new(policy: RestartPolicy) -> Self {
        Self { policy, recent: VecDeque::new() }
    }

    /// Records a death at time `at`, and decides whether to restart. `at` counts from any fixed origin and never
    /// decreases. `chance` is uniform in 0..1.
    ///
    /// The delay doubles with each death within the window. Its jitter keeps nodes that died together from returning
    /// together.
    pub(crate) fn died(&mut self, at: Duration, chance: f64) -> Verdict {
        let RestartPolicy { delay_min, delay_max, restarts_max, window } = self.policy;
        while self.recent.front().is_some_and(|death| at.saturating_sub(*death) > window) {
            self.recent.pop_front();
        }
        let deaths = u32::try_from(self.recent.len()).unwrap_or(u32::MAX);
        if deaths >= restarts_max {
            return Verdict::GiveUp;
        }
        self.recent.push_back(at);
        let delay = Backoff::new(delay_min, delay_max).jittered(deaths.saturating_add(1), Jitter::UpperHalf, chance);
        Verdict::RestartAfter(delay.clamp(delay_min.min(delay_max), delay_max))
    }
}

/// How a process ended, or why it did not start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Death {
    Exited(i32),
    Signalled(i32),
    /// The process was not ready within this time, and was killed.
    NotReady(Duration),
    NotStarted(String),
}

impl fmt::Display for Death {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Exited(code) => write!(f, "exit code {code}"),
            Self::Signalled(signal) => match nix::sys::signal::Signal::try_from(*signal) {
                Ok(name) => write!(f, "signal {signal} ({name})"),
                Err(_) => write!(f, "signal {signal}"),
            },
            Self::NotReady(time_limit) => write!(f, "not ready after {time_limit:?}"),
            Self::NotStarted(why) => write!(f, "not started: {why}"),
        }
    }
}

/// The state of a node at the time of its death.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ExitContext {
    pub(crate) role: Role,
    pub(crate) over_ssh: bool,
    /// Whether the process that exited had become ready.
    pub(crate) was_ready: bool,
    /// Whether any process of this node has ever become ready.
    pub(crate) ever_ready: bool,
}

/// Whether a node that has exited should be restarted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ExitClass {
    /// A restart may help. Holds a hint for the user, if there is one.
    Transient(Option<&'static str>),
    /// The node was asked to stop (`quipu node drain`, SIGTERM), so it must not be restarted.
    Requested,
    /// Every restart would fail in the same way. Holds a hint for the user.
    Fatal(&'static str),
}

/// The exit code of ssh's own errors, and also of a remote process that a signal ended.
const SSH_FAILED: i32 = 255;
/// A shell's exit code if it can't find a command.
const NOT_FOUND: i32 = 127;
/// A shell's exit code if it may not run a command.
const NOT_EXECUTABLE: i32 = 126;

pub(crate) fn classify_exit(death: &Death, context: ExitContext) -> ExitClass {
    let Death::Exited(code) = death else { return ExitClass::Transient(None) };
    match *code {
        // Only a worker may exit on request. A master is always restarted, because the cluster needs it.
        0 if context.was_ready && context.role == Role::Worker => ExitClass::Requested,
        NOT_FOUND if context.over_ssh => {
            ExitClass::Fatal("there is no such program on that host: give --remote-quipu PATH")
        }
        NOT_EXECUTABLE if context.over_ssh => ExitClass::Fatal("that host can't run the program: check --remote-quipu"),
        SSH_FAILED if context.over_ssh && context.was_ready => {
            ExitClass::Transient(Some("the connection was lost, or a signal ended the remote process"))
        }
        SSH_FAILED if context.over_ssh => {
            ExitClass::Transient(Some("ssh could not connect or log in: try the same ssh command by hand, with -v"))
        }
        // Do not restart a node that has never been ready: wrong options, a port in use or an unwritable directory
        // should be reported now, not after ten restarts. Once the node has been ready, the same exit code may be
        // transient.
        _ if !context.ever_ready => ExitClass::Fatal("it never became ready: see its output"),
        _ => ExitClass::Transient(None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::{any, prop, prop_assert, proptest};

    const WORKER: ExitContext = ExitContext { role: Role::Worker, over_ssh: false, was_ready: true, ever_ready: true };

    fn seconds(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn restart_delay_doubles_up_to_its_maximum() {
        let mut restarts = Restarts::new(RestartPolicy::default());
        let delays: Vec<u128> = (0..10)
            .map(|second| match restarts.died(seconds(second), 1.0) {
                Verdict::RestartAfter(delay) => delay.as_millis(),
                Verdict::GiveUp => panic!("gave up at {second}"),
            })
            .collect();
        assert_eq!(delays, [200, 400, 800, 1600, 3200, 6400, 10_000, 10_000, 10_000, 10_000]);
        assert_eq!(restarts.died(seconds(10), 1.0), Verdict::GiveUp);
    }

    #[test]
    fn old_crashes_do_not_count_towards_the_restart_limit() {
        let mut restarts = Restarts::new(RestartPolicy { restarts_max: 1, ..RestartPolicy::default() });
        assert_eq!(restarts.died(seconds(0), 0.0), Verdict::RestartAfter(Duration::from_millis(100)));
        assert_eq!(restarts.died(seconds(60), 0.0), Verdict::GiveUp);
        assert_eq!(restarts.died(seconds(61), 0.0), Verdict::RestartAfter(Duration::from_millis(100)));
    }

    #[test]
    fn node_is_never_restarted_when_the_restart_limit_is_zero() {
        let mut restarts = Restarts::new(RestartPolicy { restarts_max: 0, ..RestartPolicy::default() });
        assert_eq!(restarts.died(seconds(0), 0.5), Verdict::GiveUp);
    }

    #[test]
    fn crash_loop_reaches_the_restart_limit_within_the_time_window() {
        for chance in [0.0, 0.5, 1.0] {
            let policy = RestartPolicy::default();
            let mut restarts = Restarts::new(policy);
            let mut now = Duration::ZERO;
            while let Verdict::RestartAfter(delay) = restarts.died(now, chance) {
                now += delay;
                assert!(now <= policy.window, "still restarting at {now:?}");
            }
        }
    }

    proptest! {
        #[test]
        fn restarts_respect_policy_limits(
            gaps in prop::collection::vec(0_u64..30_000, 1..100),
            chance in any::<f64>(),
            restarts_max in 0_u32..20,
        ) {
            let policy = RestartPolicy { restarts_max, ..RestartPolicy::default() };
            let mut restarts = Restarts::new(policy);
            let (mut now, mut granted) = (Duration::ZERO, Vec::new());
            for gap in gaps {
                now += Duration::from_millis(gap);
                if let Verdict::RestartAfter(delay) = restarts.died(now, if chance.is_nan() { 0.5 } else { chance }) {
                    prop_assert!((policy.delay_min..=policy.delay_max).contains(&delay), "{delay:?}");
                    granted.push(now);
                }
                let recent = granted.iter().filter(|at| now - **at <= policy.window).count();
                prop_assert!(recent <= restarts_max as usize, "{recent} restarts");
            }
        }
    }

    #[test]
    fn clean_exit_prevents_the_restart_of_a_worker_but_not_a_master() {
        assert_eq!(classify_exit(&Death::Exited(0), WORKER), ExitClass::Requested);
        let master = ExitContext { role: Role::Master, ..WORKER };
        assert_eq!(classify_exit(&Death::Exited(0), master), ExitClass::Transient(None));
        let unready = ExitContext { was_ready: false, ..WORKER };
        assert_eq!(classify_exit(&Death::Exited(0), unready), ExitClass::Transient(None));
    }

    #[test]
    fn exit_is_fatal_only_if_the_node_has_never_been_ready() {
        let first = ExitContext { was_ready: false, ever_ready: false, ..WORKER };
        let later = ExitContext { was_ready: false, ..WORKER };
        for code in [0, 2, 66, 70, 77, 78, 101] {
            assert!(matches!(classify_exit(&Death::Exited(code), first), ExitClass::Fatal(_)), "{code}");
            assert_eq!(classify_exit(&Death::Exited(code), later), ExitClass::Transient(None), "{code}");
        }
        for death in [Death::Signalled(9), Death::NotReady(seconds(30)), Death::NotStarted("no memory".into())] {
            assert_eq!(classify_exit(&death, first), ExitClass::Transient(None), "{death}");
        }
    }

    #[test]
    fn ssh_failures_get_their_own_hints() {
        let ssh = ExitContext { over_ssh: true, was_ready: false, ever_ready: false, ..WORKER };
        assert!(
            matches!(classify_exit(&Death::Exited(255), ssh), ExitClass::Transient(Some(hint)) if hint.contains("log in"))
        );
        let ready = ExitContext { was_ready: true, ever_ready: true, ..ssh };
        assert!(
            matches!(classify_exit(&Death::Exited(255), ready), ExitClass::Transient(Some(hint)) if hint.contains("lost"))
        );
        assert!(
            matches!(classify_exit(&Death::Exited(127), ssh), ExitClass::Fatal(hint) if hint.contains("--remote-quipu"))
        );
        assert_eq!(classify_exit(&Death::Exited(127), WORKER), ExitClass::Transient(None));
    }

    #[test]
    fn process_exit_message_shows_the_signal_or_exit_code() {
        assert_eq!(Death::Signalled(9).to_string(), "signal 9 (SIGKILL)");
        assert_eq!(Death::Exited(70).to_string(), "exit code 70");
    }
}
