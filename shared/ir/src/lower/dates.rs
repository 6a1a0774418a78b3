//! Lowers date and timestamp functions and operators. `quipu_formula::dates` evaluates them for single values.

use super::{Lowered, Lowerer, Term, untyped};
use crate::{BinaryOperation, Register, RegisterType, UnaryOperation};
use evalexpr::{Node, Operator, Value};
use quipu_formula::FunctionInfo;
use quipu_formula::lowering::Lowering;
use quipu_formula::tree::unwrapped;
use quipu_kernel::calendar;
use quipu_kernel::calendar::{DateField, DateFunction, DatePair, DateUnit, Precision, Zone};
use quipu_spec::decimal::Decimal;
use quipu_spec::job::Scalar;

impl Lowerer<'_> {
    /// Returns the string that a node evaluates to, if the node is a string literal or a string constant. Date units,
    /// time zones and date literals must be passed as such constants.
    pub(super) fn text(&self, node: &Node) -> Option<String> {
        match unwrapped(node).operator() {
            Operator::Const { value: Value::String(text) } => Some(text.clone()),
            Operator::VariableIdentifierRead { identifier } if self.is_bound(identifier) => {
                match self.binding(identifier) {
                    Some(Scalar::String(text)) => Some(text.clone()),
                    _ => None,
                }
            }
            _ => None,
        }
    }

    /// Lowers a call whose last arguments are constant strings. Returns `None` if the call has no such lowering.
    pub(super) fn call_with_texts(&mut self, name: &str, nodes: &[Node]) -> Option<Lowered<Term>> {
        let mut texts: Vec<String> = nodes.iter().rev().map_while(|node| self.text(node)).collect();
        texts.reverse();
        let (others, text_nodes) = nodes.split_at(nodes.len() - texts.len());
        let texts: Vec<&str> = texts.iter().map(String::as_str).collect();
        let info = self.formula.function(name)?;
        let zone = |names: &[&str]| match names {
            [] => Some(None),
            [name] => Zone::named(name).map(Some),
            _ => None,
        };
        let call = match (info.lowering, others.len(), texts.as_slice()) {
            (Lowering::Date, 0, [text]) => Call::Constant(calendar::parse_date(text.as_bytes())?, RegisterType::Date),
            (Lowering::ToDecimal, 0, [text]) => Call::Decimal(Decimal::parse(text.trim().as_bytes())?),
            (Lowering::Timestamp, 0, [text, rest @ ..]) => {
                let moment = calendar::parse_timestamp_in(text.as_bytes(), zone(rest)?)?;
                Call::Constant(moment, RegisterType::Timestamp)
            }
            (Lowering::DateAdd | Lowering::DateDiff, 2, [unit, rest @ ..])
            | (Lowering::Trunc, 1, [unit, rest @ ..]) => Call::WithUnit(DateUnit::named(unit)?, zone(rest)?),
            (Lowering::Date | Lowering::Timestamp, 1, [name]) => Call::Convert(Zone::named(name)?),
            (Lowering::DateField(field), 1, [name]) => Call::Field(field, Zone::named(name)?),
            _ => return None,
        };
        let arguments: Lowered<Vec<Term>> = others.iter().map(|node| self.value(node)).collect();
        for text in text_nodes {
            self.cursor.take(unwrapped(text).operator());
        }
        let called = |this: &mut Self, registers: &[Register]| this.date_call(info, &call, registers);
        Some(arguments.and_then(|arguments| self.strictly(&arguments, called)))
    }

    fn date_call(&mut self, info: &FunctionInfo, call: &Call, arguments: &[Register]) -> Lowered<Register> {
        match (call, arguments) {
            (Call::Constant(value, ty), _) => self.constant(value.cast_unsigned(), *ty),
            (Call::Decimal(value), _) => self.decimal(*value),
            (Call::Field(field, zone), [a]) => {
                let precision = self.precision(*a, Some(*zone), info.name)?;
                self.date_field(*field, info.name, precision, *a)
            }
            (Call::Convert(zone), [a]) if info.lowering == Lowering::Timestamp && self.is_text(*a) => {
                self.effects.crosses_types = true;
                let zone = self.text_constant(zone.name())?;
                self.text_function(info, &[*a, zone])
            }
            (Call::Convert(zone), [a]) if info.lowering == Lowering::Timestamp => {
                self.all(&[*a], RegisterType::Date, info.name)?;
                let begin = UnaryOperation::Date(Precision::Day, DateFunction::BeginIn(*zone));
                self.unary(begin, *a, RegisterType::Timestamp)
            }
            (Call::Convert(zone), [a]) => {
                let precision = self.precision(*a, Some(*zone), info.name)?;
                self.unary(UnaryOperation::Date(precision, DateFunction::Convert), *a, RegisterType::Date)
            }
            (Call::WithUnit(unit, zone), [first, rest @ ..]) => {
                let precision = self.precision(*first, *zone, info.name)?;
                if !unit.applies_to(precision) {
                    return untyped(format!("{} with a unit that dates don't have fails in every row", info.name));
                }
                self.unit_call(info, precision, *unit, *first, rest.first().copied())
            }
            _ => untyped(format!("{} has the wrong number of arguments", info.name)),
        }
    }

    fn unit_call(
        &mut self,
        info: &FunctionInfo,
        precision: Precision,
        unit: DateUnit,
        first: Register,
        second: Option<Register>,
    ) -> Lowered<Register> {
        let ty = self.ty(first);
        match second {
            None => self.unary(UnaryOperation::Date(precision, DateFunction::Truncate(unit)), first, ty),
            Some(count) if info.lowering == Lowering::DateAdd => {
                self.all(&[count], RegisterType::Int, info.name)?;
                self.binary(BinaryOperation::Date(precision, DatePair::Add(unit)), first, count, ty)
            }
            Some(to) => {
                self.all(&[to], ty, info.name)?;
                self.binary(BinaryOperation::Date(precision, DatePair::Difference(unit)), first, to, RegisterType::Int)
            }
        }
    }

    /// Returns the precision and time zone in which to interpret a date or timestamp.
    fn precision(&self, register: Register, zone: Option<Zone>, what: &str) -> Lowered<Precision> {
        match (self.ty(register), zone) {
            (RegisterType::Date, None) => Ok(Precision::Day),
            (RegisterType::Timestamp, zone) => Ok(zone.map_or(Precision::Microsecond, Zone::precision)),
            (other, _) => untyped(format!("{what} of a {} fails in every row", other.name())),
        }
    }

    fn date_field(&mut self, field: DateField, name: &str, precision: Precision, a: Register) -> Lowered<Register> {
        if !field.applies_to(precision) {
            return untyped(format!("{name} of a date fails in every row"));
        }
        self.unary(UnaryOperation::Date(precision, DateFunction::Field(field)), a, RegisterType::Int)
    }

    /// Lowers the extraction of a field, such as the year, from a date or from a timestamp in UTC.
    pub(super) fn utc_field(&mut self, field: DateField, name: &str, a: Register) -> Lowered<Register> {
        let precision = self.precision(a, None, name)?;
        self.date_field(field, name, precision, a)
    }

    /// Lowers `date` without a time zone.
    pub(super) fn date_from(&mut self, arguments: &[Register]) -> Lowered<Register> {
        use RegisterType::{Date, Timestamp};
        match arguments {
            [a] if self.ty(*a) == Date => Ok(*a),
            [a] if self.ty(*a) == Timestamp => {
                self.unary(UnaryOperation::Date(Precision::Microsecond, DateFunction::Convert), *a, Date)
            }
            _ => self.date(arguments),
        }
    }

    /// Lowers `timestamp` without a time zone.
    pub(super) fn timestamp_from(&mut self, name: &str, a: Register) -> Lowered<Register> {
        use RegisterType::{Date, Timestamp};
        if self.ty(a) == Timestamp {
            return Ok(a);
        }
        self.all(&[a], Date, name)?;
        self.unary(UnaryOperation::Date(Precision::Day, DateFunction::Convert), a, Timestamp)
    }

    /// Builds a date from a year, a month and a day. The month and day default to 1.
    fn date(&mut self, parts: &[Register]) -> Lowered<Register> {
        self.all(parts, RegisterType::Int, "date")?;
        let one = self.constant(1, RegisterType::Int)?;
        let mut date = [one; 3];
        date[..parts.len()].copy_from_slice(parts);
        // In rows that do not take the current branch, replace the year, month and day with 1. The usual guard replaces
        // only one operand, which is not enough, because an invalid year fails with any month.
        let guard = self.guards.active.take();
        if let Some(guard) = guard {
            for part in &mut date {
                *part = self.select(guard, *part, one)?;
            }
        }
        let [year, month, day] = date;
        let pair = |function| BinaryOperation::Date(Precision::Day, function);
        let first = self.binary(pair(DatePair::FirstOfMonth), year, month, RegisterType::Date)?;
        let date = self.binary(pair(DatePair::DayOfMonth), first, day, RegisterType::Date)?;
        self.guards.active = guard;
        Ok(date)
    }

    /// Lowers a sum or difference that involves a date. Returns `None` for other operands.
    pub(super) fn days(&mut self, operator: &Operator, a: Register, b: Register) -> Option<Lowered<Register>> {
        use RegisterType::{Date, Int};
        let pair = |function| BinaryOperation::Date(Precision::Day, function);
        let add = pair(DatePair::Add(DateUnit::Day));
        Some(match (operator, self.ty(a), self.ty(b)) {
            (Operator::Add, Date, Int) => self.binary(add, a, b, Date),
            (Operator::Add, Int, Date) => self.binary(add, b, a, Date),
            (Operator::Sub, Date, Int) => {
                let back = self.unary(UnaryOperation::NegateInt, b, Int);
                back.and_then(|back| self.binary(add, a, back, Date))
            }
            (Operator::Sub, Date, Date) => self.binary(pair(DatePair::Difference(DateUnit::Day)), b, a, Int),
            _ => return None,
        })
    }

    /// Lowers both operands, and returns them with the operator's token. A constant string that is compared with a date
    /// or timestamp is parsed as that type.
    pub(super) fn operands(
        &mut self,
        operator: &Operator,
        [left, right]: [&Node; 2],
    ) -> Lowered<([Term; 2], Option<usize>)> {
        use Operator::{Eq, Geq, Gt, Leq, Lt, Neq};
        let lower = |this: &mut Self, node| match operator {
            Eq | Neq | Lt | Leq | Gt | Geq => this.comparand(node),
            _ => this.value(node).map(Comparand::Lowered),
        };
        let a = lower(self, left)?;
        let token = self.cursor.take(operator);
        let operands = match (a, lower(self, right)?) {
            (Comparand::Lowered(a), b) => [a, self.beside(a, b)?],
            (a, Comparand::Lowered(b)) => [self.beside(b, a)?, b],
            (Comparand::Text(a), Comparand::Text(b)) => {
                [self.text_constant(&a)?, self.text_constant(&b)?].map(|register| Term { register, null: None })
            }
        };
        Ok((operands, token))
    }

    /// Lowers `other` for comparison with `value`. If `value` is a date or timestamp, a constant string is parsed as
    /// that type.
    pub(super) fn compared_with(&mut self, value: Term, other: &Node) -> Lowered<Term> {
        let other = self.comparand(other)?;
        self.beside(value, other)
    }

    /// Lowers an operand of a comparison, unless it is a constant string.
    pub(super) fn comparand(&mut self, node: &Node) -> Lowered<Comparand> {
        let Some(text) = self.text(node) else { return self.value(node).map(Comparand::Lowered) };
        self.cursor.take(unwrapped(node).operator());
        Ok(Comparand::Text(text))
    }

    /// Finishes an operand that is compared with `other`. If `other` is a date or timestamp, a constant string is
    /// parsed as that type.
    pub(super) fn beside(&mut self, other: Term, operand: Comparand) -> Lowered<Term> {
        let text = match operand {
            Comparand::Lowered(term) => return Ok(term),
            Comparand::Text(text) => text,
        };
        let ty = self.ty(other.register);
        let found = match ty {
            RegisterType::Date => calendar::parse_date(text.as_bytes()),
            RegisterType::Timestamp => calendar::parse_timestamp(text.as_bytes()),
            _ => return Ok(Term { register: self.text_constant(&text)?, null: None }),
        };
        match found {
            Some(value) => Ok(Term { register: self.constant(value.cast_unsigned(), ty)?, null: None }),
            None => untyped(format!("a string that is not a valid {} is compared with one", ty.name())),
        }
    }
}

/// An operand of a comparison.
pub(super) enum Comparand {
    Lowered(Term),
    /// A constant string, whose type depends on the other operand.
    Text(String),
}

/// A call of a date function whose constant string arguments, such as a unit or a time zone, have been parsed.
enum Call {
    Constant(i64, RegisterType),
    Decimal(Decimal),
    /// A field of a timestamp in a time zone.
    Field(DateField, Zone),
    Convert(Zone),
    WithUnit(DateUnit, Option<Zone>),
}
