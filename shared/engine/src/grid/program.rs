//! Evaluates a formula over consecutive rows of a grid, reading its hoisted terms from their caches.

use super::cache::TermCache;
#[cfg(feature = "jit")]
use super::hoisting::STRETCH_ROWS_MIN;
use super::hoisting::{HoistedTerms, OTHER_INPUTS, PAGE_ROWS};
use crate::SUM_LANES;
use crate::interpreter::Registers;
#[cfg(feature = "jit")]
use crate::jit::{Checks, CodeOptions, Compiled, Scratch, Stretches, rotated, run_stretches};
use crate::lanes::RowChecks;
use crate::source::Walk;
use crate::wide::{BlockInputs, Interpreted, ResultSlots};
use quipu_ir::{Operation, Register, TypedFormula};
use quipu_spec::block::Column;
use smallvec::SmallVec;
use std::ops::Range;

/// The maximum depth of recursive hoisting. It is limited because each level may duplicate common subexpressions.
pub(super) const LEVELS: u32 = 3;

/// The source of a formula's input during a sweep over a grid.
#[derive(Clone)]
pub(super) enum GridInput {
    /// The points of the axis with this index.
    Axis(usize, Walk),
    /// The null flags of an axis, which are false.
    NoNulls,
    /// Anything else, which only a block can supply.
    Other,
}

/// The source of an input of `GridProgram::rest`, the per-row formula that remains after hoisting.
enum RestInput {
    Term {
        group: usize,
        term: usize,
    },
    /// An input of the original formula: its index, its source, and a buffer for generating it without a block.
    Own(usize, GridInput, Column),
}

/// The destination of a formula's results.
pub(super) enum GridSink<'a, 'b> {
    Columns(&'a mut [&'b mut [u64]]),
    /// Adds the single result of row i to lane `i % SUM_LANES`. Only the JIT supports this.
    Sum(&'a mut [f64; SUM_LANES]),
}

/// The buffers of an engine's tiers.
pub(super) struct TierBuffers<'a> {
    pub registers: &'a mut Registers,
    /// The JIT's buffers, or `None` to use the interpreter.
    #[cfg(feature = "jit")]
    pub scratch: Option<&'a mut Scratch>,
}

/// The rule for which terms the per-row formula reads directly from their caches. Other terms are copied first.
#[derive(Clone, Copy)]
struct TermAccess {
    /// A term is read in place only if its stretches (runs of rows; see `projection`) are at least this long.
    stretch_min: u64,
    /// Whether a uniform term, which has one value per stretch, may be read in place.
    takes_uniform: bool,
}

impl TermAccess {
    /// The interpreter is efficient only on long slices, so it reads in place only stretches of at least a page.
    const INTERPRETED: Self = Self { stretch_min: PAGE_ROWS, takes_uniform: false };

    fn is_in_place(self, cache: &TermCache) -> bool {
        cache.stretch() >= self.stretch_min && (self.takes_uniform || !cache.is_uniform())
    }

    /// Returns whether stretches are shorter than a page, in which case the compiled code is called once per stretch.
    fn has_stretches(self) -> bool {
        self.stretch_min < PAGE_ROWS
    }

    fn follows_stretches(self, cache: &TermCache) -> bool {
        self.has_stretches() && cache.stretch() == self.stretch_min
    }
}

/// The JIT-compiled code of `GridProgram::rest`.
#[cfg(feature = "jit")]
struct RestCode {
    code: Compiled,
    access: TermAccess,
    /// See [`Stretches::inputs`].
    follows: Vec<bool>,
}

pub(super) struct GridProgram {
    /// The part of the formula that is not hoisted, and so is evaluated for every row.
    pub rest: TypedFormula,
    inputs: Vec<RestInput>,
    groups: Vec<(TermCache, GridProgram)>,
    interpreter: Interpreted,
    /// The compiled variants of `rest`: index 0 writes columns, and index 1 sums the results.
    #[cfg(feature = "jit")]
    compiled: [std::sync::OnceLock<Option<RestCode>>; 2],
}

