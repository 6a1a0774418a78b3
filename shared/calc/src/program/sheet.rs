//! A sheet is a set of named formulas that may read each other. This module parses, orders and checks them.

use super::compile::refuse;
use super::draws::ParameterScope;
use super::edits::check_column_name;
use super::formulas::{FormulaSet, Reduced};
use super::supplied::{Supplied, Supplies, drawn_name};
use super::{CompileError, JobProgram};
use crate::row_number::{UNIQUE, bound_windows};
use quipu_engine::Plan;
use quipu_formula::{Definitions, Formula, FormulaError, FormulaLimits, Symbols, constant};
use quipu_spec::error::Code;
use quipu_spec::evaluation::TierChoice;
use quipu_spec::job::{Aggregate, ColumnType, FunctionSet, JobKind, RowFormat, Scalar, SymbolPolicy};
use quipu_table::columnar::nested_types;
use quipu_table::is_identifier;
use quipu_table::render::{OutputCell, OutputLayout};
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;

/// The maximum number of names that an error lists, for the formulas in a cycle or for the known columns.
const NAMES_SHOWN_MAX: usize = 10;
/// The name and text of a constant formula that is evaluated if the output has no computed column. Its row states
/// determine which rows are output.
pub(super) const WITNESS: (&str, &str) = ("", "true");

/// The source of a variable that a formula reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum ValueSource {
    /// A column of the job's input.
    Input(usize),
    /// The value of another formula.
    Formula(usize),
}

/// A compiled formula of a sheet. It is evaluated over blocks that hold only the columns that it reads.
#[derive(Debug)]
pub(super) struct SheetFormula {
    pub(super) name: String,
    pub(super) plan: Arc<Plan>,
    /// The source of each of the plan's columns, in order.
    pub(super) reads: Vec<ValueSource>,
    /// The names and types of the plan's columns.
    pub(super) variables: Vec<(String, ColumnType)>,
    /// The result type, or `None` if it depends on the row.
    pub(super) ty: Option<ColumnType>,
    /// Set if the values come from a lookup, a draw or another source, rather than from evaluating `plan`.
    pub(super) supplied: Option<Arc<Supplied>>,
}

/// The variables and functions that formulas of a job may name.
pub(super) struct SheetContext<'a> {
    pub(super) inputs: &'a [(String, ColumnType)],
    pub(super) bindings: &'a [(String, Scalar)],
    pub(super) policy: &'a SymbolPolicy,
    pub(super) definitions: &'a Arc<Definitions>,
    pub(super) limits: &'a FormulaLimits,
    pub(super) tier: TierChoice,
    /// The job's row count, if known.
    pub(super) rows: Option<u64>,
    pub(super) supplied: &'a HashMap<String, Arc<Supplied>>,
}

impl SheetContext<'_> {
    /// Returns the names that a formula reads.
    fn reads<'f>(&'f self, name: &str, formula: &'f Formula) -> &'f [String] {
        self.supplied.get(name).map_or(formula.variables(), |supplied| &supplied.reads)
    }
}

/// Returns the index of the formula that the name `read` refers to within the formula `reader`. If a formula reads its
/// own name, there are two special cases: in a draw's transform the name means the raw drawn value, and in a formula
/// that replaces a column it means the input column.
fn resolve_formula(
    formulas: &HashMap<String, usize>,
    context: &SheetContext<'_>,
    reader: &str,
    read: &str,
) -> Option<usize> {
    if reader != read {
        return formulas.get(read).copied();
    }
    let own = if context.definitions.name_table().column(read).is_none() { formulas.get(read) } else { None };
    formulas.get(&drawn_name(read)).or(own).copied()
}

/// The formulas of a job, addressed by index.
#[derive(Debug, Default)]
pub(super) struct Sheet {
    pub(super) formulas: Vec<SheetFormula>,
    by_name: HashMap<String, usize>,
}

/// A formula that is parsed and not yet checked.
struct Parsed<'a> {
    name: &'a str,
    formula: Formula,
    /// The indexes of the formulas that this one reads.
    needs: Vec<usize>,
}

