//! Turns the JSON of `variables` or `columns` into named values.
//!
//! The members of an object get dotted names. A list of objects gives a list for each member, with nulls where an
//! object lacks it. A column is such a list, with an element for each row.

use super::cursor::BodyCursor;
use super::document::{self, JsonDocument, JsonNode, Members};
use super::mentions::Mentions;
use super::{EvalRequestError, VARIABLES_MAX, Variables};
use quipu_calc::table::VARIABLE_BYTES_MAX;
use quipu_spec::job::{ColumnType, Scalar, SymbolPolicy};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;
use std::borrow::Cow;
use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};

/// The work units charged per list element. The budget allows one element per byte of JSON, which bounds the memory of
/// the nulls that fill in for missing members.
const ELEMENT_WORK: usize = 8;
/// An additional work budget, which all evaluations of a request share.
const SPARE_WORK: usize = 1 << 20;
/// The maximum number of unread names that are kept as suggestions for a misspelled name.
const SUGGESTED_MAX: usize = VARIABLES_MAX / 4;
/// The maximum size of JSON that is parsed a second time to collect suggestions.
const SUGGESTED_BYTES_MAX: usize = 32 << 10;
/// Up to this many names, comparing all pairs is faster than sorting.
const PAIRED_NAMES_MAX: usize = 12;
/// The placeholder for an object that is a declared variable or a list element. It is not null, and `len` counts it.
const OBJECT: Scalar = Scalar::Boolean(true);

type Named = Vec<(String, Scalar)>;

/// The JSON of `variables` or `columns`.
pub(super) struct WrittenValues<'j> {
    json: Cow<'j, str>,
    /// The values, parsed without regard to declared types.
    parsed: Option<JsonDocument<'j>>,
    /// Whether the formula was known when the values were parsed.
    has_formula: bool,
}

impl<'j> WrittenValues<'j> {
    /// Parses the object at `cursor`. `formula` is given if it is known to be the only formula that reads the object.
    pub(super) fn parse(cursor: &mut BodyCursor<'j>, formula: Option<&str>) -> Option<Self> {
        let start = *cursor;
        let parsed = document::parse(cursor, &Mentions::new(formula.as_slice()), false, &BTreeSet::new()).ok()?;
        Some(Self { json: cursor.since(start).into(), parsed: Some(parsed), has_formula: formula.is_some() })
    }
}

impl<'de> Deserialize<'de> for WrittenValues<'_> {
    fn deserialize<D: Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
        let json = Box::<str>::from(Box::<RawValue>::deserialize(d)?);
        Ok(Self { json: json.into_string().into(), parsed: None, has_formula: false })
    }
}

/// Reads the values of one request.
pub(super) struct ValueReader<'a> {
    types: &'a BTreeMap<String, ColumnType>,
    symbols: &'a SymbolPolicy,
    /// The variables that are declared as decimals, or as lists of them.
    decimals: OnceCell<BTreeSet<&'a str>>,
    declared: OnceCell<BTreeSet<&'a str>>,
    spare_work: usize,
}

impl<'a> ValueReader<'a> {
    pub(super) fn new(types: &'a BTreeMap<String, ColumnType>, symbols: &'a SymbolPolicy, evaluations: usize) -> Self {
        let spare_work = SPARE_WORK / evaluations.max(1);
        Self { types, symbols, decimals: OnceCell::new(), declared: OnceCell::new(), spare_work }
    }

    /// Parses every variable in `json`, for callers that do not know which formulas will read them.
    pub(super) fn all_variables(json: &str) -> Result<Variables, EvalRequestError> {
        ValueReader::new(&BTreeMap::new(), &SymbolPolicy::default(), 1)
            .unpruned(json, &Mentions::new(&[]))
            .map(Variables)
    }

    /// Reads the variables of `formulas`. Members that they do not mention may be missing.
    pub(super) fn variables(
        &self,
        values: Option<WrittenValues<'_>>,
        formulas: &[&str],
    ) -> Result<Variables, EvalRequestError> {
        let Some(mut values) = values else { return Ok(Variables::default()) };
        let (mentions, bytes) = (Mentions::new(formulas), values.json.len());
        let JsonDocument { members, has_skipped, .. } = self.document(&mut values, &mentions)?;
        let may_collide = has_skipped && members.iter().any(|(name, _)| name.contains('.'));
        let named = self.flatten(members, bytes, &mentions)?;
        // To suggest a correction for an unknown variable, the skipped members' names are needed too.
        let is_unknown = |path: &str| named.iter().all(|(name, _)| name != path) && !self.is_declared(path);
        let needs_names = || named.is_empty() || (named.len() < SUGGESTED_MAX && mentions.any_member_path(&is_unknown));
        if has_skipped && bytes <= SUGGESTED_BYTES_MAX && (may_collide || needs_names()) {
            match self.unpruned(&values.json, &mentions) {
                Ok(all) if all.len() <= SUGGESTED_MAX => return Ok(Variables(all)),
                Err(error @ EvalRequestError::Repeated(_)) if may_collide => return Err(error),
                _ => {}
            }
        }
        Ok(Variables(named))
    }

