//! The element types of arrays, and their conversion to and from the engine's 64-bit values.

use bytemuck::{Pod, cast_slice, cast_slice_mut};
use multiversion::multiversion;
use quipu_calc::ColumnType;
use quipu_calc::engine::{ElementFormat, ElementKind};
use quipu_kernel::prefetch::LINE_BYTES;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Dtype {
    Bool,
    Int8,
    Int16,
    Int32,
    Int64,
    UInt8,
    UInt16,
    UInt32,
    UInt64,
    Float32,
    Float64,
}

/// Returns `len` bytes of `words` that start at a cache line, so that no vector spans two lines. They keep their values
/// unless `words` must grow.
pub(crate) fn bytes_of(words: &mut Vec<u64>, len: usize) -> &mut [u8] {
    let needed = (len + LINE_BYTES).div_ceil(size_of::<u64>());
    if words.len() < needed {
        *words = vec![0; needed];
    }
    let start = words.as_ptr().addr().wrapping_neg() % LINE_BYTES;
    &mut cast_slice_mut(words)[start..start + len]
}

impl Dtype {
    /// Returns the dtype for a format character of Python's `struct` module and a size in bytes.
    pub(crate) fn from_code(code: u8, size: usize) -> Option<Self> {
        Some(match (code, size) {
            (b'?', 1) => Self::Bool,
            (b'b', 1) => Self::Int8,
            (b'h', 2) => Self::Int16,
            (b'i' | b'l', 4) => Self::Int32,
            (b'q' | b'l', 8) => Self::Int64,
            (b'B', 1) => Self::UInt8,
            (b'H', 2) => Self::UInt16,
            (b'I' | b'L', 4) => Self::UInt32,
            (b'Q' | b'L', 8) => Self::UInt64,
            (b'f', 4) => Self::Float32,
            (b'd', 8) => Self::Float64,
            _ => return None,
        })
    }

    /// Returns a short name that `numpy.dtype` accepts.
    pub(super) fn code(self) -> &'static str {
        match self {
            Self::Bool => "?",
            Self::Int8 => "i1",
            Self::Int16 => "i2",
            Self::Int32 => "i4",
            Self::Int64 => "i8",
            Self::UInt8 => "u1",
            Self::UInt16 => "u2",
            Self::UInt32 => "u4",
            Self::UInt64 => "u8",
            Self::Float32 => "f",
            Self::Float64 => "d",
        }
    }

    pub(crate) fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    pub(crate) fn size(self) -> usize {
        match self {
            Self::Bool | Self::Int8 | Self::UInt8 => 1,
            Self::Int16 | Self::UInt16 => 2,
            Self::Int32 | Self::UInt32 | Self::Float32 => 4,
            Self::Int64 | Self::UInt64 | Self::Float64 => 8,
        }
    }

    pub(crate) fn column_type(self) -> ColumnType {
        match self {
            Self::Bool => ColumnType::Boolean,
            Self::Float32 | Self::Float64 => ColumnType::Float,
            _ => ColumnType::Int,
        }
    }

    /// Returns the format of contiguous elements.
    pub(crate) fn format(self) -> ElementFormat {
        let kind = match self {
            Self::Bool => ElementKind::Boolean,
            Self::Int8 | Self::Int16 | Self::Int32 | Self::Int64 => ElementKind::Signed,
            Self::UInt8 | Self::UInt16 | Self::UInt32 | Self::UInt64 => ElementKind::Unsigned,
            Self::Float32 | Self::Float64 => ElementKind::Float,
        };
        ElementFormat { kind, bytes: self.size(), stride: self.size().cast_signed() }
    }

    /// Returns whether results of the dtype `source` may be converted to this one.
    pub(crate) fn accepts(self, source: Self) -> bool {
        source == Self::Bool || [ColumnType::Float, source.column_type()].contains(&self.column_type())
    }

    /// Converts elements of this dtype to 64 bits each. A `UInt64` keeps its bits.
    pub(super) fn widen(self, from: &[u8], to: &mut [u64]) {
        widen(self, from, cast_slice_mut(to));
    }

    /// Converts results of the dtype `source` to this one, which [accepts](Self::accepts) them. Floats are rounded.
    /// Returns whether all ints [fit](Self::fits).
    pub(super) fn narrow(self, source: Self, from: &[u8], to: &mut [u8]) -> bool {
        narrow(source, self, from, to)
    }

    /// Returns whether `int` is within the range of this int dtype.
    pub(crate) fn fits(self, int: i64) -> bool {
        self.narrow(Self::Int64, cast_slice(&[int]), &mut cast_slice_mut(&mut [0_u64])[..self.size()])
    }
}