impl Sheet {
    /// Parses and checks named formulas. They refer to each other by name, so their order does not matter.
    ///
    /// # Errors
    /// A formula is invalid, or the formulas form a cycle.
    pub(super) fn new(formulas: &[(&str, &str)], context: &SheetContext<'_>) -> Result<Self, CompileError> {
        let mut by_name = HashMap::with_capacity(formulas.len());
        for (index, (name, _)) in formulas.iter().enumerate() {
            if by_name.insert((*name).to_owned(), index).is_some() {
                let message = format!("{name} is the name of two formulas; rename one of them");
                return Err(refuse(Code::BadName)(&message));
            }
        }
        let mut nodes = 0;
        let mut parsed = Vec::with_capacity(formulas.len());
        for (name, text) in formulas {
            let formula = Formula::parse_named(name, text, context.limits, context.definitions)
                .map_err(|error| formula_error(name, text, error))?;
            nodes += formula.nodes();
            let max = context.limits.effective().job_nodes_max;
            if nodes > max {
                let message =
                    format!("the formulas of the job have more than {max} nodes (limits.formula.job_nodes_max)");
                return Err(refuse(Code::TooManyNodes)(&message));
            }
            let needs = context
                .reads(name, &formula)
                .iter()
                .filter_map(|read| resolve_formula(&by_name, context, name, read))
                .collect();
            parsed.push(Parsed { name, formula, needs });
        }
        let order = order_of(&parsed)?;
        let inputs: HashMap<&str, usize> =
            context.inputs.iter().enumerate().map(|(index, (name, _))| (name.as_str(), index)).collect();
        let mut checked: Vec<Option<SheetFormula>> = formulas.iter().map(|_| None).collect();
        for index in order {
            let Parsed { name, formula, .. } = &parsed[index];
            let type_of = |index: usize| checked[index].as_ref().and_then(|formula: &SheetFormula| formula.ty);
            let made = check(name, formula, context, &inputs, &by_name, type_of)?;
            checked[index] = Some(made);
        }
        Ok(Self { formulas: checked.into_iter().flatten().collect(), by_name })
    }

    /// Returns the index of the formula `name`.
    pub(super) fn index_of(&self, name: &str) -> Option<usize> {
        self.by_name.get(name).copied()
    }

    /// Checks and compiles a formula that is not part of the sheet, such as the condition. It may read the sheet's
    /// formulas, but they cannot read it.
    pub(super) fn check(&self, text: &str, context: &SheetContext<'_>) -> Result<SheetFormula, CompileError> {
        let formula = Formula::parse_with(text, context.limits, context.definitions)
            .map_err(|error| CompileError::Formula { text: text.to_owned(), error })?;
        let inputs = context.inputs.iter().enumerate().map(|(index, (name, _))| (name.as_str(), index)).collect();
        check("", &formula, context, &inputs, &self.by_name, |index| self.formulas[index].ty)
    }

    /// Returns, for each formula, whether it is among `roots` or their transitive dependencies.
    pub(super) fn needed_for(&self, roots: impl IntoIterator<Item = usize>) -> Vec<bool> {
        let mut needed = vec![false; self.formulas.len()];
        let mut open: Vec<usize> = roots.into_iter().collect();
        while let Some(index) = open.pop() {
            if !std::mem::replace(&mut needed[index], true) {
                open.extend(formulas_of(&self.formulas[index].reads));
            }
        }
        needed
    }
}

