//! The columns of an output: inputs and computed values, in any order.

use super::Cell;
use super::padded::Prefix;
use quipu_spec::block::{RowState, Values};
use quipu_spec::job::{TableColumn, TableSchema};
use std::collections::{BTreeMap, BTreeSet, HashSet};

/// One column of an output.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum OutputCell {
    /// A column of the input, identified by its index in the input.
    Input(usize),
    /// The value of a formula, by its index among the job's formulas.
    Computed(usize),
}

/// The columns of an output, in their order.
#[derive(Clone, Debug)]
pub struct OutputLayout {
    cells: Vec<OutputCell>,
    /// Names of the computed columns, in order.
    names: Vec<String>,
    /// The index of a formula that is always evaluated. Rows for which its state is [`RowState::Hole`] are omitted from
    /// the output.
    witness: usize,
    /// Whether the output begins with all input columns, in their original order.
    keeps_inputs: bool,
    /// The names of the inputs that the output renames, by their indexes in the source.
    renamed: BTreeMap<usize, String>,
    /// See [`Self::with_inner_values`].
    inner: BTreeSet<usize>,
}

impl OutputLayout {
    /// Creates a layout of the first `inputs` inputs, followed by the `computed` formulas, each given by index and
    /// name.
    pub fn all(inputs: usize, computed: Vec<(usize, String)>) -> Self {
        let witness = computed.first().map_or(0, |(formula, _)| *formula);
        let formulas = computed.iter().map(|(formula, _)| OutputCell::Computed(*formula));
        let cells = (0..inputs).map(OutputCell::Input).chain(formulas).collect();
        let names = computed.into_iter().map(|(_, name)| name).collect();
        Self { cells, names, witness, keeps_inputs: true, renamed: BTreeMap::new(), inner: BTreeSet::new() }
    }

    /// Creates a layout with exactly the columns `cells`. `names` are the names of the computed columns, in order.
    /// `witness` is the index of a formula that is evaluated even if it is not among the columns.
    pub fn chosen(cells: Vec<OutputCell>, names: Vec<String>, witness: usize) -> Self {
        Self { cells, names, witness, keeps_inputs: false, renamed: BTreeMap::new(), inner: BTreeSet::new() }
    }

    /// Renames the columns at these indexes.
    pub fn with_names(mut self, new_names: &BTreeMap<usize, String>) -> Self {
        let mut computed = self.names.iter_mut();
        for (index, cell) in self.cells.iter().enumerate() {
            let own = matches!(cell, OutputCell::Computed(_)).then(|| computed.next()).flatten();
            match (new_names.get(&index), own, *cell) {
                (Some(name), Some(own), _) => own.clone_from(name),
                (Some(name), None, OutputCell::Input(input)) => drop(self.renamed.insert(input, name.clone())),
                _ => {}
            }
        }
        self
    }

    /// Marks inputs whose dotted names may address a value within another column. Unless it is renamed, a JSON object
    /// gets such a key only if the input's object has it.
    pub fn with_inner_values(self, inner: BTreeSet<usize>) -> Self {
        Self { inner, ..self }
    }

    pub(super) fn is_inner_value(&self, input: usize) -> bool {
        !self.keeps_inputs && self.inner.contains(&input) && !self.renamed.contains_key(&input)
    }

    /// Appends computed columns, each given by its formula and its name.
    pub fn with_computed(mut self, computed: &[(usize, String)]) -> Self {
        self.cells.extend(computed.iter().map(|(formula, _)| OutputCell::Computed(*formula)));
        self.names.extend(computed.iter().map(|(_, name)| name.clone()));
        self
    }

    /// Appends an input column.
    pub(super) fn with_input(mut self, input: usize) -> Self {
        self.cells.push(OutputCell::Input(input));
        self
    }

    /// Returns the name of an input in the output, if it is renamed.
    pub fn new_name(&self, input: usize) -> Option<&str> {
        self.renamed.get(&input).map(String::as_str)
    }

    /// Returns the layout with each input index replaced by `position(index)`, for example to refer to the columns of a
    /// block. An input for which `position` returns `None` is removed.
    pub(super) fn with_inputs_at(&self, position: impl Fn(usize) -> Option<usize>) -> Self {
        let cells = self.cells.iter().filter_map(|cell| match *cell {
            OutputCell::Input(input) => position(input).map(OutputCell::Input),
            computed => Some(computed),
        });
        Self { cells: cells.collect(), ..self.clone() }
    }

    /// Returns the layout with formula indexes mapped by `position`.
    pub fn with_formulas_at(&self, position: impl Fn(usize) -> usize) -> Self {
        let cells = self.cells.iter().map(|cell| match *cell {
            OutputCell::Computed(formula) => OutputCell::Computed(position(formula)),
            input => input,
        });
        Self { cells: cells.collect(), witness: position(self.witness), ..self.clone() }
    }