impl GridProgram {
    /// Splits `formula` into hoisted terms and a per-row formula, and deducts the memory of the caches from `bytes`.
    /// Returns `None` if any part needs too many registers.
    pub(super) fn new(
        formula: &TypedFormula,
        inputs: &[GridInput],
        lens: &[u64],
        levels: u32,
        bytes: &mut u64,
    ) -> Option<Self> {
        let axes = |input: &GridInput| match input {
            GridInput::Axis(axis, _) => u128::from(lens[*axis] > 1) << axis,
            GridInput::NoNulls => 0,
            GridInput::Other => OTHER_INPUTS,
        };
        let axes: Vec<_> = inputs.iter().map(|input| if levels > 0 { axes(input) } else { OTHER_INPUTS }).collect();
        let HoistedTerms { groups: terms, checked } = HoistedTerms::choose(formula, &axes, lens, bytes);
        let own_input = |register: usize| match formula.instructions()[register].operation {
            Operation::Input(input) => input as usize,
            other => unreachable!("{other:?} is computed"),
        };
        let hoisted: Vec<Register> = terms.iter().flat_map(|group| &group.registers).copied().collect();
        let rest = formula.part(formula.results(), &checked, &hoisted);
        let mut rest_inputs = Vec::new();
        for register in rest.inputs().iter().map(|input| input.column) {
            let term = terms.iter().enumerate().find_map(|(group, own)| {
                Some(RestInput::Term { group, term: own.registers.iter().position(|own| *own as usize == register)? })
            });
            rest_inputs.push(term.unwrap_or_else(|| {
                let mut input = inputs[own_input(register)].clone();
                if let GridInput::Axis(axis, walk) = &mut input {
                    *walk = walk.with_stride(lens[*axis + 1..].iter().product());
                }
                *bytes = bytes.saturating_sub(PAGE_ROWS * size_of::<u64>() as u64);
                RestInput::Own(own_input(register), input, crate::no_column())
            }));
        }
        let mut groups = Vec::new();
        for group in terms {
            let part = formula.part(&group.registers, &[], &[]);
            let inputs: Vec<_> = part.inputs().iter().map(|input| inputs[own_input(input.column)].clone()).collect();
            let levels = if group.projection.rows() > PAGE_ROWS { levels.saturating_sub(1) } else { 0 };
            let program = Self::new(&part, &inputs, &group.projection.lens, levels, bytes)?;
            groups.push((TermCache::new(group), program));
        }
        Some(Self {
            interpreter: Interpreted::new(&rest)?,
            rest,
            inputs: rest_inputs,
            groups,
            #[cfg(feature = "jit")]
            compiled: Default::default(),
        })
    }

    /// Evaluates `rows`. `supplied` has the formula's inputs for those rows, if a block holds them.
    ///
    /// Returns `None` if an input or the JIT is missing, or if a row fails. The failing row may be outside `rows`,
    /// because terms are computed a page at a time.
    pub(super) fn run(
        &mut self,
        rows: Range<u64>,
        supplied: Option<&[&[u64]]>,
        mut sink: GridSink<'_, '_>,
        buffers: &mut TierBuffers<'_>,
    ) -> Option<()> {
        let access = match sink {
            GridSink::Columns(_) => self.compile(false, buffers).unwrap_or(TermAccess::INTERPRETED),
            GridSink::Sum(_) => self.compile(true, buffers)?,
        };
        let (mut done, all) = (0, (rows.end - rows.start) as usize);
        while done < all {
            let row = rows.start + done as u64;
            let len = self.prepare(row, all - done, access, supplied.is_some(), buffers)?;
            let mut inputs = SmallVec::<[&[u64]; 16]>::new();
            for input in &self.inputs {
                inputs.push(match (input, supplied) {
                    (RestInput::Term { group, term }, _) => self.groups[*group].0.values(*term),
                    (RestInput::Own(input, ..), Some(supplied)) => &supplied[*input][done..],
                    (RestInput::Own(.., Column::Float(floats)), _) => bytemuck::cast_slice(floats),
                    (RestInput::Own(.., Column::Int(ints) | Column::Date(ints) | Column::Timestamp(ints)), _) => {
                        bytemuck::cast_slice(ints)
                    }
                    (RestInput::Own(..), _) => return None,
                });
            }
            self.run_rest(&inputs, row, done..done + len, &mut sink, buffers)?;
            done += len;
        }
        Some(())
    }

    /// Prepares the inputs of `rest` for up to `wanted` rows, starting at `row`. Returns the number of rows prepared.
    fn prepare(
        &mut self,
        row: u64,
        wanted: usize,
        access: TermAccess,
        is_supplied: bool,
        buffers: &mut TierBuffers<'_>,
    ) -> Option<usize> {
        let is_copied = |cache: &TermCache| !access.is_in_place(cache);
        let generates = !is_supplied && self.inputs.iter().any(|input| matches!(input, RestInput::Own(..)));
        let has_buffers = generates || self.groups.iter().any(|(cache, _)| is_copied(cache));
        let mut len = if has_buffers { wanted.min(PAGE_ROWS as usize) } else { wanted };
        for (cache, terms) in self.groups.iter_mut().filter(|(cache, _)| !is_copied(cache)) {
            let seek = if access.follows_stretches(cache) { TermCache::seek_series } else { TermCache::seek };
            len = seek(cache, row, len, &mut |rows, outs| terms.run(rows, None, GridSink::Columns(outs), buffers))?;
        }
        for (cache, terms) in self.groups.iter_mut().filter(|(cache, _)| is_copied(cache)) {
            cache.copy(row, len, &mut |rows, outs| terms.run(rows, None, GridSink::Columns(outs), buffers))?;
        }
        if generates {
            for input in &mut self.inputs {
                match input {
                    RestInput::Term { .. } => {}
                    RestInput::Own(_, GridInput::Axis(_, walk), column) => walk.fill_column(row, len, column),
                    RestInput::Own(_, GridInput::NoNulls, column) => *column = Column::Int(vec![0; len]),
                    RestInput::Own(_, GridInput::Other, _) => return None,
                }
            }
        }
        Some(len)
    }

