//! Parses the JSON of `variables` or `columns` into a tree, without the members that no formula mentions.

use super::cursor::{BodyCursor, JsonNumber, long_number};
use super::mentions::Mentions;
use super::{EvalRequestError, VARIABLES_MAX};
use quipu_calc::calendar::parse_timestamp;
use quipu_calc::table::VARIABLE_BYTES_MAX;
use quipu_spec::calendar::parse_date;
use quipu_spec::decimal::Decimal;
use quipu_spec::job::Scalar;
use std::borrow::Cow;
use std::collections::BTreeSet;

const TAGS: [&str; 8] = ["int", "float", "boolean", "string", "tuple", "date", "timestamp", "decimal"];
/// The maximum nesting depth of arrays and objects, which bounds the recursion.
const DEPTH_MAX: usize = 128;
/// The maximum nesting depth of members that are named like a type tag, such as `date`. Each level is parsed twice.
const TAG_DEPTH_MAX: usize = 8;

pub(super) type Members<'j> = Vec<(Cow<'j, str>, JsonNode<'j>)>;

pub(super) enum JsonNode<'j> {
    /// A value that contains no object.
    Value(Scalar),
    List(Vec<JsonNode<'j>>),
    Object(Box<JsonObject<'j>>),
}

pub(super) struct JsonObject<'j> {
    pub(super) members: Members<'j>,
    /// If the only member has the name of a type: the tagged value, or why it is invalid.
    pub(super) tagged: Option<serde_json::Result<Scalar>>,
}

/// A parsed JSON object of variable values. It also records whether different formulas or declared types could change
/// how it is parsed.
#[derive(Default)]
pub(super) struct JsonDocument<'j> {
    pub(super) members: Members<'j>,
    pub(super) has_skipped: bool,
    has_objects: bool,
    has_tags: bool,
    /// The indexes of the members that contain a [`JsonNumber::Long`].
    with_long_numbers: Vec<usize>,
}

impl JsonDocument<'_> {
    /// Returns whether this document, parsed without knowing the formulas, must be parsed again for `mentions`.
    pub(super) fn depends_on(&self, mentions: &Mentions<'_>) -> bool {
        self.has_objects || (self.has_tags && TAGS.iter().any(|tag| mentions.reads_member(tag)))
    }

    /// Returns the members in which a number may have lost digits.
    pub(super) fn rounded(&self) -> impl Iterator<Item = &str> {
        self.with_long_numbers.iter().map(|index| &*self.members[*index].0)
    }
}

/// Parses the object at `cursor`. The variables in `decimals` keep the digits that a float would lose.
pub(super) fn parse<'j>(
    cursor: &mut BodyCursor<'j>,
    mentions: &Mentions<'_>,
    keeps_unread: bool,
    decimals: &BTreeSet<&str>,
) -> Result<JsonDocument<'j>, EvalRequestError> {
    let mut parser = DocumentParser {
        cursor: *cursor,
        mentions,
        keeps_unread,
        decimals,
        document: JsonDocument::default(),
        reads_tag: [None; TAGS.len()],
        rows: 0,
        refusal: None,
    };
    if parser.root().is_none() {
        let syntax = || EvalRequestError::Syntax("a number is out of range, or a string has an invalid escape");
        return Err(parser.refusal.unwrap_or_else(syntax));
    }
    *cursor = parser.cursor;
    Ok(parser.document)
}

/// The state of one parse. A method that returns `None` ends it.
struct DocumentParser<'a, 'm, 'j> {
    cursor: BodyCursor<'j>,
    mentions: &'a Mentions<'m>,
    keeps_unread: bool,
    decimals: &'a BTreeSet<&'a str>,
    document: JsonDocument<'j>,
    /// For each of [`TAGS`], whether a formula reads a member of that name.
    reads_tag: [Option<bool>; TAGS.len()],
    /// The length of the previous column, which the next one is likely to have.
    rows: usize,
    refusal: Option<EvalRequestError>,
}

