//! Warnings about the column types of a dataset that apply only to some uses of a column.

use super::given_type;
use crate::cell::{MomentKind, is_long_int, parse_float};
use crate::field_changes::{FieldChange, FieldChangeKind};
use crate::{ColumnRole, ColumnRoles, Inferred, NOTES_MAX, TableWarning, words};
use quipu_kernel::calendar::parse_timestamp;
use quipu_spec::job::{ColumnType, Scalar, TableColumn};
use quipu_table_base::same_name;
use std::cmp::Ordering;
use std::collections::BTreeSet;

/// A comparison of a name with a literal. It is found in a formula's text, because types are not known yet.
#[derive(Clone, Debug)]
pub struct LiteralComparison {
    name: String,
    /// The order of the name's value to the literal for which the outcome differs from that of the other two orders.
    order: Ordering,
    literal: String,
    is_text: bool,
}

impl LiteralComparison {
    /// Returns the comparisons such as `x < 1.5`, `"a" == x`, `x in (1, 2)` and `x between 1 and 2` in `formula`. The
    /// strings and floats among `constants` count as literals.
    pub fn find(formula: &str, constants: &[(String, Scalar)]) -> Vec<Self> {
        const SIGNS: [char; 4] = ['<', '>', '=', '!'];
        const QUOTES: [char; 2] = ['"', '\''];
        let ends_number = |c: char| !(c.is_alphanumeric() || ".-_".contains(c));
        let order = |operator: &str| match operator {
            "<" | ">=" => Some(Ordering::Less),
            ">" | "<=" => Some(Ordering::Greater),
            "==" | "!=" | "=" | "<>" => Some(Ordering::Equal),
            _ => None,
        };
        let mut found = Vec::new();
        for name in words(formula).filter(|name| !name.is_empty()) {
            let (before, after) = formula.split_at(name.as_ptr().addr() - formula.as_ptr().addr());
            let before = before.trim_end_matches('`').trim_end();
            let after = after[name.len()..].trim_start_matches('`').trim_start();
            let (left, right) = (before.trim_end_matches(SIGNS), after.trim_start_matches(SIGNS));
            let mut add = |order, text: Option<&str>, number: Option<&str>| {
                let (literal, is_text) = match (text, constants.iter().find(|(own, _)| Some(own.as_str()) == number)) {
                    (None, Some((_, Scalar::String(value)))) => (value.clone(), true),
                    (None, Some((_, Scalar::Float(value)))) => (value.to_string(), false),
                    _ => (text.or(number).unwrap_or_default().to_owned(), text.is_some()),
                };
                found.push(Self { name: name.to_owned(), order, literal, is_text });
            };
            if let Some(order) = order(&before[left.len()..]) {
                let text = left.trim_end().strip_suffix(QUOTES).and_then(|text| text.rsplit(QUOTES).next());
                add(order.reverse(), text, left.trim_end().rsplit(ends_number).next());
            }
            let signed = order(&after[..after.len() - right.len()]).map(|order| (order, right));
            for (order, operand) in signed.into_iter().chain(listed_operands(after)) {
                let text = operand.trim_start().strip_prefix(QUOTES).and_then(|text| text.split(QUOTES).next());
                add(order, text, operand.trim_start().split(ends_number).next());
            }
        }
        found
    }

    fn reads(&self, column: &TableColumn) -> bool {
        same_name(&self.name, &column.variable) || same_name(&self.name, &column.name)
    }

    /// Returns whether a 32-bit float prints as the literal, but differs from it once it is widened.
    fn misses_float32(&self) -> bool {
        let misses = |x: f64| f64::from(x as f32) != x && (x as f32).to_string().parse() == Ok(x);
        self.literal.parse().is_ok_and(misses)
    }
}

