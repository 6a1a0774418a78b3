//! The dependency graph of a workbook's cells. It records each cell's dependencies, its type, and how many passes must
//! run before it has a value.
//!
//! A formula of `[set]` that has the name of an input column replaces it. That formula has a scope of its own, which
//! holds the input column and the formula's totals and window functions. All other formulas read the new value.

use super::values::BookValue;
use super::{BookError, BookSchemas, BookSpan, BookText, ERRORS_MAX, REDUCE, Workbook};
use quipu_calc::indexed::check_length_as_index;
use quipu_calc::lookup::{JoinColumns, check_keys};
use quipu_calc::names::add_columns;
use quipu_calc::totals::PassCall;
use quipu_engine::Plan;
use quipu_engine::source::drawn_type;
use quipu_formula::{Definitions, Formula, FormulaError, NameTable, Symbols, constant, viewed_column};
use quipu_spec::error::Code;
use quipu_spec::evaluation::{FormulaLimits, TierChoice};
use quipu_spec::job::{ColumnType, Scalar, SymbolPolicy};
use quipu_spec::query::QueryFormula;
use serde::Serialize;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

/// The maximum number of errors reported per formula. `CANDIDATES_MAX` is the maximum number of cell names that are
/// searched for a spelling suggestion.
pub(crate) const UNKNOWN_MAX: usize = 4;
const CANDIDATES_MAX: usize = 1_000;
/// The maximum number of cells that the error for a cycle lists.
const CYCLE_SHOWN_MAX: usize = 10;
/// The name of the cell that holds the `where` condition. Formulas cannot refer to this name.
pub(crate) const WHERE: &str = "(where)";
/// The names of the cells that hold the keys of `unique` and of `order_by`.
pub(crate) const UNIQUE: &str = "(unique)";
pub(crate) const ORDER: &str = "(order_by)";

/// A node of a workbook's dependency graph, such as a column, variable, formula, lookup or aggregate.
#[derive(Clone, Debug, Serialize, utoipa::ToSchema)]
pub struct BookCell {
    /// The name by which formulas read the cell; in parentheses if they cannot read it.
    pub name: String,
    /// The section that defines the cell.
    pub kind: BookCellKind,
    /// The type of the cell's value, if it has a value of a known type.
    #[serde(rename = "type")]
    pub ty: Option<ColumnType>,
    /// The cell's formula, reduction or keys.
    pub formula: String,
    /// The names of the cells that this cell reads.
    pub reads: Vec<String>,
    /// Estimated nanoseconds per row of the cell's formulas, each counted separately.
    pub cost_ns: f64,
    /// The passes that compute or read the cell, numbered from 1.
    pub passes: Vec<usize>,
}

/// The section of a workbook that a cell comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, utoipa::ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum BookCellKind {
    /// A column of the table.
    Input,
    /// A variable.
    Var,
    /// A formula that is not an output column.
    Let,
    /// A computed column.
    Set,
    /// The condition.
    Where,
    /// The keys of a lookup, or one of its columns.
    Lookup,
    /// The keys of a group, or those by which rows are sorted or compared.
    Group,
    /// A reduction, of all rows or by group.
    Reduce,
    /// An axis.
    Over,
    /// A random variable.
    Draw,
}

quipu_spec::named!(BookCellKind {
    Input = "input",
    Var = "var",
    Let = "let",
    Set = "set",
    Where = "where",
    Lookup = "lookup",
    Group = "group",
    Reduce = "reduce",
    Over = "over",
    Draw = "draw",
});

