//! Builds the job of a workbook's pass. The pass is written as a [`Query`] and lowered like any other query, and the
//! job then gets the schemas of the tables that are already open.

use super::cells::{CellGraph, CellNode, ORDER, UNIQUE, keys_name};
use super::steps::PassDraft;
use super::{BookCellKind, BookPass, BookSortKey, ROWS};
use quipu_calc::lookup::GROUP_KEY;
use quipu_calc::lower::lower_without_row_limit;
use quipu_calc::program::CompileError;
use quipu_calc::program::order_checks::check_first_and_last;
use quipu_calc::result_list::{key_names, with_complete_groups};
use quipu_spec::job::{
    ColumnType, JobKind, JobSpec, Reduction, RowFormat, SortKey, SymbolPolicy, TableColumn, TableFormat, TableSchema,
};
use quipu_spec::lookup::{JobLookup, LookupJoin, LookupKey, LookupTable};
use quipu_spec::query::{Query, QueryFormula, QueryLookup, TableSource};
use std::collections::BTreeMap;

/// The name prefix of the lookups through which a pass reads the outputs of earlier passes.
pub(crate) const PASS_PREFIX: &str = "_pass";
/// The length in bytes to which a job's name is truncated.
const NAME_BYTES_MAX: usize = 100;

/// If the job reads values from an earlier pass of a workbook, returns the name of one of those values.
pub fn value_of_earlier_pass(spec: &JobSpec) -> Option<&str> {
    let is_pass = |lookup: &str| lookup.starts_with(PASS_PREFIX) && spec.lookups.contains_key(lookup);
    let found = spec.lets.iter().find(|(_, text)| text.split_once('.').is_some_and(|(lookup, _)| is_pass(lookup)));
    found.map(|(name, _)| name.as_str())
}

fn sort_keys(keys: &[BookSortKey]) -> Vec<SortKey> {
    keys.iter().map(|own| own.key.clone()).collect()
}

/// Returns a lookup with the given schema and join, for a table whose content is not known yet.
fn lookup(schema: &TableSchema, join: LookupJoin) -> JobLookup {
    JobLookup { table: LookupTable { schema: schema.clone(), digest: String::new(), bytes: 0, path: None }, join }
}

/// Converts a join to a query's lookup. The lookup's `name` serves as a placeholder for its table's path.
fn query_lookup(name: &str, join: &LookupJoin) -> QueryLookup {
    let LookupJoin { keys, as_of, to, missing, .. } = join.clone();
    QueryLookup { table: TableSource::new(name), keys, as_of, to, missing }
}

/// Returns `spec` with `count(*)` for each `count` without an argument. A bare `count` counts rows in a workbook, but
/// in a job it counts the values of the only computed column.
fn counting_rows(spec: &JobSpec) -> JobSpec {
    let mut spec = with_complete_groups(spec).into_owned();
    for count in spec.aggregates.iter_mut().filter(|aggregate| aggregate.reduction == Reduction::Count) {
        count.of.get_or_insert_with(|| "*".into());
    }
    spec
}

