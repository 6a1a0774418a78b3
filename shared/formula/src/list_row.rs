//! Runs `any`, `all` and `map` for one row of the tree-walking evaluator. In a list, a null is [`Value::Empty`].

use super::calls::{Outcome, describe, wrong_count, wrong_type};
use super::error::ErrorCode;
use super::functions::FunctionInfo;
use super::lowering::LoopKind;
use super::meter::{ELEMENT_BYTES, Meter, measure};
use super::program::{LoopPart, Program, RepeatedPart};
use super::row::{Row, Step, Stop, VariableValue, at};
use super::value::Value;

impl Row {
    pub(super) fn visit_list(&mut self, program: &Program, part: &LoopPart, list: Value) -> Step {
        let Value::Tuple(elements) = list else {
            return part
                .fail(ErrorCode::WrongType, &format!("takes a list after its variable, not {}", describe(&list)));
        };
        if part.kind == LoopKind::Map {
            return self.map(program, part, elements);
        }
        let decisive = part.kind == LoopKind::Any;
        let mut result = Some(Value::Boolean(!decisive));
        for element in elements {
            self.begin_element(part, element)?;
            match self.holds(program, part, &part.repeated[0])? {
                Some(holds) if holds == decisive => return Ok(Some(Value::Boolean(decisive))),
                Some(_) => {}
                None => result = None,
            }
        }
        Ok(result)
    }

    fn map(&mut self, program: &Program, part: &LoopPart, elements: Vec<Value>) -> Step {
        let (mut values, mut bytes) = (Vec::new(), 0);
        for element in elements {
            self.begin_element(part, element)?;
            if let Some(condition) = part.repeated.get(1)
                && self.holds(program, part, condition)? != Some(true)
            {
                continue;
            }
            let value = self.isolated(program, &part.repeated[0])?.unwrap_or(Value::Empty);
            bytes += ELEMENT_BYTES + measure(&value).0;
            at(part.token, self.meter.admit_bytes(bytes))?;
            values.push(value);
        }
        let list = Value::Tuple(values);
        at(part.token, self.meter.admit(&list))?;
        Ok(Some(list))
    }

    /// Charges the fuel of one step, and sets the loop's variable.
    fn begin_element(&mut self, part: &LoopPart, element: Value) -> Result<(), Stop> {
        at(part.token, self.meter.charge(self.bounds.step_units(part.id)))?;
        let is_null = element == Value::Empty;
        self.begin_step(part, element)?;
        if is_null {
            self.slots[part.variable] = VariableValue::Null;
        }
        Ok(())
    }

    fn holds(&mut self, program: &Program, part: &LoopPart, condition: &RepeatedPart) -> Result<Option<bool>, Stop> {
        match self.isolated(program, condition)? {
            Some(Value::Boolean(holds)) => Ok(Some(holds)),
            Some(other) => part.fail(ErrorCode::WrongType, &format!("takes a boolean, not {}", describe(&other))),
            None => Ok(None),
        }
    }
}

pub(super) fn any(info: &FunctionInfo, argument: &Value, _: &Meter) -> Outcome {
    quantify(info, argument, true)
}

pub(super) fn all(info: &FunctionInfo, argument: &Value, _: &Meter) -> Outcome {
    quantify(info, argument, false)
}

/// Joins booleans with `||` if `decisive` is true, and otherwise with `&&`.
fn quantify(info: &FunctionInfo, argument: &Value, decisive: bool) -> Outcome {
    let Value::Tuple(list) = argument else { return Err(wrong_count(info, argument)) };
    if let Some(other) = list.iter().find(|value| !matches!(value, Value::Boolean(_) | Value::Empty)) {
        return Err(wrong_type(info, "booleans", other));
    }
    let found = [Value::Boolean(decisive), Value::Empty].into_iter().find(|value| list.contains(value));
    Ok(found.unwrap_or(Value::Boolean(!decisive)))
}

pub(super) fn indexes(info: &FunctionInfo, argument: &Value, meter: &Meter) -> Outcome {
    let Value::Tuple(list) = argument else { return Err(wrong_type(info, "a list", argument)) };
    meter.charge(list.len() * ELEMENT_BYTES)?;
    Ok(Value::Tuple((0..).take(list.len()).map(Value::Int).collect()))
}
