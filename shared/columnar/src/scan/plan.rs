//! The part of a scan that is the same for all files of a shard.

use crate::{Decode, RowPredicate, RowsRequest, null_bytes};
use arrow_schema::{FieldRef, Schema};
use quipu_kernel::memory::RunMemory;
use quipu_spec::job::{ColumnType, TableColumn, TableFormat, TableSchema};
use quipu_table_base::TableError;
use std::sync::Arc;

/// Maximum size of a null in a nested column whose rows may be skipped. The nulls that replace those rows are not fully
/// charged to the memory budget, and in a list of fixed size they are as large as values.
const NESTED_NULL_BYTES_MAX: u64 = 1024;

/// A [`RowsRequest`], resolved against the table's schema.
pub(crate) struct ScanPlan {
    pub(crate) format: TableFormat,
    /// The columns to read, in the table's order. A *slot* is an index into this list.
    pub(crate) columns: Vec<PlannedColumn>,
    /// The columns of a block, each with its slot. If a formula reads a value inside a struct or list column, the
    /// `TableColumn`'s name is the path of that value within the column.
    pub(crate) inputs: Vec<(usize, TableColumn)>,
    pub(crate) decode: Decode,
    pub(crate) whole_blocks: bool,
    pub(super) predicates: Vec<Arc<dyn RowPredicate>>,
    pub(crate) memory: Arc<RunMemory>,
}

pub(crate) struct PlannedColumn {
    /// The column's Arrow type in the table. A file of a dataset may store a narrower one.
    pub(crate) field: FieldRef,
    /// The type that formulas see.
    pub(super) ty: ColumnType,
    /// Whether the caller needs the column as an Arrow array.
    pub(crate) is_output: bool,
}

impl PlannedColumn {
    /// Returns the path of an input within this column, which is empty for a flat one, and the type that formulas see.
    pub(super) fn path_and_type<'i>(&self, input: &'i TableColumn) -> (&'i str, ColumnType) {
        if self.field.data_type().is_nested() { (&input.name, input.ty) } else { ("", self.ty) }
    }
}

impl ScanPlan {
    pub(crate) fn new(
        schema: &TableSchema,
        types: &Schema,
        request: &RowsRequest<'_>,
        memory: &Arc<RunMemory>,
    ) -> Result<Self, TableError> {
        let indexes = request.columns(schema);
        if let Some(index) = indexes.last().filter(|index| **index >= types.fields().len()) {
            return Err(TableError::BadSchema { reason: format!("there is no column {index}") });
        }
        let slot_of = |index: &usize| indexes.partition_point(|other| other < index);
        let has_outputs = request.decode != Decode::Wanted;
        let column = |index: &usize| PlannedColumn {
            field: Arc::clone(&types.fields()[*index]),
            ty: schema.columns[*index].ty,
            is_output: has_outputs && request.kept.is_none(),
        };
        let mut columns = Vec::from_iter(indexes.iter().map(column));
        if has_outputs {
            request.kept.iter().flatten().for_each(|index| columns[slot_of(index)].is_output = true);
        }
        let mut nested = columns.iter().map(|column| column.field.data_type()).filter(|ty| ty.is_nested());
        let may_skip = nested.all(|ty| null_bytes(ty) <= NESTED_NULL_BYTES_MAX);
        Ok(Self {
            format: schema.format,
            columns,
            inputs: request.wanted.iter().map(|index| (slot_of(index), schema.columns[*index].clone())).collect(),
            decode: request.decode,
            whole_blocks: request.whole_blocks,
            predicates: if may_skip { request.predicates.to_vec() } else { Vec::new() },
            memory: Arc::clone(memory),
        })
    }

    /// Points the inputs whose `variables` are dotted names at those values.
    pub(crate) fn for_variables(mut self, variables: &[(String, ColumnType)]) -> Self {
        for ((_, column), (variable, ty)) in self.inputs.iter_mut().zip(variables) {
            if let Some(path) = variable.strip_prefix(&column.variable).filter(|path| !path.is_empty()) {
                *column = TableColumn::new(path, variable, *ty);
            }
        }
        self
    }
}