impl JobProgram {
    /// Compiles the job's named formulas. `one` is the name and text of the job's main formula, which is included
    /// unless the text is empty. Neither the order of the formulas nor unused formulas affect the results.
    pub(super) fn take_sheet(
        &mut self,
        one: (&str, &str),
        condition: Option<&str>,
        tier: TierChoice,
    ) -> Result<(), CompileError> {
        let spec = Arc::clone(&self.spec);
        let mut set: Vec<(&str, &str)> = spec.set.iter().map(|(name, text)| (&**name, &**text)).collect();
        if !one.1.is_empty() {
            if !set.is_empty() {
                let message = "there is a formula without a name beside those of set; give it a name there";
                return Err(refuse(Code::BadField)(&message));
            }
            set.push(one);
        }
        let mut formulas = set.clone();
        formulas.extend(spec.lets.iter().map(|(name, text)| (&**name, &**text)));
        for (name, _) in &formulas {
            check_column_name(name)?;
            if spec.set.contains_key(*name) && self.definitions.name_table().column(name).is_some() {
                continue;
            }
            self.check_result_name(name)?;
            if spec.bindings.iter().any(|(bound, _)| bound == name) {
                let message = format!("{name} is a formula and bound with -v too; rename one of them");
                return Err(refuse(Code::BoundTwice)(&message));
            }
        }
        let inputs = self.variables.iter().map(|(name, _)| name.as_str());
        let taken: HashSet<&str> = formulas.iter().map(|(name, _)| *name).chain(inputs).collect();
        let supplies = Supplies::for_job(self, |name| taken.contains(name))?;
        formulas.extend(supplies.formulas.iter().map(|(name, text)| (&**name, &**text)));
        formulas.push(WITNESS);
        // Add each aggregate argument, group key and sort key to the sheet as a separate formula, unless it is just the
        // name of an existing formula.
        let known: HashSet<&str> = formulas.iter().map(|(name, _)| *name).collect();
        let aggregates = self.aggregates(&known)?;
        let is_input = |text: &String| self.variables.iter().any(|(name, _)| name == text);
        let reduced = aggregates.iter().flat_map(Aggregate::formulas).map(|text| self.argument(text));
        let keys = spec.by.iter().map(|text| self.key(text)).filter(|text| !is_input(text));
        let sorted = self.hidden_keys.iter().map(|key| key.text.clone());
        let own = reduced.chain(keys).chain(sorted).filter(|text| !known.contains(text.as_str()));
        let own: BTreeMap<String, String> = own.map(|text| (own_name(&text), text)).collect();
        formulas.extend(own.iter().map(|(name, text)| (name.as_str(), text.as_str())));
        formulas.sort_unstable();
        let context = SheetContext {
            inputs: &self.variables,
            bindings: &spec.bindings,
            policy: &spec.symbols,
            definitions: &self.definitions,
            limits: &self.limits,
            supplied: &supplies.values,
            tier,
            rows: self.rows(),
        };
        let sheet = Sheet::new(&formulas, &context)?;
        let condition = condition.map(|condition| sheet.check(condition, &context)).transpose()?;
        let layout = self.edited(self.layout_of(&sheet, &set)?, sheet.index_of(WITNESS.0).unwrap_or_default())?;
        let mut wanted: Vec<usize> = layout.formulas().collect();
        let reduction =
            if aggregates.is_empty() { None } else { Some(self.reduction_of(&sheet, &aggregates, &wanted)?) };
        if let Some(reduction) = &reduction {
            wanted = reduction.needs();
        }
        if wanted.is_empty() || !aggregates.is_empty() {
            wanted.extend(sheet.index_of(WITNESS.0));
        }
        let key_formula =
            |text: &str| sheet.index_of(text).or_else(|| sheet.index_of(&own_name(text))).unwrap_or_default();
        let sorted = Vec::from_iter(self.hidden_keys.iter().map(|key| key_formula(&key.text)));
        wanted.extend(&sorted);
        let unique = if supplies.values.contains_key(UNIQUE) { sheet.index_of(UNIQUE) } else { None };
        let tested = || condition.iter().flat_map(|condition| formulas_of(&condition.reads)).chain(unique);
        // Do not report a formula as unused if a total, a window function or one of their keys reads it, because an
        // earlier pass computed it.
        let totals = spec.bindings.iter().map(|(name, _)| name).chain(spec.null_types.keys()).map(String::as_str);
        let keys = spec.unique.iter().flatten().chain(spec.order_by.iter().map(|key| &key.column)).map(String::as_str);
        let earlier = totals.chain(bound_windows(&spec)).chain(keys).flat_map(quipu_table::words);
        let earlier = earlier.map(|word| word.trim_end_matches(":desc").trim_end_matches(":asc"));
        let names = set.iter().map(|(name, _)| *name).chain(earlier);
        let asked = sheet.needed_for(names.filter_map(|name| sheet.index_of(name)).chain(tested()));
        let selected = sheet.needed_for(wanted.iter().copied().chain(tested()));
        let is_unused = |name: &&String| sheet.index_of(name).is_some_and(|index| !asked[index] && !selected[index]);
        self.unused = spec.lets.keys().filter(is_unused).cloned().collect();
        let computed =
            sheet.formulas.iter().zip(&selected).filter(|(_, selected)| **selected).map(|(formula, _)| formula);
        let read = computed.chain(&condition).flat_map(|formula| &formula.reads).filter_map(|source| match source {
            ValueSource::Input(input) => Some(*input),
            ValueSource::Formula(_) => None,
        });
        let mut read: BTreeSet<usize> = read.collect();
        read.extend(reduction.iter().flat_map(|reduction| reduction.inputs()));
        if reduction.is_some() && !spec.select.is_empty() {
            // Also read the selected input columns, because `top` and `argmax` report them for the rows that they pick.
            read.extend(layout.inputs());
        }
        self.layout = layout;
        self.take_columns(&read)?;
        let (is_generated, columns) = (self.source.is_some(), &self.wanted);
        let column = |input: usize| if is_generated { input } else { columns.partition_point(|index| *index < input) };
        let (formulas, set_indexes) = FormulaSet::new(&sheet, &wanted, condition.as_ref(), unique, column);
        for (key, formula) in self.hidden_keys.iter_mut().zip(sorted) {
            key.formula = set_indexes[formula].unwrap_or_default();
        }
        self.layout = self.layout.with_formulas_at(|formula| set_indexes[formula].unwrap_or_default());
        if let Some(mut reduction) = reduction {
            let set_index = |formula: usize| set_indexes[formula].unwrap_or_default();
            let key = |source: &ValueSource| match *source {
                ValueSource::Input(input) => ValueSource::Input(column(input)),
                ValueSource::Formula(formula) => ValueSource::Formula(set_index(formula)),
            };
            self.reduced = Reduced {
                columns: reduction.columns.iter().map(|formula| set_index(*formula)).collect(),
                keys: reduction.keys.iter().map(|(_, source, _)| key(source)).collect(),
                witness: sheet.index_of(WITNESS.0).map_or(0, set_index),
            };
            let errors = reduction.plan_errors(self)?;
            self.shape = Arc::new(self.shape_of(reduction.output_columns(), reduction.keys.len(), errors)?);
            let reducers = reduction.reducers(&self.spec, &self.limits, &self.column_names());
            self.reducers = Some(reducers.map_err(|error| refuse(error.code())(&error))?);
        }
        self.formulas = Some(formulas);
        Ok(())
    }

