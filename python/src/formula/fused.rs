//! Evaluates tiles with code that is compiled for the dtypes and strides of a call. An array that this code cannot
//! access in place goes through a buffer.

#![allow(unsafe_code, reason = "compiled code takes pointers")]

use super::tile::{PerColumn, TileColumn, TileProgram};
use crate::arrays::{ArrayTile, Dtype, PerAxis, TileBuffer, TiledArray, Tiling, bytes_of};
use quipu_calc::engine::{ElementFormat, StridedCode, StridedScratch};
use std::sync::Arc;

/// At this size and above, a result and its inputs exceed the last-level cache of most processors.
const UNCACHED_BYTES_MIN: usize = 12 << 20;

/// An input column and its array. The array is `None` for a scalar, whose value is in the column.
pub(super) type TileInput<'a> = (TileColumn<'a>, Option<TiledArray<'a>>);

pub(super) struct FusedCall {
    code: Arc<StridedCode>,
    /// For each input, whether it is read in place.
    in_place: PerColumn<bool>,
    /// The dtype of the results.
    pub(super) dtype: Dtype,
    /// Whether the code can write to `out`. It can write to a buffer if not, or if `out` overlaps an input.
    pub(super) is_direct: bool,
    /// Whether `out` is large, and overlaps no input.
    is_uncached: bool,
}

/// The elements of one input or result in one tile.
enum RunElements<'a> {
    Array(&'a TiledArray<'a>),
    /// The first element and the stride.
    Linear(*mut u8, usize),
}

/// The arguments of the compiled code for one tile. They borrow the buffers that they point to.
pub(super) struct TileRuns<'a> {
    code: &'a StridedCode,
    is_uncached: bool,
    tiling: &'a Tiling<'a>,
    tile: &'a ArrayTile,
    memory: PerColumn<RunElements<'a>>,
}

impl FusedCall {
    /// Returns the dtype that the compiled code writes: `out` if that is supported, or else the program's dtype.
    pub(super) fn result_dtype(program: &TileProgram, out: Dtype) -> Dtype {
        if out.column_type() == program.dtype.column_type() && out.format().is_writable() { out } else { program.dtype }
    }

    /// Returns `None` if the program has no code for these arrays.
    pub(super) fn new(
        program: &TileProgram,
        tiling: &Tiling<'_>,
        inputs: &[TileInput<'_>],
        out: &TiledArray<'_>,
    ) -> Option<Self> {
        let (mut formats, mut in_place) = (PerColumn::new(), PerColumn::new());
        let (mut overlaps, mut trails) = (false, true);
        for (column, array) in inputs {
            let repeated = ElementFormat { stride: 0, ..column.dtype.format() };
            let format = array.as_ref().map_or(Some(repeated), |array| array.run_format(tiling));
            formats.push(format.unwrap_or(column.dtype.format()));
            in_place.push(format.is_some());
            if let Some(array) = array
                && out.overlap_distance(array, tiling).is_some()
            {
                overlaps = true;
                trails &= format.is_some() && out.trails(array, tiling);
            }
        }
        let dtype = Self::result_dtype(program, out.dtype());
        // If `out` overlaps an input, the code may have to write to a buffer instead, so both must be contiguous.
        let suits = |format: &ElementFormat| if overlaps { format.is_contiguous() } else { format.is_writable() };
        let direct = if dtype == out.dtype() && trails { out.run_format(tiling).filter(suits) } else { None };
        formats.push(direct.unwrap_or(dtype.format()));
        formats.extend(program.has_mask().then_some(Dtype::Bool.format()));
        let code = program.code(&formats, tiling.order.rows)?;
        let is_direct = direct.is_some() && (!overlaps || code.can_overwrite_input());
        let is_uncached = !overlaps && tiling.order.rows * dtype.size() >= UNCACHED_BYTES_MIN;
        Some(Self { code, in_place, dtype, is_direct, is_uncached })
    }

    /// Copies the inputs that need it. Without `out`, the results go to `results`. `mask` is empty unless the program
    /// has one. Returns `None` if the tile's runs are too short.
    #[inline]
    pub(super) fn runs<'a>(
        &'a self,
        tiling: &'a Tiling<'a>,
        tile: &'a ArrayTile,
        inputs: impl Iterator<Item = (&'a TileInput<'a>, &'a mut TileBuffer)>,
        out: Option<&'a TiledArray<'a>>,
        results: &'a mut Vec<u64>,
        mask: &'a mut [u8],
    ) -> Option<TileRuns<'a>> {
        if tiling.run_rows(tile) < StridedCode::ROWS_MIN {
            return None;
        }
        let mut memory = PerColumn::new();
        for (((column, array), buffer), in_place) in inputs.zip(&self.in_place) {
            memory.push(match array {
                Some(array) if *in_place => RunElements::Array(array),
                Some(array) => {
                    RunElements::Linear(array.contiguous(tile, buffer).as_ptr().cast_mut(), column.dtype.size())
                }
                None => RunElements::Linear(column.bits.as_ptr().cast_mut().cast(), 0),
            });
        }
        let size = self.dtype.size();
        memory.push(match out {
            None => RunElements::Linear(bytes_of(results, tile.rows * size).as_mut_ptr(), size),
            Some(out) => RunElements::Array(out),
        });
        if !mask.is_empty() {
            memory.push(RunElements::Linear(mask[..tile.rows].as_mut_ptr(), 1));
        }
        Some(TileRuns { code: &self.code, is_uncached: self.is_uncached && out.is_some(), tiling, tile, memory })
    }
}

impl TileRuns<'_> {
    /// Returns false if the tile must be evaluated in another way. Its inputs are then unchanged.
    ///
    /// # Safety
    /// The tiling and the arrays must be those of [`FusedCall::new`], and the destination one that
    /// [`FusedCall::is_direct`] allows. `out` must be writable, no other thread may access its tile, and none may write
    /// the tiles of the inputs.
    #[inline]
    pub(super) unsafe fn evaluate(self, scratch: &mut StridedScratch) -> bool {
        let rows = self.tiling.run_rows(self.tile);
        let mut position = PerAxis::from_slice(&self.tile.origin);
        let mut starts = PerColumn::from_elem(std::ptr::null_mut(), self.memory.len());
        let run = if self.is_uncached { StridedCode::run_uncached } else { StridedCode::run };
        (0..self.tile.rows).step_by(rows).all(|first| {
            for (start, memory) in starts.iter_mut().zip(&self.memory) {
                *start = match memory {
                    RunElements::Array(array) => array.address(&position),
                    RunElements::Linear(start, stride) => start.wrapping_add(first * stride),
                };
            }
            self.tiling.next_run(self.tile, &mut position);
            // SAFETY: `run_format` has checked the strides and the alignment of the arrays, and each buffer holds the
            // tile. `out` is written only if it overlaps no input, or if the code may overwrite those that it trails.
            unsafe { run(self.code, scratch, &starts, rows) }
        })
    }
}