/// Where a value is in its document.
#[derive(Clone, Copy)]
struct Nesting<'p> {
    /// The value's dotted name, which is used only to find declared decimals. It is empty if the value cannot be one.
    path: &'p str,
    is_decimal: bool,
    is_element: bool,
    depth: usize,
    tag_depth: usize,
}

impl<'j> DocumentParser<'_, '_, 'j> {
    #[cold]
    fn refuse<T>(&mut self, error: EvalRequestError) -> Option<T> {
        self.refusal = Some(error);
        None
    }

    fn root(&mut self) -> Option<()> {
        let mut has_more = self.cursor.begin(b'{', b'}').or_else(|| self.refuse(EvalRequestError::NoObject))?;
        while has_more {
            if self.document.members.len() == VARIABLES_MAX {
                return self.refuse(EvalRequestError::TooManyNames);
            }
            let name = self.cursor.name()?;
            let is_decimal = self.decimals.contains(&*name);
            let node = self.node(Nesting { path: &name, is_decimal, is_element: false, depth: 0, tag_depth: 0 })?;
            if let JsonNode::Value(Scalar::Tuple(values)) = &node {
                self.rows = values.len();
            }
            self.document.members.push((name, node));
            has_more = self.cursor.has_more(b'}')?;
        }
        Some(())
    }

