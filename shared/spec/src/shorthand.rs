//! The short forms of a query's JSON: a string in place of an object, and plain values in place of tagged ones.

use crate::job::{Scalar, SortKey};
use crate::lookup::LookupKey;
use crate::query::{QueryFormula, QueryOutput, TableSource};
use serde::de::value::MapAccessDeserializer;
use serde::de::{Error, MapAccess, SeqAccess, Unexpected, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;
use std::marker::PhantomData;

/// An object that may be abbreviated as a string.
pub(super) trait FromShort {
    fn from_short(text: &str) -> Self;
}

impl FromShort for TableSource {
    fn from_short(path: &str) -> Self {
        Self::new(path)
    }
}

impl FromShort for QueryFormula {
    fn from_short(formula: &str) -> Self {
        formula.to_owned().into()
    }
}

impl FromShort for QueryOutput {
    fn from_short(directory: &str) -> Self {
        Self { directory: directory.to_owned(), ..Self::default() }
    }
}

impl FromShort for SortKey {
    fn from_short(text: &str) -> Self {
        Self::parse(text)
    }
}

impl FromShort for LookupKey {
    fn from_short(column: &str) -> Self {
        Self { column: column.to_owned(), on: column.to_owned() }
    }
}

/// A `T` given as a string or as an object. Unlike an untagged enum, it keeps the errors of the object's fields.
struct Short<T>(T);

impl<'de, T: FromShort + Deserialize<'de>> Deserialize<'de> for Short<T> {
    fn deserialize<D: Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
        struct Either<T>(PhantomData<T>);

        impl<'de, T: FromShort + Deserialize<'de>> Visitor<'de> for Either<T> {
            type Value = T;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a string or an object")
            }
            fn visit_str<E: Error>(self, text: &str) -> Result<T, E> {
                Ok(T::from_short(text))
            }
            fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<T, A::Error> {
                T::deserialize(MapAccessDeserializer::new(map))
            }
        }

        d.deserialize_any(Either(PhantomData)).map(Self)
    }
}

pub(super) fn one<'de, T: FromShort + Deserialize<'de>, D: Deserializer<'de>>(d: D) -> Result<T, D::Error> {
    Short::deserialize(d).map(|short| short.0)
}

pub(super) fn optional<'de, T: FromShort + Deserialize<'de>, D: Deserializer<'de>>(
    d: D,
) -> Result<Option<T>, D::Error> {
    Ok(Option::<Short<T>>::deserialize(d)?.map(|short| short.0))
}

pub(super) fn list<'de, T: FromShort + Deserialize<'de>, D: Deserializer<'de>>(d: D) -> Result<Vec<T>, D::Error> {
    Ok(Vec::<Short<T>>::deserialize(d)?.into_iter().map(|short| short.0).collect())
}

/// Serialises named values as an object. The order is kept, and so are repeated names, which the planner reports.
pub(super) mod pairs {
    use super::{Deserialize, Deserializer, MapAccess, PhantomData, Serialize, Serializer, Visitor, fmt};

    pub(crate) fn serialize<T: Serialize, S: Serializer>(pairs: &[(String, T)], s: S) -> Result<S::Ok, S::Error> {
        s.collect_map(pairs.iter().map(|(name, value)| (name, value)))
    }

    pub(crate) fn deserialize<'de, T: Deserialize<'de>, D: Deserializer<'de>>(
        d: D,
    ) -> Result<Vec<(String, T)>, D::Error> {
        struct Entries<T>(PhantomData<T>);

        impl<'de, T: Deserialize<'de>> Visitor<'de> for Entries<T> {
            type Value = Vec<(String, T)>;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object")
            }
            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
                std::iter::from_fn(|| map.next_entry().transpose()).collect()
            }
        }

        d.deserialize_map(Entries(PhantomData))
    }
}

/// Like [`pairs`], for values that may be plain or tagged.
pub(super) mod literals {
    use super::{Deserializer, Literal, Scalar, Serializer};