/// If `text` begins with `in (A, B, ..)` or `between A and B`, perhaps after `not`, returns the start of each operand, and
/// the [order](LiteralComparison::order) that matters for it.
fn listed_operands(text: &str) -> Vec<(Ordering, &str)> {
    fn after<'t>(word: &str, text: &'t str) -> Option<&'t str> {
        let (start, rest) = text.split_at_checked(word.len())?;
        (start.eq_ignore_ascii_case(word) && !rest.starts_with(char::is_alphanumeric)).then(|| rest.trim_start())
    }
    let text = after("not", text).unwrap_or(text);
    if let Some(low) = after("between", text) {
        let high = low.match_indices(' ').find_map(|(at, _)| after("and", &low[at + 1..]));
        return [(Ordering::Less, low)].into_iter().chain(high.map(|high| (Ordering::Greater, high))).collect();
    }
    let list = after("in", text).and_then(|list| list.strip_prefix(['(', '['])?.split([')', ']']).next());
    list.into_iter().flat_map(|list| list.split(',')).map(|item| (Ordering::Equal, item)).collect()
}

/// How a job uses the names in its formulas.
#[derive(Clone, Copy)]
pub struct NameUses<'a> {
    /// The identifiers in the formulas.
    pub words: &'a BTreeSet<String>,
    /// The roles of the names.
    pub roles: &'a ColumnRoles,
    /// The comparisons of names with literals.
    pub comparisons: &'a [LiteralComparison],
}

impl NameUses<'_> {
    /// Returns whether the job needs the widened floats of `column` to equal those of other files: as a key, in a rank,
    /// in a comparison with a literal such as 0.1, or in a test for equality with another value.
    fn shows_widening(self, column: &TableColumn) -> bool {
        let has_rank = self.words.iter().any(|word| same_name(word, "rank") || same_name(word, "dense_rank"));
        let is_missed = |own: &LiteralComparison| {
            own.misses_float32() || (own.order.is_eq() && own.literal.parse::<f64>().is_err())
        };
        ColumnRole::Key.applies(self.roles, column)
            || (has_rank && ColumnRole::Sorted.applies(self.roles, column))
            || self.comparisons.iter().any(|own| own.reads(column) && is_missed(own))
    }
}

impl Inferred {
    /// Warns of each column whose 32-bit floats are widened, if the job's result shows it.
    pub fn warn_of_widened_floats(&mut self, uses: NameUses<'_>, types: &str) {
        for (index, file) in &self.stored.widened {
            let column @ TableColumn { name, variable, .. } = &self.schema.columns[*index];
            if uses.shows_widening(column) && given_type(types, name).is_none() {
                let text = format!(
                    "column {name:?} is Float32 in {file} and is widened for other files, so its 0.1 is 0.10000000149; \
                     float32({variable}) rounds all values, and --types {variable}=float confirms the widening"
                );
                self.warnings.push(TableWarning { column: None, text });
            }
        }
    }

    /// Warns of each string column that is compared by order with a time such as `"9:00"`, which sorts after `"10:00"`.
    pub fn warn_of_unpadded_times(&mut self, comparisons: &[LiteralComparison], types: &str) {
        let is_unpadded = |text: &str| matches!(text.as_bytes(), [b'0'..=b'9', b':', b'0'..=b'5', b'0'..=b'9', ..]);
        for own in comparisons.iter().filter(|own| own.is_text && own.order.is_ne() && is_unpadded(&own.literal)) {
            let Some(column) = self.schema.columns.iter().find(|column| own.reads(column)) else { continue };
            let (name, time) = (&column.variable, &own.literal);
            if column.ty == ColumnType::String && given_type(types, &column.name).is_none() {
                let text = format!(
                    "column {name:?} is compared as text with {time:?}, which is after \"10:00\"; write \"0{time}\", or \
                     confirm the text with --types {name}=string"
                );
                self.warnings.push(TableWarning { column: None, text });
            }
        }
    }

    /// Makes the warning that a column's ints or decimals are read as floats apply to any job, if `is_rounded` accepts
    /// its header.
    pub fn confirm_rounding(&mut self, is_rounded: impl Fn(&str) -> bool) {
        for warning in self.warnings.iter_mut().filter(|warning| self.stored.roundings.contains(&warning.text)) {
            warning.column.take_if(|name| is_rounded(name));
        }
    }

    /// Returns a warning for each column that is read as float before `--types` makes it a decimal, if `is_rounded`
    /// accepts the column.
    pub fn decimal_warnings(&self, is_rounded: impl Fn(&TableColumn) -> bool) -> Vec<String> {
        let all = self.stored.decimal_roundings.iter();
        all.filter(|(index, _)| is_rounded(&self.schema.columns[*index])).map(|(_, text)| text.clone()).collect()
    }