impl CellGraph<'_> {
    /// Returns the job of a pass, without its row limit. `earlier` lists the earlier passes, each with the values that
    /// this pass reads from it.
    pub(crate) fn job(
        &self,
        input: &TableSchema,
        draft: &PassDraft,
        earlier: &[(&BookPass, &[usize])],
    ) -> Result<JobSpec, CompileError> {
        let (book, mut query) = (self.book, self.query(input, draft));
        self.add_model_to(&mut query, draft)?;
        let mut lookups = BTreeMap::new();
        for (maker, values) in earlier {
            let keys = maker.schema.columns.iter().zip(&maker.spec.by);
            let keys = keys.map(|(column, on)| LookupKey { column: column.variable.clone(), on: on.clone() }).collect();
            let mut join = LookupJoin { keys, ..LookupJoin::default() };
            for (cell, column) in values.iter().map(|id| (&self.nodes[*id].cell, self.column_of(*id))) {
                query.lets.insert(cell.name.clone(), format!("{}.{column}", maker.lookup_name()));
                join.columns.push(column);
            }
            lookups.insert(maker.lookup_name(), lookup(&maker.schema, join));
        }
        for node in draft.needs.iter().map(|id| &self.nodes[*id]) {
            if node.cell.kind == BookCellKind::Lookup && !lookups.contains_key(node.owner) {
                let lookup = lookup(&self.schemas.lookups[node.owner], book.lookups[node.owner].join.clone());
                lookups.insert(node.owner.to_owned(), lookup);
            }
        }
        query.lookups = lookups.iter().map(|(name, own)| (name.clone(), query_lookup(name, &own.join))).collect();
        let mut spec = JobSpec { sources: None, lookups, ..lower_without_row_limit(&query)? };
        if let JobKind::Map { schema, .. } = &mut spec.kind {
            schema.clone_from(input);
        }
        if draft.result != ROWS && !spec.set.is_empty() {
            spec = counting_rows(&spec);
        }
        check_first_and_last(&spec, &sort_keys(&book.order_by))?;
        // Set `order_by` after lowering, because lowering a query may turn it into a sort of the groups. In a workbook,
        // `order_by` orders the input rows of every pass.
        if draft.result != ROWS && self.by_name.get(ORDER).is_some_and(|order| draft.needs.contains(order)) {
            spec.order_by = sort_keys(&book.order_by);
        }
        Ok(spec)
    }

    fn query(&self, input: &TableSchema, draft: &PassDraft) -> Query {
        let (book, result) = (self.book, &draft.result);
        let SymbolPolicy { vars_only: _, lists: _, functions, definitions, division, end_user } = book.symbols.clone();
        let name = format!("{}: {result}", book.files[0].0);
        let unique = self.by_name.get(UNIQUE).map(|id| &self.nodes[*id].texts);
        let mut query = Query {
            table: (!book.generates_rows()).then(|| TableSource::new("input")),
            column: Some(result.clone()),
            filter: book.condition.as_ref().map(|condition| condition.text.clone()),
            unique: unique.map(|keys| keys.iter().map(|key| key.text.clone()).collect()),
            define: definitions,
            functions,
            division,
            end_user,
            on_error: book.on_error,
            format: RowFormat::Ndjson,
            name: Some(name[..name.floor_char_boundary(NAME_BYTES_MAX)].to_owned()),
            ..Query::default()
        };
        for CellNode { cell, scope, .. } in draft.needs.iter().map(|id| &self.nodes[*id]) {
            let named = || [(cell.name.clone(), cell.formula.clone())];
            match cell.kind {
                // Only `set` can replace a column.
                BookCellKind::Set if book.has_columns(result) || scope.is_some() => query.set.extend(named()),
                BookCellKind::Let | BookCellKind::Set => query.lets.extend(named()),
                BookCellKind::Var => query.variables.push((cell.name.clone(), book.variables[&cell.name].1.clone())),
                _ => {}
            }
        }
        if let Some(group) = book.groups.get(result) {
            let value = |id: usize| QueryFormula {
                name: Some(self.column_of(id)),
                formula: self.nodes[id].cell.formula.clone(),
            };
            query.reduce = self.made_by(draft).into_iter().map(value).collect();
            query.by = group.by.iter().map(|key| self.group_key(key)).collect();
            query.exact = book.exact;
        } else {
            query.order_by = sort_keys(&book.order_by);
            query.select = book.select.iter().map(|column| column.text.clone()).collect();
            if draft.makes.is_empty() {
                query.select = input.columns.iter().map(|column| column.variable.clone()).collect();
                if book.generates_rows() {
                    query.select.extend(book.model.columns().cloned());
                }
            }
        }
        if let Some(edits) = book.edits.get(result)
            && draft.is_wanted
        {
            query.having = edits.having.as_ref().map(|having| having.text.clone());
            (query.sort, query.limit) = (sort_keys(&edits.sort), edits.limit);
            (query.drop, query.rename) = (edits.drop.clone(), edits.rename.clone());
        }
        query
    }

    /// Returns the column name that the value in cell `id` has in its group's output.
    fn column_of(&self, id: usize) -> String {
        self.nodes[id].value.as_ref().map(|value| value.name.to_owned()).unwrap_or_default()
    }

    /// Returns the values that a pass computes. Each value comes after the values that it reads, and they are otherwise
    /// ordered by name.
    fn made_by(&self, draft: &PassDraft) -> Vec<usize> {
        let mut ids = Vec::from_iter(draft.makes.iter().copied());
        ids.sort_by_key(|id| self.nodes[*id].level);
        ids
    }

    /// Returns the output schema of a pass that reduces: its keys, then its values.
    pub(crate) fn output_schema(&self, spec: &JobSpec, draft: &PassDraft) -> TableSchema {
        let types = self.by_name.get(&keys_name(&draft.result)).map_or(&[][..], |id| &self.nodes[*id].types);
        let keys = key_names(spec).into_iter().zip(types).enumerate();
        let keys = keys.map(|(index, (name, ty))| (name, format!("{GROUP_KEY}{index}"), *ty));
        let made = if self.book.has_columns(&draft.result) { Vec::new() } else { self.made_by(draft) };
        let values = made.into_iter().map(|id| (self.column_of(id), self.column_of(id), self.nodes[id].cell.ty));
        let columns = keys
            .chain(values)
            .map(|(name, variable, ty)| TableColumn::new(name, variable, ty.unwrap_or(ColumnType::String)));
        TableSchema { format: TableFormat::Ndjson, delimiter: b',', columns: columns.collect(), arrow: None }
    }
}
