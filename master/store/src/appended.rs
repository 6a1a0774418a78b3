//! Decodes fields that were appended to a stored record after a release had written it without them.
//!
//! Postcard stores a struct as its fields in order, without names or lengths, so an older record simply ends early.

use serde::de::{Deserialize, Deserializer, Error, SeqAccess, Visitor};
use std::fmt;
use std::marker::PhantomData;

/// Decodes an appended field. Returns its default if the input ends exactly before it; a truncated or damaged field is
/// an error.
pub fn default_at_end<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(from: D) -> Result<T, D::Error> {
    Ok(Appended::deserialize(from)?.0.unwrap_or_default())
}

/// A value, or `None` if no input is left.
pub(crate) struct Appended<T>(pub Option<T>);

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Appended<T> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        // Decode the field as a tuple of one element, which Postcard encodes exactly like the element itself.
        from.deserialize_tuple(1, AppendedVisitor(PhantomData))
    }
}

struct AppendedVisitor<T>(PhantomData<T>);

impl<'de, T: Deserialize<'de>> Visitor<'de> for AppendedVisitor<T> {
    type Value = Appended<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a field or the end of the record")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut tuple: A) -> Result<Self::Value, A::Error> {
        // Detect the end of the record through the size hint, which Postcard omits if fewer bytes than elements are
        // left. Postcard's end-of-input error would not distinguish an absent field from a truncated one.
        if tuple.size_hint().is_none() {
            return Ok(Appended(None));
        }
        let value = tuple.next_element()?.ok_or_else(|| A::Error::invalid_length(0, &self))?;
        Ok(Appended(Some(value)))
    }
}
