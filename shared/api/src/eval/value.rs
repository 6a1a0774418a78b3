//! Values and variables in requests: plain JSON, or tagged where JSON can't express them.

use super::{VARIABLES_MAX, Variables};
use quipu_calc::table::VARIABLE_BYTES_MAX;
use quipu_spec::job::Scalar;
use serde::de::{DeserializeSeed, Error, MapAccess, SeqAccess, Visitor};
use serde::ser::{SerializeMap, SerializeSeq};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;
use std::marker::PhantomData;

/// Visits an object of at most [`VARIABLES_MAX`] distinct names with their values.
struct Named<T>(PhantomData<T>);

impl<'de, T: FromPlain> Visitor<'de> for Named<T> {
    type Value = Vec<(String, T)>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object of names and values")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut named = Vec::new();
        while let Some(name) = map.next_key::<String>()? {
            if named.len() == VARIABLES_MAX {
                return Err(A::Error::custom(format_args!("more than {VARIABLES_MAX} names")));
            }
            named.push((name, map.next_value_seed(Plain(PhantomData))?));
        }
        check_names(&named).map(|()| named)
    }
}

fn check_names<T, E: Error>(named: &[(String, T)]) -> Result<(), E> {
    if named.len() < 2 {
        return Ok(());
    }
    let mut names: Vec<&str> = named.iter().map(|(name, _)| name.as_str()).collect();
    names.sort_unstable();
    match names.windows(2).find(|pair| pair[0] == pair[1]) {
        Some(twice) => Err(E::custom(format_args!("{:?} is given twice", twice[0]))),
        None => Ok(()),
    }
}

/// The value of a variable, or an object: a tagged value, or several variables.
enum Variable {
    Value(Scalar),
    Object(serde_json::Map<String, serde_json::Value>),
}

/// Adds the variables in `value`. The members of an object are `name.member`, unless its only member is a type's tag.
fn flatten(name: String, value: serde_json::Value, flat: &mut Vec<(String, Scalar)>) -> Result<(), serde_json::Error> {
    const TAGS: [&str; 8] = ["int", "float", "boolean", "string", "tuple", "date", "timestamp", "decimal"];
    if flat.len() == VARIABLES_MAX || name.len() > VARIABLE_BYTES_MAX {
        return Err(Error::custom(format_args!(
            "more than {VARIABLES_MAX} names, or one of over {VARIABLE_BYTES_MAX} bytes"
        )));
    }
    match value {
        serde_json::Value::Object(members)
            if members.len() != 1 || !TAGS.iter().any(|tag| members.contains_key(*tag)) =>
        {
            members.into_iter().try_for_each(|(member, value)| flatten(format!("{name}.{member}"), value, flat))
        }
        value => Scalar::from_plain(value).map(|value| flat.push((name, value))),
    }
}

impl FromPlain for Variable {
    fn from_plain<'de, D: Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
        d.deserialize_any(VariableVisitor)
    }
}

struct VariableVisitor;

/// Defines methods of [`VariableVisitor`] that delegate to [`ScalarVisitor`].
macro_rules! as_scalar {
    ($($method:ident($($value:ident: $type:ty)?)),+) => {
        $(fn $method<E: Error>(self $(, $value: $type)?) -> Result<Variable, E> {
            ScalarVisitor.$method($($value)?).map(Variable::Value)
        })+
    };
}

impl<'de> Visitor<'de> for VariableVisitor {
    type Value = Variable;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a number, boolean, string, array, null or object")
    }

    as_scalar!(visit_bool(x: bool), visit_i64(x: i64), visit_u64(x: u64), visit_f64(x: f64), visit_str(x: &str), visit_unit());

    fn visit_seq<A: SeqAccess<'de>>(self, seq: A) -> Result<Variable, A::Error> {
        ScalarVisitor.visit_seq(seq).map(Variable::Value)
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Variable, A::Error> {
        Deserialize::deserialize(serde::de::value::MapAccessDeserializer::new(map)).map(Variable::Object)
    }
}

/// Types that can be read from plain JSON.
trait FromPlain: Sized {
    fn from_plain<'de, D: Deserializer<'de>>(d: D) -> Result<Self, D::Error>;
}

struct Plain<T>(PhantomData<T>);

impl<'de, T: FromPlain> DeserializeSeed<'de> for Plain<T> {
    type Value = T;

    fn deserialize<D: Deserializer<'de>>(self, d: D) -> Result<T, D::Error> {
        T::from_plain(d)
    }
}

impl FromPlain for Scalar {
    fn from_plain<'de, D: Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
        d.deserialize_any(ScalarVisitor)
    }
}

