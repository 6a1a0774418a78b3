//! One-for-one supervision of actors, with a limit on the rate of restarts.
//!
//! `ractor` reports the events, and this actor applies the policy: a child that ends is restarted by its start
//! function, unless more than [`RestartIntensity::restarts_max`] children ended within the window. In that case the
//! supervisor fails too, and its own supervisor handles the failure. Children start in order and stop in reverse.

use futures_util::future::{BoxFuture, join_all};
use ractor::{
    Actor, ActorCell, ActorId, ActorProcessingErr, ActorRef, ActorStatus, RpcReplyPort, SpawnErr, SupervisionEvent,
};
use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// Starts one child under the given supervisor.
pub type StartChild = Box<dyn Fn(ActorCell) -> BoxFuture<'static, Result<ActorCell, SpawnErr>> + Send + Sync>;

/// The name and start function of a child actor. The function is called at first, and again whenever the child ends.
pub struct ChildSpec {
    pub name: String,
    pub start: StartChild,
    is_concurrent: bool,
}

impl ChildSpec {
    pub fn new<F>(name: impl Into<String>, start: F) -> Self
    where
        F: Fn(ActorCell) -> BoxFuture<'static, Result<ActorCell, SpawnErr>> + Send + Sync + 'static,
    {
        Self { name: name.into(), start: Box::new(start), is_concurrent: false }
    }

    /// Lets the child start at the same time as the adjacent children that are also concurrent.
    pub fn concurrent(self) -> Self {
        Self { is_concurrent: true, ..self }
    }
}

/// The highest rate of restarts that a supervisor tolerates.
#[derive(Clone, Copy, Debug)]
pub struct RestartIntensity {
    /// The maximum number of restarts within `window`. If another restart is needed, the supervisor fails.
    pub restarts_max: usize,
    pub window: Duration,
}

impl Default for RestartIntensity {
    /// Allows 20 restarts in 10 s, because a shard that always crashes its executor may do so four times before it is
    /// abandoned, and this can happen in every slot of a host.
    fn default() -> Self {
        Self { restarts_max: 20, window: Duration::from_secs(10) }
    }
}

#[derive(Debug)]
struct RestartLog {
    intensity: RestartIntensity,
    at: VecDeque<Instant>,
}

impl RestartLog {
    fn new(intensity: RestartIntensity) -> Self {
        Self { intensity, at: VecDeque::new() }
    }

    /// Records a restart. Returns false if the window now holds more restarts than allowed.
    fn admit(&mut self, now: Instant) -> bool {
        while self.at.front().is_some_and(|then| now.duration_since(*then) > self.intensity.window) {
            self.at.pop_front();
        }
        self.at.push_back(now);
        self.at.len() <= self.intensity.restarts_max
    }
}

pub struct SupervisorArgs {
    pub name: String,
    pub children: Vec<ChildSpec>,
    pub intensity: RestartIntensity,
}

pub enum SupervisorMessage {
    /// Stop the children in reverse order, then the supervisor.
    Shutdown(RpcReplyPort<()>),
}

impl ractor::Message for SupervisorMessage {}

pub struct Supervisor;

pub struct SupervisorState {
    name: String,
    children: Vec<(ChildSpec, ActorCell)>,
    restarts: RestartLog,
}

impl SupervisorState {
    fn index_of(&self, id: ActorId) -> Option<usize> {
        self.children.iter().position(|(_, cell)| cell.get_id() == id)
    }
}

/// Stops a supervisor's children in the reverse order of their start, and then the supervisor. Waits at most
/// `time_limit` for the children, and at most `time_limit` more for the supervisor.
pub async fn shut_down(supervisor: &ActorRef<SupervisorMessage>, time_limit: Duration) {
    // Ignore the error: a supervisor that no longer exists has already stopped its children.
    let _ = ractor::call_t!(
        supervisor,
        SupervisorMessage::Shutdown,
        u64::try_from(time_limit.as_millis()).unwrap_or(u64::MAX)
    );
    let _ = supervisor.wait(Some(time_limit)).await;
}

