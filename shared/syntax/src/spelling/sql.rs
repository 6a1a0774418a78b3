//! Rewrites the forms of SQL that have keywords among their arguments.

use super::aliases;
use super::fragment::{Fragment, Precedence};
use super::rewriter::{Rewriter, Rewritten};
use crate::error::FormulaError;
use crate::scan::Kind;
use quipu_kernel::calendar::{DateUnit, parse_date, parse_timestamp};
use quipu_spec::job::ColumnType;

/// The functions that give a field of a date or timestamp, as they do in SQL.
const FIELDS: [&str; 8] = ["year", "quarter", "month", "week", "day", "hour", "minute", "second"];

/// The functions whose first argument is a unit, with or without quotes.
const WITH_UNIT: [&str; 5] = ["dateadd", "timestampadd", "datediff", "timestampdiff", "date_trunc"];

impl Rewriter<'_> {
    /// Consumes a call whose arguments are separated by `words`, as a call of the alias `name`.
    pub(super) fn keyword_arguments(&mut self, name: &str, words: &[&str]) -> Rewritten {
        let at = self.at;
        self.at += 2;
        let (mut arguments, mut words) = (Vec::new(), words.iter());
        while arguments.is_empty() || words.next().is_some_and(|word| self.accept(word)) {
            arguments.push(self.nested(&mut |own| own.above(Precedence::Comparison))?);
        }
        self.expect(at, ")")?;
        let form = aliases::find(aliases::OTHER_NAMES, name).iter().find(|form| form.takes(arguments.len()));
        self.expand(at, *form.ok_or_else(|| self.unsupported(at))?, arguments)
    }

    /// Consumes `CAST(x AS type)`.
    pub(super) fn cast(&mut self) -> Rewritten {
        let at = self.at;
        self.at += 2;
        let value = self.expression()?;
        self.expect(at, "as")?;
        let ty = self.advance();
        self.accept("precision");
        let is_decimal = self.is(ty, "decimal") || self.is(ty, "numeric");
        let number = |offset: usize| self.source(self.at + offset).parse::<u16>().ok();
        let sized = match (self.source(self.at), number(1), self.source(self.at + 2), number(3)) {
            ("(", Some(_), ",", Some(places)) if is_decimal => Some((4, format!("round(dec($1), {places})"))),
            ("(", Some(length), ")", _) if self.is(ty, "varchar") => Some((2, format!("str::left(str($1), {length})"))),
            _ => None,
        };
        if let Some((tokens, template)) = sized {
            self.at += tokens;
            self.expect(at, ")")?;
            self.expect(at, ")")?;
            return self.fill(at, &template, [value]);
        }
        let (&[form], true) = (aliases::find(aliases::TYPES, self.source(ty)), self.accept(")")) else {
            return Err(self.unsupported(at));
        };
        let is_exact = matches!(value.ty, Some(ColumnType::String | ColumnType::Boolean | ColumnType::Int));
        let cast = self.expand(at, form, vec![value])?;
        if cast.ty == Some(ColumnType::Int) && !is_exact {
            self.warn("CAST drops the fraction, where some databases round: write int(x) or int(round(x))");
        }
        Ok(cast)
    }

    /// Consumes `EXTRACT(field FROM x)`.
    pub(super) fn extract(&mut self) -> Rewritten {
        let at = self.at;
        let field = FIELDS.into_iter().find(|field| self.is(at + 2, field)).ok_or_else(|| self.unsupported(at))?;
        self.at += 3;
        self.expect(at, "from")?;
        let value = self.expression()?;
        self.expect(at, ")")?;
        let value = self.moment(at, value)?;
        self.fill(at, &format!("{field}($1)"), [value])
    }

    /// Converts the units and the dates that other languages pass to the function `name` as words and strings.
    pub(super) fn date_arguments(
        &mut self,
        at: usize,
        name: &str,
        arguments: &mut [Fragment],
    ) -> Result<(), FormulaError> {
        let has_unit = WITH_UNIT.contains(&name) && (name, arguments.len()) != ("datediff", 2);
        if has_unit && let Some(first) = arguments.first_mut() {
            let word = first.single(Kind::Name, self.text).or(first.single(Kind::Text, self.text));
            let unit = word.unwrap_or_default().trim_matches('"').to_ascii_lowercase();
            // The first day of a week differs between databases.
            if DateUnit::named(&unit).is_none() || (name == "datediff" && unit.starts_with("week")) {
                return Err(self.unsupported(at));
            }
            *first = self.fill(at, &format!("\"{unit}\""), [])?;
        }
        if has_unit || FIELDS.contains(&name) || matches!(name, "weekday" | "eomonth" | "dayofyear" | "dayofmonth") {
            for argument in arguments {
                *argument = self.moment(at, std::mem::take(argument))?;
            }
        }
        Ok(())
    }

    /// Converts a string literal that is a date or timestamp.
    fn moment(&mut self, at: usize, value: Fragment) -> Rewritten {
        let text = value.single(Kind::Text, self.text).unwrap_or_default().trim_matches('"').as_bytes();
        match (parse_date(text), parse_timestamp(text)) {
            (Some(_), _) if !text.contains(&b':') => self.fill(at, "date($1)", [value]),
            (_, Some(_)) => self.fill(at, "timestamp($1)", [value]),
            _ => Ok(value),
        }
    }

    pub(super) fn is_interval(&self) -> bool {
        self.is(self.at, "interval")
            && matches!(self.kind(self.at + 1), Some(Kind::Literal | Kind::Text))
            && (self.vocabulary.function)(self.source(self.at)).is_none()
    }

    /// Consumes `INTERVAL 7 DAY`, `INTERVAL '7' DAY` or `INTERVAL '7 days'`, and shifts the date `start` by it.
    pub(super) fn interval(&mut self, at: usize, start: Fragment, is_backwards: bool) -> Rewritten {
        let (word, amount) = (self.advance(), self.advance());
        let amount = self.source(amount).trim_matches('\'');
        let (count, unit) = amount.split_once(' ').unwrap_or_else(|| {
            let unit = self.advance();
            (amount, self.source(unit))
        });
        let unit = unit.to_ascii_lowercase();
        let is_factor = matches!(self.kind(self.at), Some(Kind::Star | Kind::Slash));
        let (Ok(count), Some(_), false) = (count.parse::<i32>().map(i64::from), DateUnit::named(&unit), is_factor)
        else {
            return Err(self.unsupported(word));
        };
        let (start, count) = (self.moment(at, start)?, if is_backwards { -count } else { count });
        self.fill(at, &format!("date_add($1, {count}, \"{unit}\")"), [start])
    }

    /// Consumes `DATE_ADD(d, INTERVAL ..)` or `DATE_SUB`.
    pub(super) fn interval_call(&mut self, is_backwards: bool) -> Rewritten {
        let at = self.at;
        self.at += 2;
        let start = self.expression()?;
        self.expect(at, ",")?;
        let moved = self.interval(at, start, is_backwards)?;
        self.expect(at, ")")?;
        Ok(moved)
    }
}
