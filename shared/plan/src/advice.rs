//! Tells a client how a large table or result could bypass the master.

use crate::{OpenTable, Planner};
use quipu_spec::dataset::PartLocation;
use std::path::Path;

/// The smallest table for which `--shared` is suggested. Uploading it takes a second or more.
const ADVISED_BYTES_MIN: u64 = 50_000_000;

impl Planner {
    /// Tells the user that `--shared` would avoid uploading a large table, and which configuration `--shared` needs. If
    /// a probe job has already tried to read the table in place (`was_probed`), the note is given only if configuration
    /// is missing.
    pub(crate) async fn advise_shared(&self, table: &OpenTable, was_probed: bool) {
        if !self.is_remote || table.shared || table.has_copies() {
            return;
        }
        let paths = Vec::from_iter(table.parts().iter().filter_map(|part| match &part.place {
            PartLocation::Shared { path, .. } => Some(Path::new(path)),
            _ => None,
        }));
        let bytes: u64 = paths.iter().filter_map(|path| path.metadata().ok()).map(|file| file.len()).sum();
        let holds_all = |directory: &Path| paths.iter().all(|path| path.starts_with(directory));
        let directory = paths.first().and_then(|first| first.ancestors().skip(1).find(|own| holds_all(own)));
        if bytes < ADVISED_BYTES_MIN {
            return;
        }
        let Some(directory) = directory else { return };
        let Ok(storage) = self.service.storage(self.config.client.namespace.as_ref()).await else { return };
        let missing = if storage.shared_paths.iter().any(|shared| holds_all(shared.as_ref())) {
            if was_probed {
                return;
            }
            String::new()
        } else {
            format!(", once all nodes mount {} and have it in cluster.shared_paths", directory.display())
        };
        self.opener.observer.note(&format!(
            "note: {} has {} MB; with --shared, workers read it in place and nothing is uploaded{missing}",
            table.name,
            bytes / 1_000_000
        ));
    }

    /// Tells the user that with `--direct`, the `bytes` bytes of results would not pass through the master, and which
    /// configuration `--direct` needs.
    pub async fn advise_direct(&self, bytes: u64) {
        let storage = self.service.storage(self.config.client.namespace.as_ref()).await.unwrap_or_default();
        let advice = match storage.output_paths.iter().chain(&storage.output_urls).next() {
            Some(first) => format!("DIR/ can be below {first}"),
            None => "that needs a directory in cluster.output_paths or a prefix in cluster.output_urls".into(),
        };
        self.opener.observer.note(&format!(
            "{} MB of results passed through the master; with -o DIR/ --direct, the workers write them in parallel; {advice}",
            bytes / 1_000_000
        ));
    }
}
