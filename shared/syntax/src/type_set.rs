//! What is known about the type of a value before it is computed.

use quipu_spec::job::ColumnType;
use std::ops::{BitAnd, BitOr};
use std::rc::Rc;

/// The name of each bit of a [`TypeSet`] in messages.
const NAMES: [&str; 9] =
    ["an int", "a float", "a boolean", "a string", "a tuple", "nothing", "a date", "a timestamp", "a decimal"];

/// A bit set of the types that a value may have. It is empty for a value that is always null.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct TypeSet(u16);

#[allow(missing_docs, reason = "the sets are named after their types")]
impl TypeSet {
    pub const NONE: Self = Self(0);
    pub const INT: Self = Self(1);
    pub const FLOAT: Self = Self(2);
    pub const DECIMAL: Self = Self(256);
    pub const NUMBER: Self = Self(1 | 2 | 256);
    pub const BOOLEAN: Self = Self(4);
    pub const STRING: Self = Self(8);
    pub const TUPLE: Self = Self(16);
    pub const EMPTY: Self = Self(32);
    pub const DATE: Self = Self(64);
    pub const TIMESTAMP: Self = Self(128);
    pub const MOMENT: Self = Self(64 | 128);
    pub const SCALAR: Self = Self(511 - 16 - 32);
    pub const ANY: Self = Self(511);

    /// Returns the set of a column's type, or all types if it is unknown.
    pub fn from_column(ty: Option<ColumnType>) -> Self {
        match ty {
            Some(ColumnType::Int) => Self::INT,
            Some(ColumnType::Float) => Self::FLOAT,
            Some(ColumnType::Boolean) => Self::BOOLEAN,
            Some(ColumnType::String) => Self::STRING,
            Some(ColumnType::Date) => Self::DATE,
            Some(ColumnType::Timestamp) => Self::TIMESTAMP,
            Some(ColumnType::Decimal(_)) => Self::DECIMAL,
            None => Self::ANY,
        }
    }

    /// Returns the types that are in any of `sets`.
    pub fn union(sets: impl IntoIterator<Item = Self>) -> Self {
        sets.into_iter().fold(Self::NONE, BitOr::bitor)
    }

    /// Returns each type as a set of its own.
    pub fn members(self) -> impl Iterator<Item = Self> {
        (0..NAMES.len()).map(|bit| Self(1 << bit)).filter(move |member| self.may_be(*member))
    }

    /// Returns whether the sets have a type in common.
    pub fn may_be(self, others: Self) -> bool {
        self & others != Self::NONE
    }

    /// Returns whether this set is a subset of `others`.
    pub fn is_always(self, others: Self) -> bool {
        self | others == others
    }

    /// Returns whether both sets of types are non-empty and have no type in common.
    pub fn is_never(self, others: Self) -> bool {
        self != Self::NONE && others != Self::NONE && !self.may_be(others)
    }

    /// Returns whether a value with a type in `self` can never equal a value with a type in `others`.
    pub fn is_never_equal(self, others: Self) -> bool {
        // Numbers are equal by value, whatever their types.
        let comparable = if self.may_be(Self::NUMBER) { self | Self::NUMBER } else { self };
        others.is_never(comparable) && !self.is_parsed_as_time(others)
    }

    /// Returns whether `<` may accept operands of these types.
    pub fn may_be_ordered(self, others: Self) -> bool {
        let kinds = [Self::NUMBER, Self::STRING, Self::DATE, Self::TIMESTAMP];
        kinds.into_iter().any(|kind| self.may_be(kind) && others.may_be(kind)) || self.is_parsed_as_time(others)
    }

    /// Returns whether one operand may be a string and the other a date or timestamp. A comparison then parses the
    /// string as a date or timestamp.
    fn is_parsed_as_time(self, others: Self) -> bool {
        let is_text = |a: Self, b: Self| a.may_be(Self::STRING) && b.may_be(Self::MOMENT);
        is_text(self, others) || is_text(others, self)
    }

    /// Returns the result types of arithmetic: a decimal if either operand is one, an int for two ints, else a float.
    #[must_use]
    pub fn promoted(self, others: Self) -> Self {
        if self == Self::DECIMAL || others == Self::DECIMAL {
            return Self::DECIMAL;
        }
        (self & others & Self::INT) | ((self | others) & (Self::FLOAT | Self::DECIMAL))
    }

    /// Formats the types for a message.
    pub fn describe(self) -> String {
        if self == Self::SCALAR {
            return "a single value".into();
        }
        let numbers = if Self::NUMBER.is_always(self) { Self::NUMBER } else { Self::NONE };
        let others = Self(self.0 ^ numbers.0).members().map(|member| NAMES[member.0.trailing_zeros() as usize]);
        Vec::from_iter((numbers != Self::NONE).then_some("a number").into_iter().chain(others)).join(" or ")
    }
}

impl BitAnd for TypeSet {
    type Output = Self;
    fn bitand(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }
}

impl BitOr for TypeSet {
    type Output = Self;
    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

/// The types of a tuple's elements.
#[derive(Clone, Debug, Default)]
pub enum ElementTypes {
    /// Nothing is known, or the value is not a tuple.
    #[default]
    Unknown,
    /// Any number of elements, each with one of these types.
    All(TypeSet),
    /// The types of each element.
    Each(Rc<[TypeSet]>),
}

impl ElementTypes {
    /// Returns the sets that are known.
    pub fn sets(&self) -> &[TypeSet] {
        match self {
            Self::Unknown => &[],
            Self::All(types) => std::slice::from_ref(types),
            Self::Each(types) => types,
        }
    }

    /// Returns the type of an arbitrary element. If the elements have different types, the result is [`TypeSet::ANY`].
    pub fn one(&self) -> TypeSet {
        let all = TypeSet::union(self.sets().iter().copied());
        if all.members().count() == 1 { all } else { TypeSet::ANY }
    }
}

/// The types of a value and of its elements. The default is a null, which every parameter accepts.
#[derive(Clone, Debug, Default)]
pub struct ValueShape {
    /// The types of the value.
    pub types: TypeSet,
    /// The types of its elements, if it is a tuple.
    pub elements: ElementTypes,
}

impl ValueShape {
    /// Returns the shape of a tuple.
    pub fn tuple(elements: ElementTypes) -> Self {
        Self { types: TypeSet::TUPLE, elements }
    }
}

impl From<TypeSet> for ValueShape {
    fn from(types: TypeSet) -> Self {
        Self { types, elements: ElementTypes::Unknown }
    }
}
