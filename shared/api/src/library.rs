//! User-defined functions that are available to every formula of a namespace.

use quipu_spec::access::Namespace;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Functions to add to a namespace. An existing function gets a new version.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewFunctions {
    /// The definitions, such as `bmi(kg, m) = kg / (m * m)`. They may call each other and existing functions.
    pub definitions: Vec<String>,
    /// A free-text note, such as the functions' origin or reviewer.
    #[serde(default)]
    pub note: String,
    /// The namespace whose formulas may call the functions; by default the one that the token is scoped to.
    #[serde(default)]
    pub namespace: Namespace,
}

/// A user-defined function of a namespace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FunctionView {
    /// The function's name in formulas.
    pub name: String,
    /// The namespace whose formulas may call the function.
    pub namespace: Namespace,
    /// Starts at 1 and increases with each new definition. Jobs keep the version that they started with.
    pub version: u64,
    /// The function's definition.
    pub definition: String,
    /// A free-text note.
    pub note: String,
    /// The name of the token that added this version.
    pub added_by: String,
    /// Unix time at which this version was added.
    pub added_at_ms: u64,
}

/// Functions of namespaces.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LibraryList {
    /// The functions, sorted by namespace and name.
    pub functions: Vec<FunctionView>,
}