impl FromPlain for Vec<Scalar> {
    fn from_plain<'de, D: Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
        d.deserialize_seq(ListVisitor)
    }
}

struct ScalarVisitor;

impl<'de> Visitor<'de> for ScalarVisitor {
    type Value = Scalar;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a number, boolean, string, array, null, or a tagged value such as {\"float\": 2}")
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<Scalar, E> {
        Ok(Scalar::Boolean(value))
    }

    fn visit_i64<E: Error>(self, value: i64) -> Result<Scalar, E> {
        Ok(Scalar::Int(value))
    }

    // As with a literal in a formula, a number that is too large for an int is a float.
    fn visit_u64<E: Error>(self, value: u64) -> Result<Scalar, E> {
        Ok(i64::try_from(value).map_or(Scalar::Float(value as f64), Scalar::Int))
    }

    fn visit_f64<E: Error>(self, value: f64) -> Result<Scalar, E> {
        Ok(Scalar::Float(value))
    }

    fn visit_str<E: Error>(self, value: &str) -> Result<Scalar, E> {
        Ok(Scalar::String(value.into()))
    }

    fn visit_string<E: Error>(self, value: String) -> Result<Scalar, E> {
        Ok(Scalar::String(value))
    }

    fn visit_unit<E: Error>(self) -> Result<Scalar, E> {
        Ok(Scalar::Empty)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, seq: A) -> Result<Scalar, A::Error> {
        ListVisitor.visit_seq(seq).map(Scalar::Tuple)
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Scalar, A::Error> {
        Scalar::deserialize(serde::de::value::MapAccessDeserializer::new(map))
    }
}

struct ListVisitor;

impl<'de> Visitor<'de> for ListVisitor {
    type Value = Vec<Scalar>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an array of values")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Vec<Scalar>, A::Error> {
        let mut values = Vec::new();
        while let Some(value) = seq.next_element_seed(Plain(PhantomData))? {
            values.push(value);
        }
        Ok(values)
    }
}

/// Serialises a value so that it round-trips: as plain JSON if possible, and tagged otherwise.
struct Written<'a>(&'a Scalar);

impl Serialize for Written<'_> {
    fn serialize<S: Serializer>(&self, s: S) -> Result<S::Ok, S::Error> {
        match self.0 {
            Scalar::Int(value) => s.serialize_i64(*value),
            Scalar::Float(value) if value.is_finite() => s.serialize_f64(*value),
            Scalar::Float(_) | Scalar::Date(_) | Scalar::Timestamp(_) | Scalar::Decimal(_) => self.0.serialize(s),
            Scalar::Boolean(value) => s.serialize_bool(*value),
            Scalar::String(text) => s.serialize_str(text),
            Scalar::Tuple(values) => WrittenList(values).serialize(s),
            Scalar::Empty => s.serialize_unit(),
        }
    }
}

struct WrittenList<'a>(&'a [Scalar]);

impl Serialize for WrittenList<'_> {
    fn serialize<S: Serializer>(&self, s: S) -> Result<S::Ok, S::Error> {
        let mut seq = s.serialize_seq(Some(self.0.len()))?;
        for value in self.0 {
            seq.serialize_element(&Written(value))?;
        }
        seq.end()
    }
}

impl<'de> Deserialize<'de> for Variables {
    fn deserialize<D: Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
        let mut flat = Vec::new();
        for (name, variable) in d.deserialize_map(Named::<Variable>(PhantomData))? {
            match variable {
                Variable::Value(value) => flat.push((name, value)),
                Variable::Object(object) => flatten(name, object.into(), &mut flat).map_err(D::Error::custom)?,
            }
        }
        if flat.iter().any(|(name, _)| name.contains('.')) {
            check_names(&flat)?;
        }
        Ok(Self(flat))
    }
}

impl Serialize for Variables {
    fn serialize<S: Serializer>(&self, s: S) -> Result<S::Ok, S::Error> {
        let mut map = s.serialize_map(Some(self.0.len()))?;
        for (name, value) in &self.0 {
            map.serialize_entry(name, &Written(value))?;
        }
        map.end()
    }
}

/// Columns by name.
pub(super) struct Columns(pub(super) Vec<(String, Vec<Scalar>)>);

impl<'de> Deserialize<'de> for Columns {
    fn deserialize<D: Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
        d.deserialize_map(Named(PhantomData)).map(Self)
    }
}

impl Serialize for Columns {
    fn serialize<S: Serializer>(&self, s: S) -> Result<S::Ok, S::Error> {
        let mut map = s.serialize_map(Some(self.0.len()))?;
        for (name, values) in &self.0 {
            map.serialize_entry(name, &WrittenList(values))?;
        }
        map.end()
    }
}
