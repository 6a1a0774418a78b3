//! Finds the leader for a worker that dials fixed addresses, which may be those of followers or of a load balancer.

use quipu_net::tasks;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::sync::watch;

/// The interval at which followers are asked for the leader.
pub(crate) const ASK_PERIOD: Duration = Duration::from_millis(500);
/// How many more times followers are asked for the leader after one has named it, before the links to followers are
/// closed.
const QUESTIONS_MAX: u32 = 2;

/// What to do with the links to followers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FollowerAction {
    Ask,
    /// Close the links, because the leader's own address is unreachable. A load balancer may route the next link to the
    /// leader.
    Close,
}

pub(crate) struct Referral {
    leader: watch::Sender<Option<SocketAddr>>,
    /// The number of requests since a follower named the leader, counted while the worker has no master.
    questions: Option<u32>,
}

impl Referral {
    /// Creates a referral, and a watch on the addresses to dial: the `configured` addresses, and the leader's address
    /// that a follower reported last.
    pub(crate) fn new(
        mut configured: watch::Receiver<BTreeSet<SocketAddr>>,
    ) -> (Self, watch::Receiver<BTreeSet<SocketAddr>>) {
        let ((leader, mut named), (all, dialed)) = (watch::channel(None), watch::channel(BTreeSet::new()));
        tasks::spawn(async move {
            loop {
                let mut addresses = configured.borrow_and_update().clone();
                addresses.extend(*named.borrow_and_update());
                all.send_replace(addresses);
                tokio::select! {
                    Ok(()) = configured.changed() => {}
                    Ok(()) = named.changed() => {}
                    () = all.closed() => return,
                }
            }
        });
        (Self { leader, questions: None }, dialed)
    }

    pub(crate) fn named(&mut self, address: SocketAddr) {
        if self.leader.send_replace(Some(address)) != Some(address) {
            tracing::info!(%address, "a follower has named the leader");
        }
        self.questions.get_or_insert(0);
    }

    pub(crate) fn served(&mut self) {
        self.questions = None;
    }

    /// Returns the next action. Call it every [`ASK_PERIOD`] while the worker has no master.
    pub(crate) fn tick(&mut self) -> FollowerAction {
        self.questions = self.questions.map(|questions| questions + 1);
        match self.questions.take_if(|questions| *questions > QUESTIONS_MAX) {
            Some(_) => FollowerAction::Close,
            None => FollowerAction::Ask,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn links_to_followers_are_closed_if_the_leader_is_unreachable() {
        let (balancer, leader) = (SocketAddr::from(([10, 0, 0, 9], 1)), SocketAddr::from(([10, 0, 0, 1], 1)));
        let (mut referral, mut dialed) = Referral::new(watch::channel(BTreeSet::from([balancer])).1);
        assert!((0..10).all(|_| referral.tick() == FollowerAction::Ask));
        referral.named(leader);
        dialed.wait_for(|dialed| *dialed == BTreeSet::from([balancer, leader])).await.expect("both are dialed");
        let actions = [(); 4].map(|()| referral.tick());
        assert_eq!(actions, [FollowerAction::Ask, FollowerAction::Ask, FollowerAction::Close, FollowerAction::Ask]);
    }
}
