//! Reads a column of a lookup as the values of an empirical distribution.

use super::table::{read_table, unreadable};
use super::{JoinColumns, LoadedLookup, refused};
use crate::error::{CompileError, RunError, StepError};
use parking_lot::Mutex;
use quipu_engine::source::EmpiricalValues;
use quipu_kernel::control::RunControl;
use quipu_kernel::memory::{KeptMemory, RunMemory};
use quipu_reduce::number_of;
use quipu_spec::job::{ColumnType, TableSchema};
use quipu_spec::lookup::LookupJoin;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A cache of numeric columns, keyed by column index. Unused columns are evicted when other runs need the memory.
#[derive(Debug, Default)]
pub(super) struct KeptColumns(Mutex<BTreeMap<usize, Arc<EmpiricalValues>>>);

impl KeptMemory for KeptColumns {
    fn release(&self) {
        self.0.lock().retain(|_, values| Arc::strong_count(values) > 1);
    }
}

/// Returns the index of the column `name`, which must hold numbers.
pub(crate) fn numeric_column(schema: &TableSchema, name: &str) -> Result<usize, CompileError> {
    let index =
        JoinColumns::new(schema, &LookupJoin { columns: vec![name.into()], ..LookupJoin::default() })?.values[0];
    match schema.columns[index].ty {
        ColumnType::Int | ColumnType::Float | ColumnType::Decimal(_) => Ok(index),
        other => Err(refused(format!("empirical takes numbers, but its column {name:.80} is {}", other.name()))),
    }
}

impl LoadedLookup {
    /// Returns the numbers in `column` of the lookup `name`, without nulls and NaN.
    pub(crate) fn sorted(
        &self,
        (name, column): (&str, &str),
        bytes_max: u64,
        memory: &Arc<RunMemory>,
        control: &RunControl,
    ) -> Result<Arc<EmpiricalValues>, StepError> {
        let (schema, _building) = (&self.lookup.table.schema, self.building.lock());
        let index = numeric_column(schema, column).map_err(RunError::Lookup)?;
        if let Some(kept) = self.columns.0.lock().get(&index) {
            return Ok(Arc::clone(kept));
        }
        let values = Arc::new(self.read_for_run(name, bytes_max, memory, &|source, memory| {
            let (table, _table_charge) = read_table(schema, &[index], source, bytes_max, memory, control)?;
            let charge = memory.charge((table.len * size_of::<f64>()) as u64)?;
            let mut values = Vec::with_capacity(table.len);
            let cells = (0..table.len).map(|row| quipu_keys::value(&table, 0, row));
            values.extend(cells.filter_map(|cell| number_of(&cell)).filter(|x| !x.is_nan()));
            let empty = || RunError::Lookup(unreadable(format!("its column {column:.80} has no number to draw")));
            Ok(EmpiricalValues::new(values, charge).ok_or_else(empty)?)
        })?);
        self.columns.0.lock().insert(index, Arc::clone(&values));
        memory.keep(&self.columns);
        Ok(values)
    }
}
