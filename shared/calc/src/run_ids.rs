//! The identity part of a run id, which lets a dataset recognise a repeated job and add its rows only once.
//!
//! A run id has 32 hexadecimal digits: 12 for the time, 4 random digits, and 16 for the identity. The identity is
//! derived from an idempotency key, inherited by the retry of a failed job, or random. Runs with the same identity
//! write separate files, and a dataset commits at most one of those runs. Every release of Quipu preserves the run ids
//! in a manifest, so an idempotency key is not lost when another release rewrites the manifest.

use quipu_spec::access::Namespace;

/// The number of hexadecimal digits in a run id before its identity part.
const UNIQUE_DIGITS: usize = 16;
const IDENTITY_DIGITS: usize = 16;

/// Returns the identity part of the run id `run`.
pub fn identity_of(run: &str) -> &str {
    run.get(UNIQUE_DIGITS..).unwrap_or(run)
}

/// Returns the identity of the runs that have this idempotency key.
pub fn identity_of_key(namespace: &Namespace, key: &str) -> String {
    // The separator is unambiguous, because a namespace cannot contain a space.
    blake3::hash(format!("{namespace} {key}").as_bytes()).to_hex()[..IDENTITY_DIGITS].to_owned()
}

/// Returns the run id `run` with its identity part replaced by `identity`.
pub fn with_identity(run: &str, identity: &str) -> String {
    format!("{run:.UNIQUE_DIGITS$}{identity}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use quipu_spec::dataset::run_id;

    #[test]
    fn run_ids_with_the_same_key_differ_but_share_an_identity() {
        let identity = identity_of_key(&Namespace::default(), "k");
        let [one, other] = [1, 2].map(|random| with_identity(&run_id(7, random << 112), &identity));
        assert_ne!(one, other);
        assert_eq!([identity_of(&one), identity_of(&other)], [identity.as_str(); 2]);
        assert_eq!(one.len(), run_id(7, 0).len());
    }

    #[test]
    fn namespaces_do_not_share_idempotency_keys() {
        assert_ne!(identity_of_key(&Namespace::default(), "k"), identity_of_key(&"b".parse().unwrap(), "k"));
    }
}
