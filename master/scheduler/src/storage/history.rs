//! The mounts on which workers have written datasets. The job log keeps them, so a worker that has lost its mount is
//! recognized even if it is the only one connected.

use quipu_spec::storage::{Mount, UsedMount};

/// Maximum number of recorded mounts. The whole list is one record of the job log.
const USED_MAX: usize = 64;
/// Maximum number of mounts recorded for one dataset. Nodes may mount the same storage in different ways.
const MOUNTS_PER_DATASET_MAX: usize = 4;

/// How a mount compares with the mounts that earlier jobs wrote to. Variants are ordered from least to most trusted.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Standing {
    /// Earlier jobs wrote to a file system at this mount point, which is now a plain directory of the parent file
    /// system.
    Unmounted(String),
    /// A different file system has replaced the recorded mounts.
    Replaced,
    /// No job has written to this path.
    Unknown,
    Known,
}

/// The recorded mounts, oldest first.
#[derive(Clone, Debug)]
pub(super) struct MountHistory(Vec<UsedMount>);

/// Returns whether a recorded mount and `mount` cover the same path: each mount point contains both the recorded
/// dataset and `dir`.
fn overlaps(used: &UsedMount, dir: &str, mount: &Mount) -> bool {
    dir.starts_with(&used.mount.point) && used.dir.starts_with(&mount.point)
}

impl MountHistory {
    pub(super) fn new(used: Vec<UsedMount>) -> Self {
        Self(used)
    }

    pub(super) fn standing(&self, dir: &str, mount: &Mount) -> Standing {
        let overlapping = || self.0.iter().filter(|used| overlaps(used, dir, mount));
        let Some(deepest) = overlapping().map(|used| &used.mount.point).max_by_key(|point| point.len()) else {
            return Standing::Unknown;
        };
        // Compare only the records of datasets below the deepest mount point. Other records say nothing about that
        // mount.
        let mounts = || overlapping().filter(|used| used.dir.starts_with(deepest)).map(|used| &used.mount);
        if mounts().any(|used| used == mount) {
            Standing::Known
        } else if mounts().all(|used| used.point.len() > mount.point.len()) {
            Standing::Unmounted(deepest.clone())
        } else {
            Standing::Replaced
        }
    }

    /// Records that a dataset is written through these mounts of the same storage. Returns all records if they have
    /// changed.
    pub(super) fn record(&mut self, dir: &str, mounts: Vec<&Mount>) -> Option<Vec<UsedMount>> {
        let before = self.0.clone();
        if !mounts.iter().any(|mount| self.standing(dir, mount) == Standing::Known) {
            // The storage is new, so drop the records of the mount that it replaces. Keep the records of datasets
            // outside that mount.
            let overlapping = |used: &UsedMount| mounts.iter().any(|mount| overlaps(used, dir, mount));
            let points = before.iter().filter(|used| overlapping(used)).map(|used| &used.mount.point);
            if let Some(deepest) = points.max_by_key(|point| point.len()) {
                self.0.retain(|used| !(overlapping(used) && used.dir.starts_with(deepest)));
            }
        }
        for mount in mounts {
            let used = UsedMount { dir: dir.to_owned(), mount: mount.clone() };
            let mount_count = self.0.iter().filter(|known| known.dir == dir).count();
            if mount_count < MOUNTS_PER_DATASET_MAX && !self.0.contains(&used) {
                self.0.push(used);
            }
        }
        while self.0.len() > USED_MAX {
            let is_repeated = |at: &usize| self.0[at + 1..].iter().any(|later| later.mount == self.0[*at].mount);
            let oldest = (0..self.0.len()).find(is_repeated).unwrap_or(0);
            self.0.remove(oldest);
        }
        (self.0 != before).then(|| self.0.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mount(point: &str, source: &str) -> Mount {
        Mount { point: point.into(), source: source.into(), is_network: false }
    }

    fn history(used: &[(&str, &str, &str)]) -> MountHistory {
        let mut history = MountHistory::new(Vec::new());
        for (dir, point, source) in used {
            history.record(dir, vec![&mount(point, source)]);
        }
        history
    }

    #[test]
    fn recorded_mount_is_recognized_for_other_datasets_on_it() {
        let history = history(&[("/out/a/", "/out/", "nfs")]);
        assert_eq!(history.standing("/out/b/", &mount("/out/", "nfs")), Standing::Known);
        assert_eq!(history.standing("/out/b/", &mount("/out/", "copy")), Standing::Replaced);
        assert_eq!(history.standing("/other/b/", &mount("/", "disk")), Standing::Unknown);
    }

    #[test]
    fn missing_mount_is_detected_despite_a_dataset_on_its_parent() {
        let history = history(&[("/srv/local/", "/", "disk"), ("/srv/out/a/", "/srv/out/", "nfs")]);
        assert_eq!(history.standing("/srv/out/b/", &mount("/", "disk")), Standing::Unmounted("/srv/out/".into()));
        assert_eq!(history.standing("/srv/b/", &mount("/", "disk")), Standing::Known);
    }

    #[test]
    fn new_mount_is_a_replacement_only_if_it_covers_a_known_dataset() {
        let history = history(&[("/srv/a/x/", "/", "disk")]);
        assert_eq!(history.standing("/srv/a/y/", &mount("/srv/a/", "tmpfs")), Standing::Replaced);
        assert_eq!(history.standing("/srv/b/y/", &mount("/srv/b/", "tmpfs")), Standing::Unknown);
    }

    #[test]
    fn new_mount_replaces_the_record_of_the_old_mount() {
        let history = history(&[("/out/a/", "/out/", "old"), ("/out/b/", "/out/", "new")]);
        assert_eq!(history.standing("/out/a/", &mount("/out/", "old")), Standing::Replaced);
    }

    #[test]
    fn several_mounts_can_be_recorded_for_one_dataset() {
        let (mut history, mounts) = (history(&[]), [mount("/", "disk"), mount("/out/", "nfs")]);
        history.record("/out/a/", mounts.iter().collect());
        assert_eq!(mounts.map(|mount| history.standing("/out/b/", &mount)), [Standing::Known, Standing::Known]);
    }

    #[test]
    fn recording_the_same_mount_again_changes_nothing() {
        assert_eq!(history(&[("/out/a/", "/out/", "nfs")]).record("/out/a/", vec![&mount("/out/", "nfs")]), None);
    }

    #[test]
    fn many_datasets_on_one_mount_do_not_evict_another_mount() {
        let mut history = history(&[("/rare/a/", "/rare/", "one")]);
        for number in 0..2 * USED_MAX {
            history.record(&format!("/out/{number}/"), vec![&mount("/out/", "other")]);
        }
        assert_eq!(history.0.len(), USED_MAX);
        assert_eq!(history.standing("/rare/a/", &mount("/rare/", "one")), Standing::Known);
    }
}
