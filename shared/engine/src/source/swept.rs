//! A sample at each point of a grid. Every point has the same draws (common random numbers), so that a difference between
//! two points is the effect of their parameters and not of chance.

use super::text::check_names;
use super::{AXES_MAX, DRAWS_MAX, RowSource, SampleSource, SourceError, SweepSource};
use quipu_spec::block::{Block, Column};
use quipu_spec::job::{Axis, AxisValues, ColumnType};

/// A sample that is repeated at each point of a sweep. Its columns are the axes, then the draws.
#[derive(Debug)]
pub struct SweptSample {
    /// The sweep's axes, plus a last axis that numbers the draws.
    grid: SweepSource,
    sample: SampleSource,
    variables: Vec<String>,
    types: Vec<ColumnType>,
}

impl SweptSample {
    /// Sweeps a sample over axes.
    ///
    /// # Errors
    /// As [`SweepSource::new`], and for an axis that has the name of a draw.
    pub fn new(axes: &[Axis], sample: SampleSource) -> Result<Self, SourceError> {
        let names: Vec<&String> = axes.iter().map(|axis| &axis.name).chain(sample.variables()).collect();
        let variables = check_names("variable", AXES_MAX + DRAWS_MAX, names.into_iter())?;
        let values = AxisValues::IntRange { start: 0, stop: sample.rows().cast_signed(), step: 1 };
        let counter = Axis { name: sample.variables().first().cloned().unwrap_or_default(), values };
        let grid = SweepSource::new(&[axes, &[counter]].concat())?;
        let types = [&grid.column_types()[..axes.len()], sample.column_types()].concat();
        Ok(Self { grid, sample, variables, types })
    }
}

impl RowSource for SweptSample {
    fn variables(&self) -> &[String] {
        &self.variables
    }

    fn column_types(&self) -> &[ColumnType] {
        &self.types
    }

    fn rows(&self) -> u64 {
        self.grid.rows()
    }

    fn text_bytes_max(&self) -> u64 {
        self.grid.text_bytes_max() + self.sample.text_bytes_max()
    }

    fn sweep(&self) -> Option<(&SweepSource, usize)> {
        Some((&self.grid, self.grid.variables().len() - 1))
    }

    fn fill(&self, first_row: u64, len: usize, block: &mut Block) {
        self.grid.fill(first_row, len, block);
        block.columns.pop();
        let axes = block.columns.len();
        block.columns.extend(self.sample.column_types().iter().map(|ty| Column::from_type(*ty)));
        block.nulls.resize(self.variables.len(), None);
        let (mut row, end, mut drawn) = (first_row, first_row + len as u64, Block::default());
        while row < end {
            let draw = row % self.sample.rows();
            let count = (self.sample.rows() - draw).min(end - row);
            self.sample.fill(draw, count as usize, &mut drawn);
            block.columns[axes..].iter_mut().zip(&mut drawn.columns).for_each(|(all, more)| all.append(more));
            row += count;
        }
    }
}
