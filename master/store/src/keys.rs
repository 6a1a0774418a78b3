//! The stored format of idempotency keys.

use bytes::Bytes;
use quipu_net::spec_json::SpecJson;
use quipu_spec::job::{JobKind, JobSpec, WARNING_BYTES_MAX, WARNINGS_MAX};
use std::fmt;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyOwner {
    Job,
    Schedule,
}

quipu_spec::named!(KeyOwner { Job = "job", Schedule = "schedule" });

/// A client's idempotency key, qualified by its namespace and by its owner's kind (job or schedule), so that equal keys
/// in different scopes do not collide. In [`super::record::Table::Keys`] it is stored as owner, namespace and key,
/// separated by spaces. Neither an owner nor a namespace contains a space, so the stored text is unambiguous.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ScopedKey<'a> {
    pub owner: KeyOwner,
    pub namespace: &'a str,
    pub key: &'a str,
}

impl fmt::Display for ScopedKey<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {}", self.owner.name(), self.namespace, self.key)
    }
}

/// Returns the text under which a client's key is stored.
pub fn scoped_key(owner: KeyOwner, namespace: &str, key: &str) -> String {
    ScopedKey { owner, namespace, key }.to_string()
}

impl<'a> ScopedKey<'a> {
    /// Parses a stored idempotency key. Returns `None` for a key in the legacy format, which has no space.
    pub(crate) fn parse(text: &'a str) -> Option<Self> {
        let (owner, rest) = text.split_once(' ')?;
        let (namespace, key) = rest.split_once(' ')?;
        let owner = KeyOwner::ALL.into_iter().find(|known| known.name() == owner)?;
        Some(Self { owner, namespace, key })
    }

    /// Returns the text under which earlier versions stored this idempotency key. That text is ambiguous, because a key
    /// may contain a slash, so a match must be confirmed against the record of the owning job or schedule.
    pub(crate) fn earlier_text(&self) -> String {
        match self.owner {
            KeyOwner::Job if self.namespace != quipu_spec::access::DEFAULT_NAMESPACE => {
                format!("{}/{}", self.namespace, self.key)
            }
            KeyOwner::Job | KeyOwner::Schedule => self.key.to_owned(),
        }
    }
}

/// Returns whether the stored JSON is the same request as `request`, serialised by another version. A repeated request
/// is normally recognised by the digest of its JSON, but that digest changes when a version adds a field with a
/// default. `read` returns the stored JSON, whose size is `stored_bytes`. `read` is not called if the request is far
/// smaller than that.
pub fn is_from_another_version<T: SpecJson>(
    request: &T,
    stored_bytes: u64,
    read: impl FnOnce() -> Option<Bytes>,
) -> bool {
    let Ok(json) = request.to_json() else { return false };
    let as_now = |stored: Bytes| T::from_json(&stored).ok()?.to_json().ok();
    stored_bytes <= 2 * json.len() as u64 && read().filter(|stored| *stored != json).and_then(as_now) == Some(json)
}

/// Clears the fields that a master assigns at each submission: the versions of shared files, and the id of a run that
/// workers commit.
pub fn clear_assigned(spec: &mut JobSpec) {
    if let JobKind::Map { input, .. } = &mut spec.kind {
        input.shared_files_mut().into_iter().for_each(|(_, version)| *version = None);
    }
    if spec.worker_commits()
        && let Some(sink) = &mut spec.sink
    {
        sink.run.clear();
    }
}

/// Returns whether the stored job is what a client of an earlier release would submit for the same command as
/// `request`. The spec from such a client has no sort order, row limit, declared column types, file sources,
/// `output_read`, `copy_zstd` or `copy_parts`; a stored job with any of them does not match. Such a client also binds
/// totals itself and has different warnings, so both are ignored, as are the fields that the master fills. The other arguments are
/// those of [`is_from_another_version`].
pub fn is_from_older_client(request: &JobSpec, stored_bytes: u64, read: impl FnOnce() -> Option<Bytes>) -> bool {
    let mut older = request.clone();
    (older.client_limit, older.keyed_text, older.output_read) = (None, None, None);
    clear_assigned(&mut older);
    (older.copy_zstd, older.copy_parts) = (false, false);
    older.sort_columns.clear();
    older.warnings.clear();
    older.sources.take_if(|sources| sources.is_resolved);
    let table = if let JobKind::Map { schema, .. } = &mut older.kind { Some(schema) } else { None };
    let schemas = table.into_iter().chain(older.lookups.values_mut().map(|lookup| &mut lookup.table.schema));
    for column in schemas.flat_map(|schema| &mut schema.columns) {
        column.is_declared = false;
    }
    let Ok(json) = older.to_json() else { return false };
    if stored_bytes > (2 * json.len() + WARNINGS_MAX * WARNING_BYTES_MAX) as u64 {
        return false;
    }
    let Some(mut stored) = read().and_then(|stored| JobSpec::from_json(&stored).ok()) else { return false };
    // A client of an earlier release computed totals and added them to the spec as bindings; ignore those. Each is
    // named after its call, such as `sum(x)`, so its name ends with a parenthesis.
    let is_requested = |name: &str| !name.ends_with(')') || request.bindings.iter().any(|(own, _)| own == name);
    stored.bindings.retain(|(name, _)| is_requested(name));
    if let Some(allowed) = &mut stored.symbols.vars_only {
        allowed.retain(|(name, _)| is_requested(name));
    }
    stored.warnings.clear();
    clear_assigned(&mut stored);
    stored.to_json().is_ok_and(|stored| stored == json)
}

