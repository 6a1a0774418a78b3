//! Gives the empty columns of a text table the types of the Parquet dataset to which its rows are added, or which
//! a table without rows replaces.

use super::OutputTarget;
use super::enums::keeps_rows;
use crate::dir::DatasetDir;
use crate::{OpenDataset, SharedStorage};
use quipu_calc::program::JobProgram;
use quipu_calc::render::{OutputCell, own_names};
use quipu_calc::table::columnar::{default_type, same_name, stored_type};
use quipu_calc::totals::with_placeholders;
use quipu_node::objects::is_url;
use quipu_spec::dataset::CommitMode;
use quipu_spec::evaluation::{FormulaLimits, TierChoice};
use quipu_spec::job::{JobKind, JobSpec, RowFormat};

/// The columns of a job's input that have no value in the sampled rows.
#[derive(Default)]
pub(super) struct UntypedColumns {
    pub(super) names: Vec<String>,
    /// Whether the input has rows. A run without rows may have any types.
    has_rows: bool,
}

impl UntypedColumns {
    pub(super) fn new(input: &OpenDataset) -> Self {
        let columns = input.empty.iter().filter_map(|index| input.schema.columns.get(*index));
        Self { names: columns.map(|column| column.name.clone()).collect(), has_rows: input.has_rows }
    }

    /// Returns whether these columns take the types of a dataset that is written in this `mode`.
    fn adopt_types(&self, mode: CommitMode) -> bool {
        if self.has_rows { keeps_rows(mode) } else { mode == CommitMode::Overwrite }
    }

    /// Returns `spec` with the types of the dataset in `dir` for those of these columns that the job copies. Returns
    /// `None` if the manifest is unreadable or the formulas need other types; the commit then reports any conflict.
    fn typed(&self, spec: &JobSpec, dir: &DatasetDir, limits: &FormulaLimits) -> Option<JobSpec> {
        let JobKind::Map { schema, .. } = &spec.kind else { return None };
        let converts_text = spec.format == RowFormat::Parquet && !schema.format.is_columnar() && !spec.reduces();
        if !converts_text || self.names.is_empty() {
            return None;
        }
        let compile = |spec: &JobSpec| {
            JobProgram::compile(&with_placeholders(spec, limits).ok()?.0.shard_spec(), limits, TierChoice::Auto).ok()
        };
        let (program, inputs, runs) = (compile(spec)?, own_names(schema), dir.manifest().ok()?.manifest.runs);
        let dataset_type = |name: &str| {
            if !self.has_rows {
                return runs.iter().rev().find_map(|run| Some(run.column(name)?.ty));
            }
            let mut types = runs.iter().rev().filter(|run| run.has_rows()).flat_map(|run| &run.types);
            let stored = types.find(|(own, ty)| same_name(own, name) && *ty != "Null")?.1.parse().ok()?;
            // Writing a wider type would change how the existing rows are read.
            default_type(&stored).filter(|ty| stored_type(*ty) == stored)
        };
        let mut typed = spec.clone();
        let JobKind::Map { schema, .. } = &mut typed.kind else { return None };
        let names = program.layout().headers(|input| inputs.get(input).copied().unwrap_or_default());
        for (cell, name) in program.layout().cells().iter().zip(names) {
            if let OutputCell::Input(input) = cell
                && let Some(column) = schema.columns.get_mut(*input).filter(|column| self.names.contains(&column.name))
            {
                column.ty = dataset_type(name).unwrap_or(column.ty);
            }
        }
        compile(&typed).map(|_| typed)
    }
}

impl OutputTarget {
    /// Gives the [empty columns](Self::note_input) in `spec` the types that they have in this Parquet dataset, unless
    /// the run replaces it with other rows. This method blocks.
    pub fn type_empty_columns(&self, spec: &mut JobSpec) {
        let dir = DatasetDir::for_user(&self.location, &self.stores);
        if self.empty_columns.adopt_types(self.mode)
            && let Some(typed) = self.empty_columns.typed(spec, &dir, &self.limits)
        {
            *spec = typed;
        }
    }
}

impl OpenDataset {
    /// Like [`OutputTarget::type_empty_columns`], for a job over this table that has a sink. Does nothing unless
    /// `storage` allows reading the sink.
    pub fn type_empty_columns(&self, spec: &mut JobSpec, storage: &SharedStorage, limits: &FormulaLimits) {
        if let Some(sink) = &spec.sink
            && let untyped = UntypedColumns::new(self)
            && spec.commit.is_some_and(|commit| untyped.adopt_types(commit.mode))
            // A client that only submits the job may be unable to reach the store, and would wait for its retries.
            && (storage.is_confined() || !is_url(&sink.folder))
            && storage.check_input(&sink.folder).is_ok()
            && let dir = DatasetDir::for_reader(&sink.folder, storage)
            && let Some(typed) = untyped.typed(spec, &dir, limits)
        {
            *spec = typed;
        }
    }
}