    /// Sets the index of the formula that is always evaluated, and whose row states decide which rows the output omits.
    pub fn with_witness(self, witness: usize) -> Self {
        Self { witness, ..self }
    }

    /// Returns the layout of the columns at these indexes.
    pub fn projected(&self, indexes: &[usize]) -> Self {
        let headers = self.headers(|_| "");
        let computed = indexes.iter().filter(|index| matches!(self.cells[**index], OutputCell::Computed(_)));
        let names = computed.map(|index| headers[*index].to_owned()).collect();
        let cells = indexes.iter().map(|index| self.cells[*index]).collect();
        Self { renamed: self.renamed.clone(), inner: self.inner.clone(), ..Self::chosen(cells, names, self.witness) }
    }

    /// Returns the columns.
    pub fn cells(&self) -> &[OutputCell] {
        &self.cells
    }

    /// Returns the index of each input that the output has.
    pub fn inputs(&self) -> impl Iterator<Item = usize> + '_ {
        self.cells.iter().filter_map(|cell| match cell {
            OutputCell::Input(input) => Some(*input),
            OutputCell::Computed(_) => None,
        })
    }

    /// Returns the index of each formula that the output has.
    pub fn formulas(&self) -> impl Iterator<Item = usize> + '_ {
        self.cells.iter().filter_map(|cell| match cell {
            OutputCell::Input(_) => None,
            OutputCell::Computed(formula) => Some(*formula),
        })
    }

    /// Returns the names of the computed columns, in order.
    pub fn names(&self) -> &[String] {
        &self.names
    }

    /// Returns whether the output has all input columns first, unchanged, followed by the computed columns.
    pub fn keeps_inputs(&self) -> bool {
        self.keeps_inputs
    }

    /// Returns the columns that the plain format shows. Input columns are shown only if they were selected explicitly.
    pub(super) fn plain(&self) -> impl Iterator<Item = OutputCell> + '_ {
        let keeps_inputs = self.keeps_inputs;
        self.cells.iter().copied().filter(move |cell| !keeps_inputs || matches!(cell, OutputCell::Computed(_)))
    }

    /// Returns the names of all columns. `input` supplies the name of an input.
    pub fn headers<'a>(&'a self, input: impl Fn(usize) -> &'a str) -> Vec<&'a str> {
        let mut names = self.names.iter();
        let name = |cell: &OutputCell| match cell {
            OutputCell::Input(position) => self.new_name(*position).unwrap_or_else(|| input(*position)),
            OutputCell::Computed(_) => names.next().map_or("", String::as_str),
        };
        self.cells.iter().map(name).collect()
    }

    /// Returns the number of rows in `values`.
    pub(super) fn rows(&self, values: &[Values]) -> usize {
        values.get(self.witness).map_or(0, |values| values.states.len())
    }

    /// Returns the state of each row. [`RowState::Hole`] marks a row that the output omits.
    pub fn states<'v>(&self, values: &'v [Values]) -> &'v [RowState] {
        values.get(self.witness).map_or(&[], |values| &values.states)
    }

    pub(super) fn is_hole(&self, values: &[Values], row: usize) -> bool {
        self.states(values).get(row) == Some(&RowState::Hole)
    }
}

/// Returns the value of a formula at a row.
#[inline]
pub(super) fn computed(values: &[Values], formula: usize, row: usize) -> Cell<'_> {
    match values.get(formula) {
        Some(values) if values.states.get(row) == Some(&RowState::Valid) => Cell::at(&values.column, row),
        _ => Cell::Null,
    }
}

/// Returns unique output names for a table's columns. A column whose header is empty or a duplicate gets its variable
/// name instead.
pub fn own_names(schema: &TableSchema) -> Vec<&str> {
    let mut seen = HashSet::new();
    let mut names = Vec::with_capacity(schema.columns.len());
    for TableColumn { name, variable, spelling, .. } in &schema.columns {
        let name = if spelling.trim { name.trim() } else { name };
        names.push(if !name.is_empty() && seen.insert(name) { name } else { variable });
    }
    names
}

/// Returns the text that precedes each value of a JSON object with these keys, such as `{"x":` and `,"y":`.
pub(super) fn object_keys<'a>(names: impl Iterator<Item = &'a str>) -> Vec<Prefix> {
    names.enumerate().map(|(index, name)| object_key(if index == 0 { b"{" } else { b"," }, name)).collect()
}

/// Returns the text that precedes the value of one key, after `lead`.
pub(super) fn object_key(lead: &[u8], name: &str) -> Prefix {
    let mut key = lead.to_vec();
    super::write_json_text(&mut key, name);
    key.push(b':');
    Prefix::new(key)
}
