//! User-defined functions that are available to every formula of a namespace.

use quipu_spec::access::Namespace;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Functions to be added to the library of a namespace. One that is there already gets a new version.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewFunctions {
    /// Their definitions, as `bmi(kg, m) = kg / (m * m)`. They may call each other and those that are there.
    pub definitions: Vec<String>,
    /// For people: where they come from, or who has reviewed them.
    #[serde(default)]
    pub note: String,
    /// Whose formulas may call them. A token that is kept to a namespace means its own.
    #[serde(default)]
    pub namespace: Namespace,
}

/// A function of a namespace's library.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FunctionView {
    /// Its name in formulas.
    pub name: String,
    /// Whose formulas may call it.
    pub namespace: Namespace,
    /// 1 when it is new, and one more with each other definition. Jobs keep the version that they began with.
    pub version: u64,
    /// Its definition.
    pub definition: String,
    /// For people.
    pub note: String,
    /// The name of the token that this version came with.
    pub added_by: String,
    /// Unix time at which it came.
    pub added_at_ms: u64,
}

/// Functions of namespaces.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LibraryList {
    /// By namespace and name.
    pub functions: Vec<FunctionView>,
}