#[inline(always)]
pub(super) fn convert<A: Pod, B: Pod>(from: &[u8], to: &mut [u8], mut each: impl FnMut(A) -> B) {
    for (to, from) in cast_slice_mut(to).iter_mut().zip(cast_slice(from)) {
        *to = each(*from);
    }
}

#[multiversion(targets("x86_64+avx2"))]
fn widen(dtype: Dtype, from: &[u8], to: &mut [u8]) {
    match dtype {
        Dtype::Bool => convert(from, to, |byte: u8| u64::from(byte.min(1))),
        Dtype::Int8 => convert::<i8, _>(from, to, i64::from),
        Dtype::Int16 => convert::<i16, _>(from, to, i64::from),
        Dtype::Int32 => convert::<i32, _>(from, to, i64::from),
        Dtype::UInt8 => convert::<u8, _>(from, to, i64::from),
        Dtype::UInt16 => convert::<u16, _>(from, to, i64::from),
        Dtype::UInt32 => convert::<u32, _>(from, to, i64::from),
        Dtype::Float32 => convert::<f32, _>(from, to, f64::from),
        Dtype::Int64 | Dtype::UInt64 | Dtype::Float64 => to.copy_from_slice(from),
    }
}

#[multiversion(targets("x86_64+avx2"))]
fn narrow(source: Dtype, target: Dtype, from: &[u8], to: &mut [u8]) -> bool {
    let bits = (8 * target.size()).min(63);
    let is_signed = matches!(target, Dtype::Int8 | Dtype::Int16 | Dtype::Int32);
    // After adding this bias, an int is in range if it fits in `bits` unsigned bits.
    let bias = i64::from(is_signed) << (bits - 1);
    let mut union = 0;
    let mut checked = |int: i64| {
        union |= int.wrapping_add(bias);
        int
    };
    match target {
        _ if source == target => to.copy_from_slice(from),
        Dtype::Float32 if source == Dtype::Bool => convert::<u8, _>(from, to, f32::from),
        Dtype::Float64 if source == Dtype::Bool => convert::<u8, _>(from, to, f64::from),
        _ if source == Dtype::Bool => match target.size() {
            1 => to.copy_from_slice(from),
            2 => convert::<u8, _>(from, to, u16::from),
            4 => convert::<u8, _>(from, to, u32::from),
            _ => convert::<u8, _>(from, to, u64::from),
        },
        Dtype::Float32 if source == Dtype::Float64 => convert(from, to, |float: f64| float as f32),
        Dtype::Float32 => convert(from, to, |int: i64| int as f32),
        Dtype::Float64 => convert(from, to, |int: i64| int as f64),
        Dtype::Bool | Dtype::Int8 | Dtype::UInt8 => convert(from, to, |int| checked(int) as u8),
        Dtype::Int16 | Dtype::UInt16 => convert(from, to, |int| checked(int) as u16),
        Dtype::Int32 | Dtype::UInt32 => convert(from, to, |int| checked(int) as u32),
        Dtype::Int64 | Dtype::UInt64 => convert(from, to, checked),
    }
    union >> bits == 0
}