impl Actor for Supervisor {
    type Msg = SupervisorMessage;
    type State = SupervisorState;
    type Arguments = SupervisorArgs;

    async fn pre_start(
        &self,
        myself: ActorRef<SupervisorMessage>,
        args: SupervisorArgs,
    ) -> Result<SupervisorState, ActorProcessingErr> {
        let mut cells = Vec::with_capacity(args.children.len());
        for group in args.children.chunk_by(|a, b| a.is_concurrent && b.is_concurrent) {
            for started in join_all(group.iter().map(|spec| (spec.start)(myself.get_cell()))).await {
                cells.push(started?);
            }
        }
        let children = args.children.into_iter().zip(cells).collect();
        Ok(SupervisorState { name: args.name, children, restarts: RestartLog::new(args.intensity) })
    }

    async fn handle(
        &self,
        myself: ActorRef<SupervisorMessage>,
        message: SupervisorMessage,
        state: &mut SupervisorState,
    ) -> Result<(), ActorProcessingErr> {
        match message {
            SupervisorMessage::Shutdown(reply) => {
                while let Some((spec, cell)) = state.children.pop() {
                    if cell.get_status() < ActorStatus::Stopping
                        && cell.stop_and_wait(None, Some(Duration::from_secs(5))).await.is_err()
                    {
                        tracing::warn!(supervisor = state.name, child = spec.name, "child did not stop in time");
                        cell.kill();
                    }
                }
                let _ = reply.send(());
                myself.stop(None);
            }
        }
        Ok(())
    }

