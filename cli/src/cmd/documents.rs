//! The files of `docs/`, which a master serves as its manual. They are embedded in this crate rather than the master's,
//! so that editing a document does not recompile the master.

use std::borrow::Cow;

/// The embedded documents by name. Empty in a development build.
static EMBEDDED: &[(&str, &[u8])] = include!(concat!(env!("OUT_DIR"), "/documents.rs"));

pub(super) fn file(name: &str) -> Option<Cow<'static, [u8]>> {
    if EMBEDDED.is_empty() {
        return std::fs::read(format!("{}/../docs/{name}", env!("CARGO_MANIFEST_DIR"))).ok().map(Cow::Owned);
    }
    EMBEDDED.iter().find(|(known, _)| *known == name).map(|(_, bytes)| Cow::Borrowed(*bytes))
}
