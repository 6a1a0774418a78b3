//! First stage of startup: opens the data directory and loads the tables that mirror the job log.

use super::config::MasterNodeConfig;
use super::error::MasterNodeError;
use quipu_master_access::audit::AuditLog;
use quipu_master_access::tokens::TokenTable;
use quipu_master_eval::library::LibraryTable;
use quipu_master_input::uploads::Uploads;
use quipu_master_jobs::entry::JobTable;
use quipu_master_jobs::schedules::spec_of;
use quipu_master_replication::LogPeers;
use quipu_master_replication::raft::{LogMember, go_on_alone};
use quipu_master_replication::repair::RepairNotes;
use quipu_master_store::disk_space::DiskWatch;
use quipu_master_store::ledger::{ByteLedger, StoredKind};
use quipu_master_store::reads::Reads;
use quipu_master_store::record::ScheduleRecord;
use quipu_master_store::sequencer::Observer;
use quipu_master_store::{Layout, Opened, Store, StoreError, blobs};
use quipu_spec::ids::{NodeId, ScheduleId};
use std::path::Path;
use std::sync::Arc;
use tokio::sync::mpsc;

/// An open data directory. No actor runs yet, and no client or worker is served.
pub(super) struct StorageStage {
    pub(super) store: Arc<Store>,
    pub(super) layout: Layout,
    pub(super) tables: MirroredTables,
    pub(super) ledger: Arc<ByteLedger>,
    pub(super) uploads: Arc<Uploads>,
    pub(super) audit: AuditLog,
    /// Receives the workers whose membership was revoked. The channel is unbounded, because only an operator's request
    /// adds to it.
    pub(super) expulsions: mpsc::UnboundedReceiver<NodeId>,
    /// Set if the job log is replicated.
    pub(super) replica: Option<OpenReplica>,
}

/// A replica of the job log whose port is bound, but does not answer the other masters yet.
pub(super) struct OpenReplica {
    pub(super) peers: LogPeers,
    pub(super) member: LogMember,
    pub(super) notes: RepairNotes,
}

impl StorageStage {
    /// Locks the data directory, starts the job log, and charges what is already stored to the quotas.
    pub(super) fn open(config: &MasterNodeConfig) -> Result<Self, MasterNodeError> {
        let MasterNodeConfig { data_dir, limits, .. } = config;
        let disk = DiskWatch::new(data_dir.clone(), limits.disk_free_min_bytes);
        let peers = match &config.peers {
            Some(peers) => Some((LogPeers::bind(peers.clone(), &config.link.trust)?, peers.election_ms)),
            None => None,
        };
        let mut opened = Opened::on_disk(data_dir)?.measured_by(&config.http.metrics.store).waiting_for(disk.clone());
        if peers.is_none() && opened.is_shared()? {
            go_on_alone(&mut opened, data_dir)?;
        }

        let (tables, job_count) = MirroredTables::load(&opened, config)?;
        let (expelled, expulsions) = mpsc::unbounded_channel();
        let (store, replica) = match peers {
            Some((peers, election_ms)) => {
                let notes = RepairNotes::default();
                let observer = tables.observer(Some(notes.clone()), expelled);
                let (network, vitals) = (peers.network.clone(), Arc::clone(&peers.vitals));
                let (store, member) = LogMember::open(opened, data_dir, network, observer, election_ms, vitals)?;
                (store, Some(OpenReplica { peers, member, notes }))
            }
            None => (opened.start(tables.observer(None, expelled))?, None),
        };
        tracing::info!(jobs = job_count, store = %store.id(), path = %data_dir.display(), "job log opened");

        let layout = Layout::new(data_dir);
        let ledger = Arc::new(ByteLedger::new(disk, limits, &config.namespaces));
        charge_results(&layout.results(), &tables.jobs, &ledger);
        charge_schedules(&store, &ledger)?;
        let uploads = Uploads::open(layout.uploads(), limits.upload_bytes_max, Arc::clone(&ledger))
            .map_err(|error| StoreError::io("open the directory of uploads", layout.uploads(), error))?;
        let uploads = Arc::new(uploads);
        let audit = AuditLog::open(&layout.audit(), limits.audit_bytes_max)
            .map_err(|error| StoreError::io("open the audit log", layout.audit(), error))?;
        Ok(Self { store: Arc::new(store), layout, tables, ledger, uploads, audit, expulsions, replica })
    }
}

