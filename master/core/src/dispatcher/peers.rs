//! The connected workers, and the jobs that have been announced to each.

use super::WorkerConnection;
use quipu_net::wire::{Hello, WorkerCommand};
use quipu_spec::ids::{JobId, NodeId, WorkerId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub(super) struct ConnectedWorker {
    pub link: Arc<dyn WorkerConnection>,
    /// The worker's `Hello`, set once the master has sent `Welcome`.
    pub hello: Option<Hello>,
    /// The worker's `Hello`, kept while another process with the same name is connected.
    pub waiting: Option<Hello>,
    pub draining: bool,
    /// The worker's lease count as last published to clients.
    pub leased_shown: u32,
}

#[derive(Default)]
pub(super) struct Peers {
    by_id: BTreeMap<WorkerId, ConnectedWorker>,
    /// For each job, the connections on which it was announced. Only these receive its `CloseJob`.
    opened: BTreeMap<JobId, BTreeSet<WorkerId>>,
    /// The inverse of `opened`: the jobs announced on each connection.
    jobs: BTreeMap<WorkerId, BTreeSet<JobId>>,
}

impl Peers {
    /// Adds a connection under an id that was never used before.
    pub(super) fn connect(&mut self, worker: WorkerId, link: Arc<dyn WorkerConnection>) {
        self.by_id
            .insert(worker, ConnectedWorker { link, hello: None, waiting: None, draining: false, leased_shown: 0 });
    }

    pub(super) fn disconnect(&mut self, worker: WorkerId) -> Option<ConnectedWorker> {
        self.forget_jobs(worker);
        self.by_id.remove(&worker)
    }

    /// Marks a worker as admitted, with no jobs announced to it yet.
    pub(super) fn welcome(&mut self, worker: WorkerId, hello: Hello) {
        self.forget_jobs(worker);
        if let Some(peer) = self.by_id.get_mut(&worker) {
            (peer.hello, peer.waiting, peer.draining, peer.leased_shown) = (Some(hello), None, false, 0);
        }
    }

    fn forget_jobs(&mut self, worker: WorkerId) {
        for job in self.jobs.remove(&worker).unwrap_or_default() {
            if let Some(workers) = self.opened.get_mut(&job) {
                workers.remove(&worker);
                if workers.is_empty() {
                    self.opened.remove(&job);
                }
            }
        }
    }

    /// Notes that a job is announced on a connection. Returns false if it already was.
    pub(super) fn open_job(&mut self, worker: WorkerId, job: JobId) -> bool {
        self.jobs.entry(worker).or_default().insert(job);
        self.opened.entry(job).or_default().insert(worker)
    }

    /// Sends `CloseJob` to the workers to which the job was announced, and returns their number.
    pub(super) fn close_job(&mut self, job: JobId) -> usize {
        let workers = self.opened.remove(&job).unwrap_or_default();
        for worker in &workers {
            if let Some(jobs) = self.jobs.get_mut(worker) {
                jobs.remove(&job);
            }
            self.send(*worker, WorkerCommand::CloseJob { job });
        }
        workers.len()
    }

    pub(super) fn get(&self, worker: WorkerId) -> Option<&ConnectedWorker> {
        self.by_id.get(&worker)
    }

    pub(super) fn get_mut(&mut self, worker: WorkerId) -> Option<&mut ConnectedWorker> {
        self.by_id.get_mut(&worker)
    }

    pub(super) fn hello(&self, worker: WorkerId) -> Option<&Hello> {
        self.by_id.get(&worker)?.hello.as_ref()
    }

    pub(super) fn has_workers(&self) -> bool {
        self.by_id.values().any(|peer| peer.hello.is_some())
    }

    /// Returns the connection on which a node was admitted.
    pub(super) fn find_node(&self, node: &NodeId) -> Option<WorkerId> {
        let is_node = |peer: &ConnectedWorker| peer.hello.as_ref().is_some_and(|hello| hello.node_id == *node);
        self.by_id.iter().find(|(_, peer)| is_node(peer)).map(|(worker, _)| *worker)
    }

    /// Takes the `Hello` of the oldest connection that waits to join under this node's name.
    pub(super) fn take_waiting(&mut self, node: &NodeId) -> Option<(WorkerId, Hello)> {
        let waits = |peer: &ConnectedWorker| peer.waiting.as_ref().is_some_and(|hello| hello.node_id == *node);
        let (worker, peer) = self.by_id.iter_mut().find(|(_, peer)| waits(peer))?;
        Some((*worker, peer.waiting.take()?))
    }

    pub(super) fn close_all(&mut self) {
        for (_, peer) in std::mem::take(&mut self.by_id) {
            peer.link.close();
        }
        self.opened.clear();
        self.jobs.clear();
    }

    pub(super) fn send(&self, worker: WorkerId, command: WorkerCommand) {
        if let Some(peer) = self.by_id.get(&worker) {
            peer.link.send(command);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use parking_lot::Mutex;

    #[derive(Default)]
    struct Sent(Mutex<Vec<JobId>>);

    impl WorkerConnection for Sent {
        fn send(&self, command: WorkerCommand) {
            match command {
                WorkerCommand::CloseJob { job } => self.0.lock().push(job),
                other => panic!("{other:?}"),
            }
        }

        fn close(&self) {}
    }

    #[test]
    fn close_job_is_sent_only_to_workers_that_know_the_job() {
        let (mut peers, links) = (Peers::default(), (0..100).map(|_| Arc::new(Sent::default())).collect::<Vec<_>>());
        for (worker, link) in links.iter().enumerate() {
            peers.connect(WorkerId(worker as u64), Arc::clone(link) as Arc<dyn WorkerConnection>);
        }
        for job in 0..1_000 {
            assert!(peers.open_job(WorkerId(job % 100), JobId(job)));
            assert!(!peers.open_job(WorkerId(job % 100), JobId(job)), "announced once");
        }
        peers.open_job(WorkerId(8), JobId(7));
        assert_eq!(peers.close_job(JobId(7)), 2);
        assert_eq!(peers.close_job(JobId(7)), 0);
        for (worker, link) in links.iter().enumerate() {
            let expected = if worker == 7 || worker == 8 { vec![JobId(7)] } else { Vec::new() };
            assert_eq!(*link.0.lock(), expected, "worker {worker}");
        }
        assert!(peers.disconnect(WorkerId(9)).is_some());
        assert_eq!(peers.close_job(JobId(9)), 0, "the job's only worker is gone");
        assert_eq!((peers.opened.len(), peers.jobs.len()), (1_000 - 1 - 10, 99));
    }
}