    fn node(&mut self, at: Nesting<'_>) -> Option<JsonNode<'j>> {
        let inner = Nesting { depth: at.depth + 1, ..at };
        match self.cursor.peek() {
            _ if at.depth == DEPTH_MAX => self.refuse(EvalRequestError::Syntax("recursion limit exceeded")),
            b'[' => self.array(Nesting { is_element: true, ..inner }),
            b'{' => self.object(inner),
            first => self.scalar(first, at.is_decimal, JsonNode::Value),
        }
    }

    /// Passes the value that begins with `first` to `store`, which is faster than returning it.
    #[inline(always)]
    fn scalar<T>(&mut self, first: u8, is_decimal: bool, store: impl FnOnce(Scalar) -> T) -> Option<T> {
        match first {
            b'-' | b'0'..=b'9' => Some(match self.cursor.number()? {
                JsonNumber::Int(int) => store(Scalar::Int(int)),
                JsonNumber::Float(float) => store(Scalar::Float(float)),
                JsonNumber::Long(text) => store(self.long_number(text, is_decimal)?),
            }),
            b'"' => self.cursor.string().map(|text| store(Scalar::String(text.into_owned()))),
            b't' => self.cursor.word("true").map(|()| store(Scalar::Boolean(true))),
            b'f' => self.cursor.word("false").map(|()| store(Scalar::Boolean(false))),
            _ => self.cursor.word("null").map(|()| store(Scalar::Empty)),
        }
    }

    fn long_number(&mut self, text: &str, is_decimal: bool) -> Option<Scalar> {
        let JsonDocument { members, with_long_numbers, .. } = &mut self.document;
        if with_long_numbers.last() != Some(&members.len()) {
            with_long_numbers.push(members.len());
        }
        if is_decimal { Some(exact_number(text)) } else { long_number(text) }
    }

    fn array(&mut self, at: Nesting<'_>) -> Option<JsonNode<'j>> {
        let expected = std::mem::take(&mut self.rows);
        let mut values = Vec::with_capacity(expected);
        let mut has_more = self.cursor.begin(b'[', b']')?;
        while has_more {
            match self.cursor.peek() {
                b'[' | b'{' => match self.node(at)? {
                    JsonNode::Value(value) => values.push(value),
                    other => return self.list(values.into_iter().map(JsonNode::Value).chain([other]).collect(), at),
                },
                first => self.scalar(first, at.is_decimal, |value| values.push(value))?,
            }
            has_more = self.cursor.has_more(b']')?;
        }
        if values.len() < expected {
            values.shrink_to_fit();
        }
        Some(JsonNode::Value(Scalar::Tuple(values)))
    }

    /// Reads the rest of an array that contains an object.
    fn list(&mut self, mut nodes: Vec<JsonNode<'j>>, at: Nesting<'_>) -> Option<JsonNode<'j>> {
        while self.cursor.has_more(b']')? {
            nodes.push(self.node(at)?);
        }
        Some(JsonNode::List(nodes))
    }

    fn object(&mut self, at: Nesting<'_>) -> Option<JsonNode<'j>> {
        let (start, mut is_first) = (self.cursor, true);
        let mut object = JsonObject { members: Vec::new(), tagged: None };
        let mut has_more = self.cursor.begin(b'{', b'}')?;
        while has_more {
            let (name, mut at) = (self.cursor.name()?, at);
            let mut end = self.cursor;
            // An element may be the tagged null `{"empty": null}`.
            if is_first && at.is_element && name == "empty" && end.peek() == b'n' {
                end.word("null")?;
                if !end.has_more(b'}')? {
                    self.cursor = end;
                    return Some(JsonNode::Value(Scalar::Empty));
                }
            }
            if std::mem::take(&mut is_first)
                && let Some(tag) = TAGS.iter().position(|tag| *tag == name)
            {
                let json = end.skip_value()?;
                let tagged = if end.has_more(b'}')? { None } else { tagged(&name, json, end.since(start)) };
                let is_read = *self.reads_tag[tag].get_or_insert_with(|| self.mentions.reads_member(&name));
                object.tagged = match (tagged, is_read) {
                    (Some(Ok(value)), false) => {
                        (self.cursor, self.document.has_tags) = (end, true);
                        return Some(JsonNode::Value(value));
                    }
                    (Some(Err(_)), true) => None,
                    (tagged, _) => tagged,
                };
                at.tag_depth += 1;
            }
            if name.len() < VARIABLE_BYTES_MAX && (self.keeps_unread || self.mentions.may_read(&name)) {
                let node = self.member(&name, at)?;
                object.members.push((name, node));
            } else {
                self.document.has_skipped = true;
                self.cursor.skip_value()?;
            }
            has_more = self.cursor.has_more(b'}')?;
        }
        self.document.has_objects = true;
        Some(JsonNode::Object(Box::new(object)))
    }

    fn member(&mut self, name: &str, at: Nesting<'_>) -> Option<JsonNode<'j>> {
        if at.tag_depth > TAG_DEPTH_MAX {
            return self.refuse(EvalRequestError::TooComplex);
        }
        let is_needed = !self.decimals.is_empty() && at.path.len() < VARIABLE_BYTES_MAX;
        let path = if is_needed { [at.path, name].join(".") } else { String::new() };
        self.node(Nesting { path: &path, is_decimal: self.decimals.contains(path.as_str()), is_element: false, ..at })
    }
}

/// Reads a JSON number as a decimal without trailing zeros. A number with too many digits is returned as a string,
/// which the check of its declared type then rejects.
fn exact_number(text: &str) -> Scalar {
    let Some(mut decimal) = Decimal::parse(text.as_bytes()) else { return text.into() };
    while decimal.scale() > 0
        && decimal.units() % 10 == 0
        && let Some(shorter) = Decimal::new(decimal.units() / 10, decimal.scale() - 1)
    {
        decimal = shorter;
    }
    Scalar::Decimal(decimal)
}

/// Reads `object`, which is `{tag: json}`, as a tagged value. Returns `None` if it is clearly not meant as one.
fn tagged(tag: &str, json: &str, object: &str) -> Option<serde_json::Result<Scalar>> {
    let text = json.strip_prefix('"').and_then(|text| text.strip_suffix('"'));
    let direct = match (tag, text) {
        ("date" | "timestamp", None) => return None,
        ("int", Some(text)) => text.parse().ok().map(Scalar::Int),
        ("decimal", _) => Decimal::parse(text.unwrap_or(json).as_bytes()).map(Scalar::Decimal),
        ("date", Some(text)) => parse_date(text.as_bytes()).map(Scalar::Date),
        ("timestamp", Some(text)) => parse_timestamp(text.as_bytes()).map(Scalar::Timestamp),
        _ => None,
    };
    Some(direct.map_or_else(|| serde_json::from_str(object), Ok))
}