/// A cell with the state that planning needs.
pub(crate) struct CellNode<'b> {
    pub(crate) cell: BookCell,
    pub(crate) at: BookSpan,
    /// The lookup or group that the cell belongs to.
    pub(crate) owner: &'b str,
    /// The cell's aggregate or formula over aggregates, if the cell is a valid value of a group.
    pub(crate) value: Option<BookValue<'b>>,
    /// The call, if the cell is a total or a window function.
    pub(crate) call: Option<PassCall>,
    /// If this node is a call within a formula, the index of the first cell that contains the call. Such nodes are
    /// omitted from the plan's list of cells.
    pub(crate) caller: Option<usize>,
    /// If the cell replaces an input column, or is a call within such a cell, the name of that column.
    pub(crate) scope: Option<&'b str>,
    /// The formulas that are evaluated for each row.
    pub(crate) texts: Vec<BookText>,
    formulas: Vec<Formula>,
    /// The number of formula nodes that the cell counts for in the size limit of all passes.
    pub(crate) size: usize,
    /// The type of each formula.
    pub(crate) types: Vec<Option<ColumnType>>,
    /// The cells that this cell reads in each row.
    pub(crate) reads: Vec<usize>,
    /// If the cell is a formula over aggregates, the other values of the same group that it reads. The same pass
    /// computes the cell and these values.
    pub(crate) siblings: Vec<usize>,
    /// The length of the longest dependency chain that starts at this cell and follows `siblings`.
    pub(crate) level: usize,
    /// The length of the longest chain of reductions that must finish before the cell has a value.
    pub(crate) depth: usize,
    /// Whether the cell is valid but has no single type, so that no formula can read it.
    pub(crate) is_untyped: bool,
}

/// Returns how many formula nodes a variable's value counts for in the size limit of a job.
fn nodes_of(value: &Scalar) -> usize {
    match value {
        Scalar::String(text) => text.len() / size_of::<Scalar>(),
        Scalar::Tuple(values) => values.len() + values.iter().map(nodes_of).sum::<usize>(),
        _ => 0,
    }
}

pub(crate) struct CellGraph<'b> {
    pub(crate) book: &'b Workbook,
    pub(crate) schemas: &'b BookSchemas,
    pub(crate) limits: &'b FormulaLimits,
    pub(crate) nodes: Vec<CellNode<'b>>,
    pub(crate) by_name: HashMap<String, usize>,
    /// The cell indexes in topological order: each cell comes after the cells that it reads.
    pub(crate) order: Vec<usize>,
    pub(crate) errors: Vec<BookError>,
    /// The functions and names that are used to parse formulas over aggregates.
    pub(crate) result_definitions: Arc<Definitions>,
    /// The names of the indexed draws.
    indexed: HashSet<&'b String>,
    /// The total number of nodes in the formulas parsed so far.
    pub(crate) size: usize,
}

/// Whether a name is, or could be, that of a cell which formulas cannot read.
pub(crate) fn is_internal(name: &str) -> bool {
    name.starts_with('(') && name.ends_with(')') && (name.contains(' ') || [WHERE, UNIQUE, ORDER].contains(&name))
}

/// Returns the name of the cell that holds the keys of a group.
pub(crate) fn keys_name(group: &str) -> String {
    format!("(group {group})")
}

/// Returns the name of the cell that holds the dependencies of a result's `having` and `sort`.
pub(crate) fn edits_name(result: &str) -> String {
    format!("(output {result})")
}

/// Returns the key in [`CellGraph::by_name`] of the cell that is called `name` within `scope`.
pub(crate) fn scoped_name(scope: Option<&str>, name: &str) -> String {
    match scope {
        None => name.to_owned(),
        Some(column) if column == name => format!("(input {name})"),
        Some(column) => format!("({name} in {column})"),
    }
}

/// Returns the name by which formulas read a value of a group.
pub(crate) fn value_name(group: &str, value: &str) -> String {
    if group == REDUCE { value.to_owned() } else { format!("{group}.{value}") }
}

impl<'b> CellGraph<'b> {
    pub(crate) fn new(book: &'b Workbook, schemas: &'b BookSchemas, limits: &'b FormulaLimits) -> Self {
        let (nodes, by_name, order, errors) = (Vec::new(), HashMap::new(), Vec::new(), book.errors.clone());
        let (result_definitions, indexed) = (Arc::default(), book.model.indexed().map(|draw| &draw.name).collect());
        let mut graph =
            Self { book, schemas, limits, nodes, by_name, order, errors, result_definitions, indexed, size: 0 };
        graph.add_formulas();
        graph.add_groups();
        graph.add_lookups();
        graph.add_model();
        graph.add_keys_of_rows();
        graph.add_edits_of_groups();
        if graph.add_calls() && graph.parse() {
            graph.order_windows();
            graph.sort();
            graph.order.clone().into_iter().for_each(|id| graph.check(id));
        }
        graph
    }