    async fn handle_supervisor_evt(
        &self,
        myself: ActorRef<SupervisorMessage>,
        event: SupervisionEvent,
        state: &mut SupervisorState,
    ) -> Result<(), ActorProcessingErr> {
        let (who, reason) = match event {
            SupervisionEvent::ActorFailed(who, error) => (who, error.to_string()),
            SupervisionEvent::ActorTerminated(who, _, reason) => (who, reason.unwrap_or_else(|| "stopped".to_owned())),
            _ => return Ok(()),
        };
        let Some(index) = state.index_of(who.get_id()) else { return Ok(()) };
        // A runtime that shuts down cancels every task, including new ones. That is no failure of the child.
        if crate::tasks::spawn(async {}).await.is_err() {
            return Err(format!("{}: the runtime has shut down", state.name).into());
        }
        let child = state.children[index].0.name.clone();
        if !state.restarts.admit(Instant::now()) {
            tracing::error!(supervisor = state.name, child, error = reason, "too many restarts, giving up");
            return Err(format!("{}: too many restarts, the last of {child}: {reason}", state.name).into());
        }
        tracing::warn!(supervisor = state.name, child, error = reason, "child ended, starting it again");
        let cell = (state.children[index].0.start)(myself.get_cell()).await?;
        state.children[index].1 = cell;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use std::sync::Arc;
    use tokio::sync::mpsc;

    struct Fragile;
    enum FragileMessage {
        Panic,
    }
    impl ractor::Message for FragileMessage {}
    impl Actor for Fragile {
        type Msg = FragileMessage;
        type State = ();
        type Arguments = mpsc::UnboundedSender<ActorRef<FragileMessage>>;
        async fn pre_start(
            &self,
            myself: ActorRef<FragileMessage>,
            started: Self::Arguments,
        ) -> Result<(), ActorProcessingErr> {
            started.send(myself)?;
            Ok(())
        }
        async fn handle(
            &self,
            _: ActorRef<FragileMessage>,
            message: FragileMessage,
            (): &mut (),
        ) -> Result<(), ActorProcessingErr> {
            match message {
                FragileMessage::Panic => panic!("asked to"),
            }
        }
    }

    async fn supervised(
        restarts_max: usize,
    ) -> (ActorRef<SupervisorMessage>, mpsc::UnboundedReceiver<ActorRef<FragileMessage>>) {
        let (started, children) = mpsc::unbounded_channel();
        let started = Arc::new(started);
        let child = ChildSpec::new("fragile", move |supervisor| {
            let started = (*started).clone();
            async move { Ok(Actor::spawn_linked(None, Fragile, started, supervisor).await?.0.get_cell()) }.boxed()
        });
        let args = SupervisorArgs {
            name: "test".into(),
            children: vec![child],
            intensity: RestartIntensity { restarts_max, window: Duration::from_secs(60) },
        };
        let (supervisor, _) = Actor::spawn(None, Supervisor, args).await.expect("supervisor starts");
        (supervisor, children)
    }

    #[tokio::test]
    async fn concurrent_children_start_together_between_the_others() {
        let (log, mut logged) = mpsc::unbounded_channel();
        let (started, _children) = mpsc::unbounded_channel();
        let child = |letter: char| {
            let (log, started) = (log.clone(), started.clone());
            ChildSpec::new(letter, move |supervisor| {
                let (log, started) = (log.clone(), started.clone());
                async move {
                    log.send(letter).unwrap();
                    tokio::task::yield_now().await;
                    log.send('.').unwrap();
                    Ok(Actor::spawn_linked(None, Fragile, started, supervisor).await?.0.get_cell())
                }
                .boxed()
            })
        };
        let children = vec![child('a'), child('b').concurrent(), child('c').concurrent(), child('d')];
        let args = SupervisorArgs { name: "test".into(), children, intensity: RestartIntensity::default() };
        Actor::spawn(None, Supervisor, args).await.expect("supervisor starts");
        assert_eq!(std::iter::from_fn(|| logged.try_recv().ok()).collect::<String>(), "a.bc..d.");
    }

    #[tokio::test]
    async fn panicking_child_is_started_again() {
        let (supervisor, mut children) = supervised(3).await;
        let first = children.recv().await.expect("first start");
        first.cast(FragileMessage::Panic).expect("child lives");
        let second = children.recv().await.expect("second start");
        assert_ne!(first.get_id(), second.get_id());
        shut_down(&supervisor, Duration::from_secs(5)).await;
        assert_eq!(second.get_status(), ActorStatus::Stopped);
    }

    #[tokio::test]
    async fn supervisor_gives_up_after_too_many_restarts() {
        let (supervisor, mut children) = supervised(1).await;
        for _ in 0..2 {
            children.recv().await.expect("start").cast(FragileMessage::Panic).expect("child lives");
        }
        supervisor.wait(Some(Duration::from_secs(10))).await.expect("supervisor ends");
        assert!(children.try_recv().is_err(), "no third start");
    }

    #[test]
    fn child_is_not_restarted_on_a_runtime_that_has_shut_down() {
        let runtime = || tokio::runtime::Builder::new_current_thread().enable_time().build().expect("a runtime");
        let (living, closed) = (runtime(), runtime().handle().clone());
        let (supervisor, mut children) = living.block_on(supervised(3));
        let child = living.block_on(children.recv()).expect("first start").get_cell();
        let spec = ChildSpec::new("fragile", |_| panic!("the child is started again"));
        let restarts = RestartLog::new(RestartIntensity::default());
        let mut state = SupervisorState { name: "test".into(), children: vec![(spec, child.clone())], restarts };
        let _within = closed.enter();
        let event = SupervisionEvent::ActorTerminated(child, None, None);
        let handled = Supervisor.handle_supervisor_evt(supervisor, event, &mut state).now_or_never();
        assert_eq!(handled.expect("no wait").unwrap_err().to_string(), "test: the runtime has shut down");
    }

    #[test]
    fn restarts_outside_the_time_window_are_not_counted() {
        let mut log = RestartLog::new(RestartIntensity { restarts_max: 1, window: Duration::from_secs(10) });
        let start = Instant::now();
        assert!(log.admit(start));
        assert!(log.admit(start + Duration::from_secs(11)));
        assert!(!log.admit(start + Duration::from_secs(12)));
    }
}