    pub(super) fn columns(
        &self,
        mut values: WrittenValues<'_>,
        formula: &str,
    ) -> Result<Vec<(String, Vec<Scalar>)>, EvalRequestError> {
        let (mentions, bytes) = (Mentions::new(std::slice::from_ref(&formula)), values.json.len());
        let members = self.document(&mut values, &mentions)?.members;
        let is_object = |row: &JsonNode<'_>| matches!(row, JsonNode::Object(object) if object.tagged.is_none());
        for (name, node) in &members {
            if matches!(node, JsonNode::List(rows) if rows.iter().any(is_object))
                && mentions.paths().contains(&**name)
                && !self.is_declared(name)
            {
                return Err(EvalRequestError::ReadsObject(name.to_string()));
            }
        }
        let column = |(name, value)| match value {
            Scalar::Tuple(values) => Ok((name, values)),
            _ => Err(EvalRequestError::NoArray(name)),
        };
        self.flatten(members, bytes, &mentions)?.into_iter().map(column).collect()
    }

    /// Returns the declared variables with their types, or those of their elements.
    fn declarations(&self) -> impl Iterator<Item = (&'a str, Option<ColumnType>)> {
        let types = self.types.iter().map(|(name, ty)| (name.as_str(), Some(*ty)));
        let allowed = self.symbols.vars_only.iter().flatten().map(|(name, ty)| (name.as_str(), *ty));
        types.chain(allowed).chain(self.symbols.lists.iter().map(|list| (list.name.as_str(), list.element)))
    }

    fn is_declared(&self, name: &str) -> bool {
        self.declared.get_or_init(|| self.declarations().map(|(name, _)| name).collect()).contains(name)
    }

    fn decimals(&self) -> &BTreeSet<&str> {
        let decimal = |(name, ty)| matches!(ty, Some(ColumnType::Decimal(_))).then_some(name);
        self.decimals.get_or_init(|| self.declarations().filter_map(decimal).collect())
    }

    /// Parses the values. An earlier parse is reused if neither the formulas nor the types would change it.
    fn document<'j>(
        &self,
        values: &'j mut WrittenValues<'_>,
        mentions: &Mentions<'_>,
    ) -> Result<JsonDocument<'j>, EvalRequestError> {
        let may_have_decimal =
            |name: &str| self.decimals().range::<&str, _>(name..).next().is_some_and(|own| own.starts_with(name));
        if let Some(parsed) = values.parsed.take()
            && (values.has_formula || !parsed.depends_on(mentions))
            && !parsed.rounded().any(may_have_decimal)
        {
            return Ok(parsed);
        }
        document::parse(&mut BodyCursor::new(&values.json), mentions, false, self.decimals())
    }

    fn unpruned(&self, json: &str, mentions: &Mentions<'_>) -> Result<Named, EvalRequestError> {
        let document = document::parse(&mut BodyCursor::new(json), mentions, true, self.decimals())?;
        self.flatten(document.members, json.len(), mentions)
    }

    fn flatten(
        &self,
        members: Members<'_>,
        json_bytes: usize,
        mentions: &Mentions<'_>,
    ) -> Result<Named, EvalRequestError> {
        let work_left = ELEMENT_WORK * json_bytes + self.spare_work;
        let is_declared = &|name: &str| self.is_declared(name);
        let mut flattener = Flattener { mentions, is_declared, work_left, named: Vec::with_capacity(members.len()) };
        members.into_iter().try_for_each(|(name, node)| flattener.add(name.into_owned(), node))?;
        match repeated(&flattener.named) {
            Some(name) => Err(EvalRequestError::Repeated(name.to_owned())),
            None => Ok(flattener.named),
        }
    }
}

/// Returns a name that occurs twice.
fn repeated<N: AsRef<str>, V>(named: &[(N, V)]) -> Option<&str> {
    let names = named.iter().map(|(name, _)| name.as_ref());
    if named.len() <= PAIRED_NAMES_MAX {
        let is_known = |(at, name): &(usize, &str)| names.clone().take(*at).any(|own| own == *name);
        return names.clone().enumerate().find(is_known).map(|(_, name)| name);
    }
    let mut names = Vec::from_iter(names);
    names.sort_unstable_by_key(|name| (name.len(), *name));
    names.windows(2).find(|pair| pair[0] == pair[1]).map(|pair| pair[0])
}

fn check_length(name: &str, member: &str) -> Result<(), EvalRequestError> {
    if name.len() + member.len() < VARIABLE_BYTES_MAX { Ok(()) } else { Err(EvalRequestError::TooManyNames) }
}

/// Adds the names of all members within `node`, whose own name is `path`.
fn add_member_names(
    path: &mut String,
    node: &JsonNode<'_>,
    paths: &mut BTreeSet<String>,
) -> Result<(), EvalRequestError> {
    match node {
        JsonNode::Value(_) => Ok(()),
        JsonNode::List(nodes) => nodes.iter().try_for_each(|node| add_member_names(path, node, paths)),
        JsonNode::Object(object) => object.members.iter().try_for_each(|(member, node)| {
            check_length(path, member)?;
            let length = path.len();
            path.push('.');
            path.push_str(member);
            add_member_names(path, node, paths)?;
            if !paths.contains(path.as_str()) {
                paths.insert(path.clone());
            }
            path.truncate(length);
            if paths.len() > VARIABLES_MAX { Err(EvalRequestError::TooManyNames) } else { Ok(()) }
        }),
    }
}