    /// Makes the warnings that a column differs between the files apply to any job, if `is_used` accepts the column.
    pub fn confirm_differences(&mut self, is_used: impl Fn(&TableColumn) -> bool) {
        let used = self.schema.columns.iter().filter(|column| is_used(column)).map(|column| &column.name);
        let used = BTreeSet::from_iter(used);
        for warning in self.warnings.iter_mut().filter(|warning| self.stored.differences.contains(&warning.text)) {
            warning.column.take_if(|name| used.contains(name));
        }
    }

    /// Returns a warning for each nested field that differs between the files, if that may change the job's result.
    /// `is_used_whole` decides whether the job uses all of a column.
    pub fn field_warnings(&self, uses: NameUses<'_>, is_used_whole: impl Fn(&TableColumn) -> bool) -> Vec<String> {
        let warning = |field: &FieldChange| {
            let column = &self.schema.columns[field.column];
            let mut naming = uses.words.iter().filter(|word| field.is_named_by(word, column));
            let applies = match field.change {
                FieldChangeKind::Missing => naming.next().is_some(),
                FieldChangeKind::Converted => naming.next().is_some() || is_used_whole(column),
                FieldChangeKind::Widened => {
                    ColumnRole::Key.applies(uses.roles, column)
                        || naming.any(|word| uses.shows_widening(&TableColumn::new(word, word, column.ty)))
                }
            };
            applies.then(|| field.warning(column))
        };
        self.stored.fields.iter().filter_map(warning).take(NOTES_MAX).collect()
    }

    /// Warns if the `texts` of a partition column of strings are all numbers or timestamps, and the job orders or
    /// compares them with another outcome than their values would have. `kept` are the texts that the filter leaves.
    /// Booleans get only a hint, for a job that fails.
    pub fn warn_of_text_key(
        &mut self,
        column: &TableColumn,
        (texts, kept): (&BTreeSet<&str>, &BTreeSet<&str>),
        roles: &ColumnRoles,
        comparisons: &[LiteralComparison],
    ) {
        let Some(first) = texts.first() else { return };
        if texts.iter().all(|text| text.eq_ignore_ascii_case("true") || text.eq_ignore_ascii_case("false")) {
            let name = &column.variable;
            let hint = format!("partition column {name:?} is a string; --types {name}=boolean converts it");
            return self.sample.hints.push((name.clone(), hint));
        }
        let ty =
            if MomentKind::from_cell(first.as_bytes()).is_some() { ColumnType::Timestamp } else { ColumnType::Float };
        let parse = |text: &str| match ty {
            ColumnType::Timestamp => parse_timestamp(text.as_bytes()).map(|microseconds| microseconds as f64),
            _ if is_long_int(text.as_bytes()) => None,
            _ => parse_float(text.as_bytes()),
        };
        let Some(values) = texts.iter().map(|text| parse(text)).collect::<Option<Vec<_>>>() else { return };
        let misleads = |own: &LiteralComparison| {
            let (order, literal) = (own.order, own.literal.as_str());
            let Some(bound) = parse(literal) else { return false };
            let differs =
                |(text, value): (&&str, &f64)| (text.cmp(&literal) == order) != (value.total_cmp(&bound) == order);
            // A test for one directory's exact text means that text, even if another has an equal value.
            !(order.is_eq() && texts.contains(literal)) && texts.iter().zip(&values).any(differs)
        };
        let (name, ty) = (&column.variable, ty.name());
        let text = format!(
            "partition column {name:?} has values such as {first}, but is compared as text; --types {name}={ty} compares \
             it by value, and {name}=string confirms the text"
        );
        let is_ordered = [ColumnRole::Compared, ColumnRole::Sorted].iter().any(|role| role.applies(roles, column));
        let mut own = comparisons.iter().filter(|own| own.is_text && own.reads(column));
        if (is_ordered && !kept.iter().map(|text| parse(text)).is_sorted()) || own.any(misleads) {
            self.warnings.push(TableWarning { column: None, text });
        } else if ColumnRole::Calculated.applies(roles, column) {
            self.sample.hints.push((name.clone(), text));
        }
    }
}