    /// Returns the formula for an aggregate argument or a lookup key. If `text` equals a column header, the formula is
    /// that column's variable.
    pub(super) fn argument(&self, text: &str) -> String {
        self.definitions.name_table().column_named(text).map_or(text.trim(), |column| &column.variable).to_owned()
    }

    /// Like [`Self::argument`], for a group key. A 32-bit float column is wrapped in `float32(..)`, so that the key is
    /// the number that the cell prints as.
    pub(super) fn key(&self, text: &str) -> String {
        let is_plain = self.spec.symbols.functions == FunctionSet::None || self.spec.set.contains_key(text.trim());
        match self.definitions.name_table().column_named(text).filter(|column| column.is_float32 && !is_plain) {
            Some(column) => format!("float32({})", column.variable),
            None => self.argument(text),
        }
    }

    /// Returns the output layout: the selected columns, or else all inputs followed by `set` in name order. Formulas
    /// are identified by their index in the sheet.
    fn layout_of(&self, sheet: &Sheet, set: &[(&str, &str)]) -> Result<OutputLayout, CompileError> {
        let witness = sheet.index_of(WITNESS.0).unwrap_or_default();
        let (table, inputs) = (self.definitions.name_table(), &self.variables[..self.own_columns()]);
        let mut computed: Vec<(usize, String)> =
            set.iter().filter_map(|(name, _)| Some((sheet.index_of(name)?, (*name).to_owned()))).collect();
        // Sorting by sheet index sorts by name, because a sheet stores its formulas in name order.
        computed.sort_unstable();
        let mut select = self.spec.select.clone();
        if select.is_empty() {
            let added: Vec<&String> =
                computed.iter().map(|(_, name)| name).filter(|name| table.column(name).is_none()).collect();
            let only_copies = computed.is_empty() && self.spec.cell_format() == RowFormat::Plain;
            if added.len() == computed.len() && !only_copies || self.spec.reduces() {
                return Ok(OutputLayout::all(self.own_columns(), computed));
            }
            select.extend(inputs.iter().map(|(variable, _)| variable).chain(added).cloned());
        }
        let indexes: HashMap<&str, usize> = inputs.iter().map(|(variable, _)| variable.as_str()).zip(0..).collect();
        let (mut cells, mut names) = (Vec::with_capacity(select.len()), Vec::new());
        let mut seen = HashSet::new();
        for name in &select {
            let column = table.column_named(name);
            let variable = column.map_or(name, |column| &column.variable);
            let input = indexes.get(variable.as_str());
            let cell = match sheet.index_of(variable) {
                Some(formula) if !name.is_empty() => {
                    // A formula that replaces an input column is output under that column's original header.
                    names.push(match column {
                        Some(column) if input.is_some() => column.header.clone(),
                        _ => variable.clone(),
                    });
                    OutputCell::Computed(formula)
                }
                _ => OutputCell::Input(*input.ok_or_else(|| self.no_column(name, sheet))?),
            };
            if !seen.insert(cell) {
                return Err(refuse(Code::RepeatedVariable)(&format!("{name} is selected twice; leave one out")));
            }
            cells.push(cell);
        }
        let first =
            cells.iter().find_map(|cell| if let OutputCell::Computed(formula) = cell { Some(*formula) } else { None });
        let witness = first.unwrap_or(witness);
        Ok(OutputLayout::chosen(cells, names, witness))
    }