    pub(crate) fn refuse(&mut self, at: &BookSpan, code: Code, message: String) {
        self.refuse_as(at, code, code, message);
    }

    /// Like [`Self::refuse`], but also records `query_code`, the error code that the same mistake has in a query.
    pub(crate) fn refuse_as(&mut self, at: &BookSpan, code: Code, query_code: Code, message: String) {
        if self.errors.len() < ERRORS_MAX {
            self.errors.push(BookError { query_code: query_code.into(), ..self.book.error(at, code, message) });
        }
    }

    pub(crate) fn refuse_formula(&mut self, id: usize, text: &BookText, error: &FormulaError) {
        let message = format!("{}: {}", self.nodes[self.nodes[id].caller.unwrap_or(id)].cell.name, error.message);
        self.refuse(&self.book.span_of(text, error), error.code, message);
    }

    pub(crate) fn add(
        &mut self,
        name: &str,
        kind: BookCellKind,
        at: &BookSpan,
        texts: &[BookText],
    ) -> &mut CellNode<'b> {
        let id = self.nodes.len();
        let first = *self.by_name.entry(name.to_owned()).or_insert(id);
        if first != id {
            let other = self.nodes[first].cell.kind;
            let query_code = if [kind, other].contains(&BookCellKind::Var) { Code::BoundTwice } else { Code::BadName };
            let message = format!("{name} is a name of [{}] already; rename one of them", other.name());
            self.refuse_as(at, Code::BadName, query_code, message);
        }
        let formula = texts.iter().map(|text| text.text.trim()).collect::<Vec<_>>().join(", ");
        let (name, reads, passes) = (name.to_owned(), Vec::new(), Vec::new());
        self.nodes.push(CellNode {
            cell: BookCell { name, kind, ty: None, formula, reads, cost_ns: 0.0, passes },
            at: at.clone(),
            owner: "",
            value: None,
            call: None,
            caller: None,
            scope: None,
            texts: texts.to_vec(),
            formulas: Vec::new(),
            types: Vec::new(),
            reads: Vec::new(),
            siblings: Vec::new(),
            level: 0,
            depth: 0,
            size: 0,
            is_untyped: false,
        });
        &mut self.nodes[id]
    }

    fn add_formulas(&mut self) {
        let (book, schema) = (self.book, &self.schemas.input);
        for column in schema.iter().flat_map(|schema| &schema.columns) {
            self.add_input(&column.variable, column.ty);
        }
        if schema.is_none() {
            for (name, ty) in &book.input.options.types {
                self.add_input(name, *ty);
            }
        }
        for (name, (at, value)) in &book.variables {
            self.add(name, BookCellKind::Var, at, &[]).cell.ty = value.column_type();
        }
        let lets = book.lets.iter().map(|(name, text)| (name.as_str(), BookCellKind::Let, text));
        let set = book.set.iter().map(|(name, text)| (name.as_str(), BookCellKind::Set, text));
        let condition = book.condition.iter().map(|text| (WHERE, BookCellKind::Where, text));
        for (name, kind, text) in condition.chain(lets).chain(set) {
            // Without a schema, a formula that mentions its own name may replace a column.
            let is_column = self.by_name.contains_key(&scoped_name(Some(name), name))
                || (schema.is_none() && text.text.contains(name));
            let node = self.add(name, kind, &text.at, std::slice::from_ref(text));
            node.scope = (kind == BookCellKind::Set && is_column).then_some(name);
        }
    }

    fn add_input(&mut self, name: &str, ty: ColumnType) {
        let book = self.book;
        let name = scoped_name(book.set.contains_key(name).then_some(name), name);
        self.add(&name, BookCellKind::Input, &book.input.at, &[]).cell.ty = Some(ty);
    }

    /// Returns the cell that `name` refers to in the formulas of the cell `reader`.
    fn resolve(&self, reader: usize, name: &str) -> Option<usize> {
        let scope = self.nodes[reader].scope;
        let scoped = self.by_name.get(&scoped_name(scope, name));
        if scope == Some(name) { scoped.copied() } else { scoped.or_else(|| self.by_name.get(name)).copied() }
    }

    fn add_groups(&mut self) {
        let book = self.book;
        for (owner, group) in &book.groups {
            let mut reads = Vec::from_iter(self.by_name.get(WHERE).copied());
            if !group.by.is_empty() {
                reads.push(self.nodes.len());
                let key = |key: &BookText| BookText { text: self.group_key(key).formula, at: key.at.clone() };
                let keys = Vec::from_iter(group.by.iter().map(key));
                self.add(&keys_name(owner), BookCellKind::Group, &group.at, &keys);
            }
            self.add_values(owner, group, &reads);
        }
    }

    /// Splits a group key `NAME = FORMULA` into its name and formula, unless the whole key is a column header of the
    /// table.
    pub(crate) fn group_key(&self, key: &BookText) -> QueryFormula {
        let text = key.text.trim();
        let (name, formula) = quipu_calc::column_list::parse_key(text);
        let mut columns = self.schemas.input.iter().flat_map(|schema| &schema.columns);
        if name.is_some() && columns.any(|column| column.name.trim() == text) {
            return quipu_kernel::syntax::quoted(text).into();
        }
        QueryFormula { name: name.map(|name| name.trim().to_owned()), formula: formula.trim().to_owned() }
    }

    /// Adds the cells that hold the keys of `unique`, of `order_by`, and of the `sort` option of the `rows` result.
    fn add_keys_of_rows(&mut self) {
        let book = self.book;
        let sort = book.edits.get(super::ROWS).map_or(&[][..], |edits| &edits.sort);
        for (name, keys) in [(ORDER.to_owned(), &book.order_by[..]), (edits_name(super::ROWS), sort)] {
            if let Some(first) = keys.first() {
                self.add(&name, BookCellKind::Group, &first.at, &Vec::from_iter(keys.iter().map(|key| key.formula())));
            }
        }
        if let Some((at, keys)) = &book.unique {
            let (unique, order) = (self.nodes.len(), self.by_name.get(ORDER).copied());
            self.add(UNIQUE, BookCellKind::Group, at, keys).reads.extend(order);
            let values = self.nodes.iter_mut().filter(|node| node.cell.kind == BookCellKind::Reduce);
            values.for_each(|node| node.reads.push(unique));
        }
    }

    fn add_lookups(&mut self) {
        let (book, schemas) = (self.book, self.schemas);
        for (owner, lookup) in &book.lookups {
            let (at, keys) = (&lookup.table.at, self.nodes.len());
            self.add(&format!("(lookup {owner})"), BookCellKind::Lookup, at, &lookup.keys).owner = owner;
            let Some(schema) = schemas.lookups.get(owner) else { continue };
            let values = JoinColumns::new(schema, &lookup.join).map(|columns| columns.values).unwrap_or_else(|error| {
                self.refuse(at, error.code(), format!("lookup {owner}: {error}"));
                Vec::new()
            });
            self.nodes[keys].size = schema.columns.len();
            if !self.fits(self.nodes.len() + values.len(), at) {
                return;
            }
            let is_taken = self.by_name.contains_key(owner) || book.model.names().any(|name| name == owner);
            for column in values.iter().map(|index| &schema.columns[*index]) {
                let short = (values.len() == 1 && !is_taken).then(|| owner.clone());
                for name in short.into_iter().chain([format!("{owner}.{}", column.variable)]) {
                    let node = self.add(&name, BookCellKind::Lookup, at, &[]);
                    (node.owner, node.cell.ty, node.reads) = (owner, Some(column.ty), vec![keys]);
                }
            }
        }
    }

    fn name_table(&self) -> NameTable {
        let mut table = NameTable::default();
        table.set_condition(self.book.condition.as_ref().map(|own| own.text.as_str()));
        self.schemas.input.iter().for_each(|schema| add_columns(&mut table, "", schema));
        self.schemas.lookups.iter().for_each(|(name, schema)| add_columns(&mut table, &format!("{name}."), schema));
        for BookCell { name, kind, .. } in self.nodes.iter().map(|node| &node.cell) {
            if (*kind == BookCellKind::Set || table.column(name).is_none()) && !is_internal(name) {
                table.add_variable(name);
            }
        }
        for draw in self.book.model.indexed() {
            table.add_indexed(&draw.name, drawn_type(draw).unwrap_or(ColumnType::Float), None);
        }
        table
    }

    /// Parses all formulas and finds their dependencies. Returns false if an error prevents further analysis.
    fn parse(&mut self) -> bool {
        let book = self.book;
        let definitions = Definitions::from_policy(&book.symbols, self.limits, &[]);
        let refused = |error: FormulaError| self.refuse(&book.defined_at, error.code, error.message);
        let Ok(definitions) = definitions.map_err(refused) else { return false };
        let constants = Vec::from_iter(book.variables.iter().map(|(name, (_, value))| (name.clone(), value.clone())));
        let definitions = definitions.with_lists(&constants);
        self.result_definitions = definitions.with_names(self.aggregate_names());
        let definitions = definitions.with_names(self.name_table());
        for id in 0..self.nodes.len() {
            for text in std::mem::take(&mut self.nodes[id].texts) {
                let is_row_formula = matches!(
                    self.nodes[id].cell.kind,
                    BookCellKind::Let | BookCellKind::Set | BookCellKind::Where | BookCellKind::Draw
                );
                let header = if is_row_formula { None } else { definitions.name_table().column_named(&text.text) };
                let source = header.map_or(&text.text, |column| &column.variable);
                match Formula::parse_named(self.nodes[id].scope.unwrap_or_default(), source, self.limits, &definitions)
                {
                    Ok(formula) => {
                        let bound = formula.variables().iter().filter_map(|name| book.variables.get(name));
                        // Count the size of the variables' values too, because each formula keeps a copy of the
                        // variables that it reads.
                        let own = formula.nodes() + bound.map(|(_, value)| nodes_of(value)).sum::<usize>();
                        self.size += own;
                        self.nodes[id].size += own;
                        if !self.fits(self.size, &text.at) {
                            return false;
                        }
                        let names = formula.variables().iter().map(|name| viewed_column(name).unwrap_or(name));
                        let reads = Vec::from_iter(names.filter_map(|name| self.resolve(id, name)));
                        let node = &mut self.nodes[id];
                        node.reads.extend(reads);
                        node.formulas.push(formula);
                        node.texts.push(text);
                    }
                    Err(error) => self.refuse_formula(id, &text, &error),
                }
            }
            self.nodes[id].reads.sort_unstable();
            self.nodes[id].reads.dedup();
        }
        true
    }

    /// Returns whether `size` formula nodes are within the limit `job_nodes_max`, and records an error if not.
    pub(crate) fn fits(&mut self, size: usize, at: &BookSpan) -> bool {
        let max = self.limits.effective().job_nodes_max;
        if size > max {
            let message =
                format!("the formulas of all passes have more than {max} nodes (limits.formula.job_nodes_max)");
            self.refuse(at, Code::TooManyNodes, message);
        }
        size <= max
    }

    /// Sorts the cells topologically by depth-first search, and reports each cycle that it finds.
    fn sort(&mut self) {
        let mut is_seen = vec![false; self.nodes.len()];
        let mut on_path: Vec<Option<usize>> = vec![None; self.nodes.len()];
        for root in 0..self.nodes.len() {
            // The stack of the depth-first search. Each entry holds a cell and how many of its dependencies have been
            // visited.
            let mut path = Vec::from_iter((!is_seen[root]).then_some((root, 0)));
            while let Some((id, followed)) = path.pop() {
                (is_seen[id], on_path[id]) = (true, Some(path.len()));
                let CellNode { reads, siblings, .. } = &self.nodes[id];
                let Some(read) = reads.iter().chain(siblings).nth(followed).copied() else {
                    on_path[id] = None;
                    self.order.push(id);
                    continue;
                };
                path.push((id, followed + 1));
                match on_path[read] {
                    Some(start) => self.refuse_cycle(&path[start..]),
                    None => path.extend((!is_seen[read]).then_some((read, 0))),
                }
            }
        }
    }

    fn refuse_cycle(&mut self, cycle: &[(usize, usize)]) {
        let name = |(id, _): &(usize, usize)| self.nodes[*id].cell.name.as_str();
        let names: Vec<&str> = cycle.iter().take(CYCLE_SHOWN_MAX).map(name).collect();
        let end = if cycle.len() > names.len() { ".." } else { names[0] };
        let message = format!("cells read each other in a cycle: {} reads {end}", names.join(" reads "));
        self.refuse(&self.nodes[cycle[0].0].at.clone(), Code::FormulaCycle, message);
    }

    /// Checks a cell whose dependencies are already checked.
    fn check(&mut self, id: usize) {
        if self.errors.len() >= ERRORS_MAX {
            return;
        }
        let types: Vec<_> = (0..self.nodes[id].formulas.len()).map(|at| self.check_formula(id, at)).collect();
        let (node, first) = (&self.nodes[id], types.first().copied().flatten());
        let own = usize::from(node.cell.kind == BookCellKind::Reduce);
        let depth = node.reads.iter().map(|read| self.nodes[*read].depth).max().unwrap_or_default() + own;
        let siblings = || node.siblings.iter().map(|sibling| &self.nodes[*sibling]);
        let depth = siblings().map(|sibling| sibling.depth).fold(depth, usize::max);
        let (level, reads) = (siblings().map(|sibling| sibling.level + 1).max().unwrap_or(0), self.names_read_by(node));
        let node = &mut self.nodes[id];
        (node.depth, node.level, node.types, node.cell.reads) = (depth, level, types, reads);
        match node.cell.kind {
            BookCellKind::Where if first.is_some_and(|ty| ty != ColumnType::Boolean) => {
                let at = node.at.clone();
                let message = "where must be true or false; compare something";
                self.refuse_as(&at, Code::WrongType, Code::ConditionNotBoolean, message.into());
            }
            BookCellKind::Let | BookCellKind::Set | BookCellKind::Where => node.cell.ty = first,
            BookCellKind::Draw => {
                node.cell.ty = node.cell.ty.or(first);
                node.is_untyped &= node.cell.ty.is_none();
                self.check_draw(id);
            }
            BookCellKind::Reduce => self.check_value(id),
            BookCellKind::Group => self.check_call(id),
            BookCellKind::Lookup if !node.types.is_empty() => self.check_lookup(id),
            _ => {}
        }
    }

    /// Returns the names of the cells that a node reads, directly or through the totals and window functions that it
    /// calls.
    fn names_read_by(&self, node: &CellNode<'b>) -> Vec<String> {
        let (mut names, mut seen) = (Vec::new(), HashSet::new());
        for read in node.reads.iter().chain(&node.siblings).map(|read| &self.nodes[*read]) {
            let own = if read.caller.is_some() { &read.cell.reads[..] } else { std::slice::from_ref(&read.cell.name) };
            names.extend(own.iter().filter(|name| seen.insert(*name)).cloned());
        }
        names
    }

    /// Whether every table has a schema.
    pub(crate) fn knows_tables(&self) -> bool {
        self.schemas.input.is_some() && self.book.lookups.keys().all(|name| self.schemas.lookups.contains_key(name))
    }

    fn check_lookup(&mut self, id: usize) {
        let node = &self.nodes[id];
        let (owner, at, join) = (node.owner, node.at.clone(), &self.book.lookups[node.owner].join);
        let types: Vec<ColumnType> = node.types.iter().flatten().copied().collect();
        if let Some(schema) = self.schemas.lookups.get(owner)
            && types.len() == join.compared().count()
            && let Ok(columns) = JoinColumns::new(schema, join)
            && let Err(error) = check_keys(join, &columns.compared_types(schema), &types)
        {
            self.refuse(&at, error.code(), format!("lookup {owner}: {error}"));
        }
    }

    /// Whether a name may be a column of a table whose schema is not known.
    pub(crate) fn may_exist(&self, name: &str) -> bool {
        let lookup = name.split('.').next().unwrap_or_default();
        let is_unopened = self.book.lookups.contains_key(lookup) && !self.schemas.lookups.contains_key(lookup);
        self.schemas.input.is_none() || self.book.is_partial || is_unopened
    }

    /// Refuses `z[252]` as an element of the draw `z[252]`. A pass with no other index would read it as a plain draw.
    pub(crate) fn check_lengths(&mut self, text: &BookText) -> Option<()> {
        let checked = check_length_as_index(&text.text, &|name| self.indexed.contains(&name.to_owned()));
        checked.map_err(|error| self.refuse(&text.at, error.code(), error.to_string())).ok()
    }

    /// Checks a formula of a cell and returns its type, or `None` if it is invalid or reads a value of unknown type.
    fn check_formula(&mut self, id: usize, at: usize) -> Option<ColumnType> {
        let (formula, text) = (self.nodes[id].formulas[at].clone(), self.nodes[id].texts[at].clone());
        self.check_lengths(&text)?;
        let (mut columns, mut bindings, mut unsure) = (Vec::new(), Vec::new(), Vec::new());
        let mut has_unknown = false;
        for name in formula.variables() {
            let read = self.resolve(id, name).map(|read| (self.nodes[read].cell.ty, self.nodes[read].is_untyped));
            match (self.book.variables.get(name), read) {
                (Some((_, value)), _) => bindings.push((name.clone(), value.clone())),
                // The variable of an indexed draw holds the counter from which its elements are computed.
                _ if self.indexed.contains(name) => columns.push((name.clone(), ColumnType::Int)),
                (_, Some((Some(ty), _))) => columns.push((name.clone(), ty)),
                (_, Some((None, true))) => {
                    let message = format!("{name} can't be read by a formula: it is not one value of one type");
                    self.refuse(&text.at, Code::WrongType, message);
                    return None;
                }
                (_, None) if viewed_column(name).is_some() => columns.push((name.clone(), ColumnType::String)),
                (_, None) if constant(name).is_some() => {}
                (_, None) if !self.may_exist(name) => has_unknown = true,
                _ => unsure.push((name.clone(), None)),
            }
        }
        let policy = SymbolPolicy { functions: self.book.symbols.functions, ..SymbolPolicy::default() };
        let (mut symbols, is_sure) = (Symbols::new(&columns, &bindings, &policy), unsure.is_empty());
        symbols.variables.extend(unsure);
        if has_unknown && self.errors.len() < ERRORS_MAX {
            let named = self.nodes.iter().filter(|node| node.caller.is_none());
            let cells = named.map(|node| &node.cell).filter(|cell| !is_internal(&cell.name));
            let others = cells.take(CANDIDATES_MAX).filter(|cell| !formula.variables().contains(&cell.name));
            symbols.variables.extend(others.map(|cell| (cell.name.clone(), cell.ty)));
        }
        let errors = formula.errors(&symbols, UNKNOWN_MAX);
        errors.iter().for_each(|error| self.refuse_formula(id, &text, error));
        if !(errors.is_empty() && is_sure) {
            return None;
        }
        let plan = Plan::new(&formula, &columns, &bindings, self.limits, TierChoice::Auto);
        let (facts, node) = (plan.facts(), &self.nodes[id]);
        let is_by_group = node.cell.kind == BookCellKind::Reduce && node.owner != REDUCE;
        let ty = match node.caller {
            Some(_) => plan.value_type().in_groups(),
            None if is_by_group => plan.aggregated_type(),
            None => facts.result_type,
        };
        // Add no cost for a formula that is just the name of a cell, as most keys are.
        if !self.by_name.contains_key(text.text.trim()) {
            self.nodes[id].cell.cost_ns += facts.cost_ns;
        }
        self.nodes[id].is_untyped |= ty.is_none();
        ty
    }
}
