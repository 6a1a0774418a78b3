//! Compiles a single formula outside a job, for `explain` and `/v1/check`.

use quipu_engine::Plan;
use quipu_formula::{Definitions, ERRORS_EACH_MAX, Formula, FormulaError, FormulaLimits, Symbols, constant, declare};
use quipu_spec::evaluation::TierChoice;
use quipu_spec::job::{ColumnType, Scalar, SymbolPolicy};

/// The context for compiling a formula outside a job.
#[derive(Clone, Copy, Debug)]
pub struct FormulaContext<'a> {
    /// The declared column types. Any other column that the formula reads is a float.
    pub types: &'a [(String, ColumnType)],
    /// If true, `types` are the columns of a table: all are inputs, and `max(x)` may be a total. If false, only the
    /// columns that the formula reads are inputs.
    pub keeps_unread: bool,
    /// Variables with one value for all rows.
    pub bindings: &'a [(String, Scalar)],
    /// The names that the formula may use.
    pub symbols: &'a SymbolPolicy,
    /// The required result type, or `None` to allow any.
    pub must_be: Option<ColumnType>,
}

impl FormulaContext<'_> {
    fn is_declared(&self, name: &str) -> bool {
        let mut allowed = self.symbols.vars_only.iter().flatten();
        self.types.iter().any(|(known, _)| known == name) || allowed.any(|(known, ty)| known == name && ty.is_some())
    }

    /// Returns the formula's input columns. If `keeps_unread` is set, all declared columns come first. The other
    /// columns that the formula reads follow in order of first use.
    fn columns(&self, formula: &Formula) -> Vec<(String, ColumnType)> {
        let mut columns = if self.keeps_unread { self.types.to_vec() } else { Vec::new() };
        for name in formula.variables() {
            let is_known =
                columns.iter().any(|(known, _)| known == name) || self.bindings.iter().any(|(known, _)| known == name);
            let given = self.types.iter().find(|(known, _)| known == name);
            let is_list = self.symbols.lists.iter().any(|list| list.name == *name);
            let declared = self.symbols.vars_only.iter().flatten().find(|(known, _)| known == name);
            if !is_known && !is_list && (given.is_some() || declared.is_some() || constant(name).is_none()) {
                let ty = given.map(|(_, ty)| *ty).or_else(|| declared?.1);
                columns.push((name.clone(), ty.unwrap_or(ColumnType::Float)));
            }
        }
        columns
    }
}

/// The errors of a formula that was compiled outside a job.
#[derive(Clone, Debug)]
pub struct RefusedFormula {
    /// The errors in source order. Never empty.
    pub errors: Vec<FormulaError>,
    /// The columns that the formula reads, if it could be parsed.
    pub columns: Vec<(String, ColumnType)>,
}

/// A single formula, compiled as in a job, for inspection before any job exists.
#[derive(Debug)]
pub struct FormulaProgram {
    plan: Plan,
    result_type: Option<ColumnType>,
    columns: Vec<(String, ColumnType)>,
    notes: Vec<String>,
}

impl FormulaProgram {
    /// Compiles a formula. `tier` selects how it is evaluated.
    ///
    /// # Errors
    /// The formula does not parse, or uses a name that is not allowed.
    pub fn compile(
        text: &str,
        context: FormulaContext<'_>,
        limits: &FormulaLimits,
        tier: TierChoice,
    ) -> Result<Self, RefusedFormula> {
        let mut bindings = context.bindings.to_vec();
        declare(&mut bindings, context.symbols);
        let words = if context.symbols.vars_only.is_none() { quipu_formula::literal_words(text) } else { Vec::new() };
        let is_variable = |name: &str| {
            words.iter().any(|(own, is_operand)| own == name && *is_operand)
                || context.types.iter().any(|(own, _)| own == name)
                || bindings.iter().any(|(own, _)| own == name)
        };
        let formula = Definitions::from_policy(context.symbols, limits, &[])
            .map(|definitions| definitions.with_lists(&bindings))
            .and_then(|definitions| Formula::parse_among(text, limits, [].into(), &definitions, &is_variable))
            .map_err(|error| RefusedFormula { errors: vec![error], columns: Vec::new() })?;
        let columns = context.columns(&formula);
        let mut symbols = Symbols::new(&columns, &bindings, context.symbols);
        for list in &context.symbols.lists {
            symbols.variables.push((list.name.clone(), None));
            symbols.tuples.push((list.name.clone(), Vec::from_iter(list.element)));
        }
        symbols.checks_every_branch = true;
        symbols.allows_totals = context.keeps_unread;
        symbols.assumed =
            columns.iter().map(|(name, _)| name).filter(|name| !context.is_declared(name)).cloned().collect();
        let mut errors = formula.errors(&symbols, ERRORS_EACH_MAX);
        if errors.is_empty() {
            errors.extend(context.must_be.and_then(|wanted| formula.check_result(&symbols, wanted).err()));
        }
        if !errors.is_empty() {
            return Err(RefusedFormula { errors, columns });
        }
        let plan = Plan::new(&formula, &columns, &bindings, limits, tier);
        symbols.variables.extend(context.types.iter().map(|(name, ty)| (name.clone(), Some(*ty))));
        let notes = formula.notes_with_unknown_variables(&symbols);
        let required = context.must_be.filter(|wanted| formula.always_gives(&symbols, *wanted));
        // Fall back to the type checker, because the plan is built without the types of the declared lists.
        let result_type = plan.value_type().one().or_else(|| formula.value_type(&symbols).one()).or(required);
        Ok(Self { result_type, plan, columns, notes })
    }

    /// Returns the result type, or `None` if it depends on the row. A formula that mixes ints with floats or decimals
    /// has the float or decimal type if `must_be` requires that type.
    pub fn result_type(&self) -> Option<ColumnType> {
        self.result_type
    }

    /// Returns the evaluation plan.
    pub fn plan(&self) -> &Plan {
        &self.plan
    }

    /// Returns the input columns, in the order in which the intermediate representation numbers them.
    pub fn columns(&self) -> &[(String, ColumnType)] {
        &self.columns
    }

    /// Returns warnings about surprising parts of the formula.
    pub fn notes(&self) -> &[String] {
        &self.notes
    }
}
