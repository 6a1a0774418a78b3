//! Runs openraft's storage test suite on the tables of a data directory.

use crate::raft::Types;
use crate::raft::log::{LogStore, SyncThread};
use crate::raft::machine::Machine;
use futures_util::stream;
use openraft::StorageError;
use openraft::storage::RaftStateMachine;
use openraft::testing::blank_ent;
use openraft::testing::log::{StoreBuilder, Suite};
use quipu_master_store::Opened;
use quipu_master_store::files::HighWater;
use quipu_master_store::kv::LogKv;
use quipu_master_store::testing::tmpfs_dir;
use std::sync::Arc;
use tempfile::TempDir;

struct TempStores;

impl StoreBuilder<Types, LogStore<Types>, Machine, TempDir> for TempStores {
    async fn build(&self) -> Result<(TempDir, LogStore<Types>, Machine), StorageError<Types>> {
        let dir = tmpfs_dir();
        let opened = Opened::on_disk(dir.path()).expect("opens");
        let disk = opened.disk().expect("an on-disk store");
        let meta = opened.head();
        let kv: Arc<dyn LogKv> = disk;
        let (mark, _) = HighWater::open(dir.path().join("promised")).expect("a mark");
        let vitals = Arc::new(crate::raft::vitals::Vitals::new(std::time::Duration::ZERO));
        let syncs = SyncThread::start(Arc::clone(&kv), mark, vitals).expect("a thread");
        let log = LogStore::open(Arc::clone(&kv), Arc::new(syncs)).expect("a log");
        let machine = Machine::open(kv, meta, Arc::new(|_| {})).expect("a machine");
        Ok((dir, log, machine))
    }
}

/// The suite sleeps for a second after each purge. Purging is synchronous here, so the clock is paused.
#[tokio::test(start_paused = true)]
async fn storage_passes_openraft_suite() {
    Suite::test_all(TempStores).await.expect("all of it");
}

/// Entries are purged after a snapshot, so a master that is receiving a large state would lack those that follow it.
#[tokio::test]
async fn no_snapshot_is_built_while_another_is_being_sent() {
    let (_dir, _log, mut machine) = TempStores.build().await.expect("built");
    let entries = stream::iter([Ok((blank_ent::<Types>(1, 1, 0), None))]);
    RaftStateMachine::<Types>::apply(&mut machine, entries).await.expect("applied");
    let sent = RaftStateMachine::<Types>::get_current_snapshot(&mut machine).await.expect("read").expect("a state");
    assert!(RaftStateMachine::<Types>::try_create_snapshot_builder(&mut machine, false).await.is_none());
    drop(sent);
    assert!(RaftStateMachine::<Types>::try_create_snapshot_builder(&mut machine, false).await.is_some());
}