    #[cold]
    fn no_column(&self, name: &str, sheet: &Sheet) -> CompileError {
        let computed = sheet.formulas.iter().map(|formula| formula.name.as_str());
        let computed = computed.filter(|name| !name.is_empty() && !name.starts_with('('));
        let names: Vec<&str> =
            self.variables[..self.own_columns()].iter().map(|(name, _)| name.as_str()).chain(computed).collect();
        let mut known = names.iter().take(NAMES_SHOWN_MAX).copied().collect::<Vec<_>>().join(", ");
        if names.len() > NAMES_SHOWN_MAX {
            known.push_str(&format!(" and {} more", names.len() - NAMES_SHOWN_MAX));
        }
        if self.spec.reduces() {
            known.push_str("; with --reduce, --select chooses from the rows' columns, and --drop omits results");
        } else if let JobKind::Map { schema, .. } = &self.spec.kind
            && !nested_types(schema, [name].into_iter()).is_empty()
        {
            known.push_str(&format!("; --set NAME={name} makes a column of this nested value"));
        }
        refuse(Code::BadName)(&format!("there is no column {name:?} to select; known are {known}"))
    }
}

/// Returns the internal name of an anonymous formula. No other formula can refer to that name.
pub(super) fn own_name(text: &str) -> String {
    format!("({})", text.trim())
}

/// Returns the indexes of the formulas among `reads`.
pub(super) fn formulas_of(reads: &[ValueSource]) -> impl Iterator<Item = usize> + '_ {
    reads.iter().filter_map(|source| match source {
        ValueSource::Formula(index) => Some(*index),
        ValueSource::Input(_) => None,
    })
}

fn formula_error(name: &str, text: &str, mut error: FormulaError) -> CompileError {
    if !name.is_empty() {
        error.message = format!("{name}: {}", error.message);
    }
    CompileError::Formula { text: text.to_owned(), error }
}

