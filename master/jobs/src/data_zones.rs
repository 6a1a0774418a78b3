//! Finds the zone of a job's input, so that nearby workers can be preferred.

use quipu_spec::dataset::PartLocation;
use quipu_spec::job::{JobKind, JobSpec, TableInput};
use std::sync::Arc;

#[derive(Clone, Debug, Default)]
pub struct DataZones {
    /// Entries of `cluster.data_zones`.
    pub prefixes: Vec<String>,
    /// The zone of this master, from which workers pull uploads. Empty if it has none.
    pub uploads: String,
}

impl DataZones {
    /// Returns the zone of the job's first file.
    pub fn for_job(&self, spec: &JobSpec) -> Option<Arc<str>> {
        let JobKind::Map { input, .. } = &spec.kind else { return None };
        let location = match input {
            TableInput::Shared { path, .. } => Some(path),
            TableInput::Uploaded { .. } => None,
            TableInput::Dataset(dataset) => match &dataset.parts.first()?.place {
                PartLocation::Shared { path, .. } => Some(path),
                PartLocation::Object(object) => Some(&object.url),
                PartLocation::Uploaded { .. } => None,
            },
        };
        let zone = location.map_or(Some(self.uploads.as_str()), |location| self.for_location(location));
        zone.filter(|zone| !zone.is_empty()).map(Arc::from)
    }

    /// Returns the zone of the longest prefix that matches whole path components.
    fn for_location(&self, location: &str) -> Option<&str> {
        let entries = self.prefixes.iter().filter_map(|entry| entry.rsplit_once('='));
        let covers =
            |prefix: &str| location.strip_prefix(prefix).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'));
        let matching = entries.filter(|(prefix, _)| covers(prefix.trim_end_matches('/')));
        matching.max_by_key(|(prefix, _)| prefix.len()).map(|(_, zone)| zone)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn longest_matching_path_prefix_determines_the_data_zone() {
        let prefixes = ["s3://lake=eu", "s3://lake/site=us/=us/a", "/mnt/=ap"].map(String::from).into();
        let zones = DataZones { prefixes, uploads: String::new() };
        let found = ["s3://lake/t.csv", "s3://lake/site=us/t.csv", "s3://lake2/t.csv", "/mnt/t.csv"];
        assert_eq!(found.map(|location| zones.for_location(location)), [Some("eu"), Some("us/a"), None, Some("ap")]);
    }
}