    #[cfg(not(feature = "jit"))]
    fn compile(&self, _sums: bool, _buffers: &TierBuffers<'_>) -> Option<TermAccess> {
        None
    }

    /// JIT-compiles `self.rest` on first use, and returns how the compiled code accesses the cached terms. Returns
    /// `None` if the JIT is not in use or compilation fails.
    #[cfg(feature = "jit")]
    fn compile(&self, sums: bool, buffers: &TierBuffers<'_>) -> Option<TermAccess> {
        let flags = |holds: &dyn Fn(&TermCache) -> bool| {
            let flag =
                |input: &RestInput| matches!(*input, RestInput::Term { group, .. } if holds(&self.groups[group].0));
            self.inputs.iter().map(flag).collect()
        };
        let with_stretch = |stretch_min| {
            let access = TermAccess { stretch_min, takes_uniform: true };
            let uniform = flags(&|cache| access.is_in_place(cache) && cache.is_uniform());
            let code =
                Compiled::with_options(&self.rest, CodeOptions { uniform, sums, ..Checks::Checked.into() }).ok()?;
            Some(RestCode { code, access, follows: flags(&|cache| access.follows_stretches(cache)) })
        };
        let compile = || {
            let stretches = self.groups.iter().map(|(cache, _)| cache.stretch());
            let short = stretches.filter(|rows| (STRETCH_ROWS_MIN..PAGE_ROWS).contains(rows)).min();
            short.and_then(with_stretch).filter(|own| own.code.is_one_loop()).or_else(|| with_stretch(PAGE_ROWS))
        };
        buffers.scratch.as_ref()?;
        Some(self.compiled[usize::from(sums)].get_or_init(compile).as_ref()?.access)
    }

    /// Evaluates `rest` into the rows `range` of `sink`. `row` is the grid row that corresponds to `range.start`.
    #[cfg_attr(not(feature = "jit"), allow(unused_variables))]
    fn run_rest(
        &self,
        inputs: &[&[u64]],
        row: u64,
        range: Range<usize>,
        sink: &mut GridSink<'_, '_>,
        buffers: &mut TierBuffers<'_>,
    ) -> Option<()> {
        let (mut outs, lanes): (SmallVec<[&mut [u64]; 4]>, _) = match sink {
            GridSink::Columns(outs) => (outs.iter_mut().map(|out| &mut out[range.clone()]).collect(), None),
            GridSink::Sum(lanes) => (SmallVec::new(), Some(&mut **lanes)),
        };
        #[cfg(feature = "jit")]
        if let Some(Some(RestCode { code, access, follows })) = self.compiled[usize::from(lanes.is_some())].get()
            && let Some(scratch) = &mut buffers.scratch
        {
            let mut own = lanes.as_deref().map_or([0.0; SUM_LANES], |lanes| rotated(lanes, range.start));
            let failed = if access.has_stretches() {
                let (len, offset) = (access.stretch_min as usize, (row % access.stretch_min) as usize);
                let stretches = Stretches { rows: range.len(), len, offset, inputs: follows };
                run_stretches(code, scratch, inputs, &mut outs, &mut own, &stretches)
            } else if lanes.is_some() {
                code.sum(scratch, inputs, range.len(), &mut own)
            } else {
                code.run(scratch, inputs, &mut outs)
            };
            if let Some(lanes) = lanes {
                *lanes = rotated(&own, range.start.wrapping_neg());
            }
            return (!failed).then_some(());
        }
        let inputs = BlockInputs { bits: inputs.to_vec(), decimals: Vec::new(), texts: Vec::new() };
        let checks = if self.rest.defers() { RowChecks::Mark(&mut vec![0; range.len()]) } else { RowChecks::Any };
        (!self.interpreter.run(buffers.registers, &inputs, ResultSlots::Bits(&mut outs), checks)).then_some(())
    }
}