/// Sorts the formulas topologically, so that each comes after those that it reads.
fn order_of(formulas: &[Parsed<'_>]) -> Result<Vec<usize>, CompileError> {
    let mut readers: Vec<Vec<usize>> = vec![Vec::new(); formulas.len()];
    let mut waiting: Vec<usize> = Vec::with_capacity(formulas.len());
    for (index, formula) in formulas.iter().enumerate() {
        waiting.push(formula.needs.len());
        formula.needs.iter().for_each(|needed| readers[*needed].push(index));
    }
    let mut ready: BTreeSet<usize> = (0..formulas.len()).filter(|index| waiting[*index] == 0).collect();
    let mut order = Vec::with_capacity(formulas.len());
    while let Some(index) = ready.pop_first() {
        order.push(index);
        for reader in &readers[index] {
            waiting[*reader] -= 1;
            if waiting[*reader] == 0 {
                ready.insert(*reader);
            }
        }
    }
    match waiting.iter().position(|waiting| *waiting > 0) {
        None => Ok(order),
        Some(first) => Err(cycle(formulas, &waiting, first)),
    }
}

/// Builds the error for a dependency cycle. Every formula that the topological sort left over reads another leftover
/// formula, so following those dependencies from `first` leads to a cycle.
fn cycle(formulas: &[Parsed<'_>], waiting: &[usize], first: usize) -> CompileError {
    let mut seen = HashMap::new();
    let mut path = Vec::new();
    let mut index = first;
    let start = loop {
        if let Some(start) = seen.insert(index, path.len()) {
            break start;
        }
        path.push(index);
        let next = formulas[index].needs.iter().copied().filter(|needed| waiting[*needed] > 0).min();
        let Some(next) = next else { break 0 };
        index = next;
    };
    let mut members = path[start..].to_vec();
    // Start at the lowest index, so that the message does not depend on where the cycle was entered.
    let least = members.iter().enumerate().min_by_key(|(_, index)| **index).map_or(0, |(at, _)| at);
    members.rotate_left(least);
    let name = |index: &usize| formulas[*index].name;
    let message = match &members[..] {
        [one] => format!("{} reads itself, and is no column of the input; give the formula another name", name(one)),
        [first, ..] if members.len() <= NAMES_SHOWN_MAX => {
            let names: Vec<&str> = members.iter().chain([first]).map(name).collect();
            format!("formulas read each other in a cycle: {}", names.join(" reads "))
        }
        _ => {
            let names: Vec<&str> = members.iter().take(NAMES_SHOWN_MAX).map(name).collect();
            format!("{} formulas read each other in a cycle: {} reads ..", members.len(), names.join(" reads "))
        }
    };
    refuse(Code::FormulaCycle)(&message)
}

/// Checks and compiles a formula whose dependencies are already checked.
fn check(
    name: &str,
    formula: &Formula,
    context: &SheetContext<'_>,
    inputs: &HashMap<&str, usize>,
    formulas: &HashMap<String, usize>,
    type_of: impl Fn(usize) -> Option<ColumnType>,
) -> Result<SheetFormula, CompileError> {
    let refused = |error| formula_error(name, formula.text(), error);
    let read = context.reads(name, formula);
    let bindings: Vec<(String, Scalar)> =
        context.bindings.iter().filter(|(bound, _)| read.contains(bound)).cloned().collect();
    let (mut reads, mut variables) = (Vec::new(), Vec::new());
    let mut is_known = true;
    for variable in read {
        let computed = resolve_formula(formulas, context, name, variable);
        if let Some(index) = inputs.get(variable.as_str())
            && computed.is_none()
        {
            reads.push(ValueSource::Input(*index));
            variables.push((variable.clone(), context.inputs[*index].1));
        } else if let Some(index) = computed {
            let Some(ty) = type_of(index) else {
                let message = format!(
                    "{}{variable} can't be read by another formula: its type depends on the row; write float(..), int(..) or \
                     a function of text around what it gives",
                    if name.is_empty() { String::new() } else { format!("{name}: ") }
                );
                return Err(refuse(Code::WrongType)(&message));
            };
            reads.push(ValueSource::Formula(index));
            variables.push((variable.clone(), ty));
        } else {
            is_known &= bindings.iter().any(|(bound, _)| bound == variable) || constant(variable).is_some();
        }
    }
    let mut symbols = Symbols::new(&variables, &bindings, &policy_for(&variables, &reads, context.policy));
    if !is_known {
        // The formula reads an unknown name. Declare every name of the job, so that the error can suggest a similar
        // spelling.
        let every = context.inputs.iter().map(|(name, ty)| (name.clone(), Some(*ty)));
        let bound = context.bindings.iter().map(|(name, value)| (name.clone(), value.column_type()));
        let mut names: Vec<&String> =
            formulas.keys().filter(|name| is_identifier(name) || read.contains(name)).collect();
        names.sort();
        symbols.variables = every.chain(bound).chain(names.into_iter().map(|name| (name.clone(), None))).collect();
    }
    formula.check(&symbols).map_err(refused)?;
    let plan = Plan::new(formula, &variables, &bindings, context.limits, context.tier).for_rows(context.rows);
    let supplied = context.supplied.get(name).cloned();
    let SheetContext { limits, tier, rows, .. } = *context;
    let scope = ParameterScope { columns: &variables, bindings: &bindings, symbols: &symbols, limits, tier, rows };
    supplied.iter().try_for_each(|supplied| supplied.check(name, &scope))?;
    let ty = supplied.as_ref().map_or(plan.value_type().one(), |supplied| Some(supplied.ty));
    Ok(SheetFormula { name: name.to_owned(), plan: Arc::new(plan), reads, variables, ty, supplied })
}

/// Returns the symbol policy for checking one formula. The other formulas that it reads are added to `vars_only`,
/// because `vars_only` restricts only input variables.
fn policy_for(variables: &[(String, ColumnType)], reads: &[ValueSource], policy: &SymbolPolicy) -> SymbolPolicy {
    let vars_only = policy.vars_only.as_ref().map(|allowed| {
        let formulas = variables.iter().zip(reads).filter(|(_, source)| matches!(source, ValueSource::Formula(_)));
        allowed.iter().cloned().chain(formulas.map(|((name, _), _)| (name.clone(), None))).collect()
    });
    // Omit the user-defined functions from the policy, because the parser has already inlined them.
    SymbolPolicy { vars_only, lists: policy.lists.clone(), functions: policy.functions, ..SymbolPolicy::default() }
}

#[cfg(test)]
mod tests;