    pub(crate) fn serialize<S: Serializer>(pairs: &[(String, Scalar)], s: S) -> Result<S::Ok, S::Error> {
        // The tagged form of a null is the string "empty".
        s.collect_map(pairs.iter().map(|(name, value)| (name, Some(value).filter(|value| **value != Scalar::Empty))))
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(d: D) -> Result<Vec<(String, Scalar)>, D::Error> {
        Ok(super::pairs::deserialize(d)?.into_iter().map(|(name, Literal(value))| (name, value)).collect())
    }
}

/// A plain JSON value, or an object with the name of its type.
struct Literal(Scalar);

impl<'de> Deserialize<'de> for Literal {
    fn deserialize<D: Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
        d.deserialize_any(LiteralVisitor).map(Self)
    }
}

struct LiteralVisitor;

impl<'de> Visitor<'de> for LiteralVisitor {
    type Value = Scalar;
    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a 64-bit integer, a float, a boolean, a string, null, an array, or a tagged value")
    }
    fn visit_unit<E: Error>(self) -> Result<Scalar, E> {
        Ok(Scalar::Empty)
    }
    fn visit_bool<E: Error>(self, value: bool) -> Result<Scalar, E> {
        Ok(value.into())
    }
    fn visit_i64<E: Error>(self, value: i64) -> Result<Scalar, E> {
        Ok(value.into())
    }
    fn visit_u64<E: Error>(self, value: u64) -> Result<Scalar, E> {
        i64::try_from(value).map(Scalar::Int).map_err(|_| E::invalid_value(Unexpected::Unsigned(value), &self))
    }
    fn visit_f64<E: Error>(self, value: f64) -> Result<Scalar, E> {
        Ok(value.into())
    }
    fn visit_str<E: Error>(self, value: &str) -> Result<Scalar, E> {
        Ok(value.into())
    }
    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Scalar, A::Error> {
        let items = std::iter::from_fn(|| items.next_element::<Literal>().transpose());
        items.map(|item| item.map(|item| item.0)).collect::<Result<_, _>>().map(Scalar::Tuple)
    }
    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Scalar, A::Error> {
        Scalar::deserialize(MapAccessDeserializer::new(map))
    }
}

/// Declares the schema of an object that may be abbreviated as a string.
macro_rules! short_schema {
    ($($(#[$doc:meta])* $name:ident = $long:ident;)+) => {
        $($(#[$doc])*
        #[cfg(feature = "openapi")]
        #[derive(utoipa::ToSchema)]
        #[serde(untagged)]
        #[allow(dead_code, reason = "only its schema is used")]
        pub(super) enum $name {
            Short(String),
            Long(Box<$long>),
        })+
    };
}

short_schema! {
    /// A table, or its only path.
    TableOrPath = TableSource;
    /// A formula with or without a name.
    NamedOrFormula = QueryFormula;
    /// A dataset, or its directory.
    OutputOrDirectory = QueryOutput;
    /// A sort key, or `COLUMN` or `COLUMN:desc`.
    SortKeyOrColumn = SortKey;
    /// A key of a lookup, or a column that both tables have.
    LookupKeyOrColumn = LookupKey;
}

/// A plain JSON value, or one with its type, such as `{"date": "2024-02-29"}`.
#[cfg(feature = "openapi")]
pub(super) struct PlainOrTagged;

#[cfg(feature = "openapi")]
impl utoipa::PartialSchema for PlainOrTagged {
    fn schema() -> utoipa::openapi::RefOr<utoipa::openapi::Schema> {
        use utoipa::openapi::schema::{ObjectBuilder, SchemaType};
        let text = "A plain JSON value, or one with its type, such as `{\"date\": \"2024-02-29\"}`.";
        ObjectBuilder::new().schema_type(SchemaType::AnyValue).description(Some(text)).into()
    }
}

#[cfg(feature = "openapi")]
impl utoipa::ToSchema for PlainOrTagged {}