struct Flattener<'a, 'm> {
    mentions: &'a Mentions<'m>,
    is_declared: &'a dyn Fn(&str) -> bool,
    /// Bounds the work that is not linear in the text.
    work_left: usize,
    named: Named,
}

impl Flattener<'_, '_> {
    fn spend(&mut self, work: usize) -> Result<(), EvalRequestError> {
        let Some(left) = self.work_left.checked_sub(work) else { return Err(EvalRequestError::TooComplex) };
        self.work_left = left;
        Ok(())
    }

    fn add(&mut self, mut name: String, node: JsonNode<'_>) -> Result<(), EvalRequestError> {
        match node {
            JsonNode::Value(value) => self.named.push((name, value)),
            JsonNode::Object(mut object) => {
                let is_read = (self.is_declared)(&name) && self.mentions.paths().contains(&name);
                let value = self.tagged_value(&name, object.tagged.as_ref())?.or(is_read.then_some(OBJECT));
                self.named.extend(value.map(|value| (name.clone(), value)));
                if repeated(&object.members).is_some() {
                    // If a member's name is repeated, its last value wins.
                    let mut seen = BTreeSet::new();
                    object.members.reverse();
                    object.members.retain(|(member, _)| seen.insert(member.clone()));
                    object.members.reverse();
                }
                for (member, node) in object.members {
                    check_length(&name, &member)?;
                    self.add([&*name, &*member].join("."), node)?;
                }
            }
            JsonNode::List(_) => {
                let mut paths = BTreeSet::from([name.clone()]);
                add_member_names(&mut name, &node, &mut paths)?;
                for path in paths {
                    let list = self.project(&node, &path, &path[name.len()..])?;
                    self.named.push((path, list));
                }
            }
        }
        if self.named.len() > VARIABLES_MAX { Err(EvalRequestError::TooManyNames) } else { Ok(()) }
    }

    /// Returns the tagged value if it is valid. If it is invalid, fails if a formula reads `name`, and otherwise
    /// returns `None`, so that the value is treated as an ordinary object.
    fn tagged_value(
        &self,
        name: &str,
        tagged: Option<&serde_json::Result<Scalar>>,
    ) -> Result<Option<Scalar>, EvalRequestError> {
        match tagged {
            Some(Ok(value)) => Ok(Some(value.clone())),
            Some(Err(error)) if self.mentions.paths().contains(name) => {
                // Omit the position, which is relative to the object and not to the request.
                let position = format!(" at line {} column {}", error.line(), error.column());
                let reason = error.to_string().trim_end_matches(&position).to_owned();
                Err(EvalRequestError::Tagged { name: name.to_owned(), reason })
            }
            _ => Ok(None),
        }
    }

    /// Returns the values of the variable `name` within `node`. `rest` is the end of the name, such as `.qty`.
    fn project(&mut self, node: &JsonNode<'_>, name: &str, rest: &str) -> Result<Scalar, EvalRequestError> {
        self.spend(ELEMENT_WORK)?;
        match node {
            JsonNode::Value(value) if rest.is_empty() => Ok(value.clone()),
            JsonNode::Value(value) => {
                nulls_like(value, &mut |_| self.spend(ELEMENT_WORK).is_ok()).ok_or(EvalRequestError::TooComplex)
            }
            JsonNode::List(nodes) => {
                let mut values = Vec::with_capacity(nodes.len());
                for node in nodes {
                    values.push(self.project(node, name, rest)?);
                }
                Ok(Scalar::Tuple(values))
            }
            JsonNode::Object(object) if rest.is_empty() => {
                Ok(self.tagged_value(name, object.tagged.as_ref())?.unwrap_or(OBJECT))
            }
            JsonNode::Object(object) => {
                self.spend(object.members.len() / 2)?;
                let matches = object.members.iter().filter_map(|(member, node)| {
                    let rest = rest[1..].strip_prefix(&**member)?;
                    (rest.is_empty() || rest.starts_with('.')).then_some((node, rest))
                });
                let longest = matches.rev().min_by_key(|(_, rest)| rest.len());
                longest.map_or(Ok(Scalar::Empty), |(node, rest)| self.project(node, name, rest))
            }
        }
    }
}

/// Returns the value of a member that `parent` lacks: a null, or a list with a null for each element. Returns `None`
/// if `admits` refuses `parent` or one of its elements.
pub(super) fn nulls_like(parent: &Scalar, admits: &mut dyn FnMut(&Scalar) -> bool) -> Option<Scalar> {
    match parent {
        _ if !admits(parent) => None,
        Scalar::Tuple(list) => list.iter().map(|own| nulls_like(own, admits)).collect::<Option<_>>().map(Scalar::Tuple),
        _ => Some(Scalar::Empty),
    }
}