#[cfg(test)]
mod tests {
    use super::*;
    use quipu_spec::job::{RowFormat, Scalar, SortKey};

    fn job(formula: &str) -> JobSpec {
        JobSpec::new(JobKind::Sweep { formula: formula.into(), name: "y".into(), axes: Vec::new() })
    }

    fn repeats(request: &JobSpec, stored: &JobSpec) -> bool {
        let json = stored.to_json().unwrap();
        is_from_older_client(request, json.len() as u64, || Some(Bytes::from(json)))
    }

    #[test]
    fn request_with_a_client_limit_matches_the_same_job_stored_without_one() {
        let limited = |rows| JobSpec { client_limit: Some(rows), ..job("x") };
        assert!(repeats(&limited(2), &job("x")));
        assert!(!repeats(&limited(2), &job("x + 1")));
        assert!(!repeats(&limited(2), &limited(3)));
        assert!(!repeats(&job("x"), &limited(3)));
    }

    #[test]
    fn job_of_an_older_client_is_recognized_only_if_it_has_no_sort_keys() {
        let sorted = |key| job("x").sortable_by(&[SortKey::parse(key)]);
        assert!(repeats(&sorted("x"), &JobSpec { format: RowFormat::Arrow, ..job("x") }));
        assert!(!repeats(&sorted("x"), &sorted("x:desc")));
    }

    #[test]
    fn job_of_an_older_client_is_recognized_without_new_kinds_of_copies() {
        assert!(repeats(&JobSpec { copy_zstd: true, copy_parts: true, ..job("x") }, &job("x")));
    }

    #[test]
    fn direct_write_of_an_older_client_is_recognized_despite_its_run_id() {
        let writing = |directory: &str, run: &str| {
            let sink = serde_json::json!({ "folder": directory, "run": run });
            let commit = serde_json::from_str(r#"{"mode": "append"}"#).unwrap();
            JobSpec { sink: serde_json::from_value(sink).unwrap(), commit, ..job("x") }
        };
        assert!(repeats(&writing("/a/", "2"), &writing("/a/", "1")));
        assert!(!repeats(&writing("/b/", "2"), &writing("/a/", "1")));
    }

    #[test]
    fn job_of_an_older_client_is_recognized_despite_precomputed_totals() {
        let bound = |name: &str, value| JobSpec { bindings: vec![(name.into(), Scalar::Int(value))], ..job("sum(x)") };
        assert!(repeats(&job("sum(x)"), &bound("sum(x)", 1)));
        assert!(!repeats(&bound("sum(x)", 2), &bound("sum(x)", 1)));
        assert!(!repeats(&job("sum(x)"), &bound("a", 1)));
    }

    #[test]
    fn scoped_idempotency_keys_round_trip_without_collisions() {
        let mut seen = std::collections::BTreeSet::new();
        for owner in KeyOwner::ALL {
            for (namespace, key) in [("default", "k"), ("default", "n/k"), ("n", "k"), ("n", "default k")] {
                let text = scoped_key(owner, namespace, key);
                assert_eq!(ScopedKey::parse(&text), Some(ScopedKey { owner, namespace, key }));
                assert!(seen.insert(text));
            }
        }
        assert_eq!(seen.len(), 8);
    }

    #[test]
    fn legacy_idempotency_keys_do_not_parse_as_scoped_keys() {
        for text in ["k", "n/k", "job", "other n k", ""] {
            assert_eq!(ScopedKey::parse(text), None, "{text}");
        }
        let earlier = |owner, namespace| ScopedKey { owner, namespace, key: "k" }.earlier_text();
        assert_eq!(earlier(KeyOwner::Job, "default"), "k");
        assert_eq!(earlier(KeyOwner::Job, "n"), "n/k");
        assert_eq!(earlier(KeyOwner::Schedule, "n"), "k");
    }
}