/// The in-memory tables that mirror the job log.
#[derive(Clone)]
pub(super) struct MirroredTables {
    pub(super) jobs: Arc<JobTable>,
    pub(super) tokens: Arc<TokenTable>,
    pub(super) library: Arc<LibraryTable>,
}

impl MirroredTables {
    /// Reads every job, token and function. Returns the tables and the number of jobs.
    fn load(opened: &Opened, config: &MasterNodeConfig) -> Result<(Self, u64), StoreError> {
        let limits = &config.limits;
        let jobs = Arc::new(JobTable::new(limits.retention_ms, false));
        let mut job_count = 0;
        opened.jobs(&mut |job, record| {
            jobs.index(|index| index.apply(job, Some(&record)));
            job_count += 1;
            true
        })?;
        let (paused, is_queue_paused) = opened.pauses()?;
        jobs.index(|index| {
            index.begin_counting();
            index.pause(paused, is_queue_paused);
        });
        let tokens = Arc::new(TokenTable::new(opened.tokens()?, limits.tokens_max, limits.token_requests_per_s_max));
        let library = Arc::new(LibraryTable::new(config.functions.clone(), opened.functions()?));
        Ok((Self { jobs, tokens, library }, job_count))
    }

    /// Returns an observer that applies each commit to these tables and to `notes`, and reports revoked workers.
    fn observer(&self, notes: Option<RepairNotes>, expelled: mpsc::UnboundedSender<NodeId>) -> Observer {
        let Self { jobs, tokens, library } = self.clone();
        Arc::new(move |changes| {
            jobs.apply(changes);
            tokens.apply(changes);
            library.apply(changes);
            if let Some(notes) = &notes {
                notes.apply(changes);
            }
            for node in &changes.expelled {
                // The send fails only if the master is stopping, which closes every link anyway.
                let _ = expelled.send(node.clone());
            }
        })
    }
}

/// Reloads the state that a new leader needs and that a follower does not keep up to date.
pub(super) fn reload_for_leader(store: &Store, ledger: &ByteLedger, jobs: &JobTable) -> Result<(), StoreError> {
    let (paused, is_queue_paused) = store.pauses()?;
    jobs.index(|index| index.pause(paused, is_queue_paused));
    for schedule in ledger.schedules(None) {
        ledger.schedule_removed(schedule);
    }
    charge_schedules(store, ledger)
}

/// Charges the stored results to their namespaces.
fn charge_results(results: &Path, jobs: &JobTable, ledger: &ByteLedger) {
    for job in blobs::jobs(results) {
        if let Some(namespace) = jobs.index(|index| index.namespace_of(job)) {
            ledger.results_found(job, &namespace, blobs::stored_bytes(results, job));
        }
    }
}

fn charge_schedules(store: &Store, ledger: &ByteLedger) -> Result<(), StoreError> {
    for (schedule, record) in store.schedules()? {
        charge_schedule(schedule, &record, ledger);
    }
    Ok(())
}

/// Charges a stored schedule to its namespace. A schedule whose spec does not parse never runs, and is skipped.
fn charge_schedule(schedule: ScheduleId, record: &ScheduleRecord, ledger: &ByteLedger) {
    let Ok(spec) = spec_of(record) else { return };
    let namespace = spec.job.queue.namespace;
    if let Some(charge) = ledger.found(&namespace, StoredKind::Schedules, record.spec.len() as u64) {
        ledger.schedule_added(schedule, namespace, charge);
    }
}
