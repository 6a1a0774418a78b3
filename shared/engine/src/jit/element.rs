//! Describes the elements of a caller's array.

/// How the bits of an element are read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ElementKind {
    /// One byte, which is true unless it is 0.
    Boolean,
    /// An int of 1, 2, 4 or 8 bytes.
    Signed,
    /// An unsigned int of 1, 2, 4 or 8 bytes. A value above `i64::MAX` fails its row.
    Unsigned,
    /// A float of 4 or 8 bytes.
    Float,
}

/// The type and memory layout of an array's elements, which are in native byte order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ElementFormat {
    /// The type.
    pub kind: ElementKind,
    /// The size of an element in bytes. [`ElementKind`] documents the valid sizes.
    pub bytes: usize,
    /// The distance in bytes from one row to the next.
    pub stride: isize,
}

impl ElementFormat {
    /// The maximum stride in bytes. It keeps the offsets within one loop iteration in the range of an `i32`.
    const STRIDE_MAX: usize = 1 << 24;

    /// Returns whether an input may have this format.
    pub fn is_readable(self) -> bool {
        self.stride.unsigned_abs() <= Self::STRIDE_MAX
    }

    /// Returns whether a result may have this format.
    pub fn is_writable(self) -> bool {
        let is_supported = match self.kind {
            ElementKind::Boolean => self.is_contiguous(),
            ElementKind::Signed | ElementKind::Float => self.bytes >= 4,
            ElementKind::Unsigned => false,
        };
        is_supported && self.is_readable() && self.stride.unsigned_abs() >= self.bytes
    }

    /// Returns whether the elements follow each other in ascending order.
    pub fn is_contiguous(self) -> bool {
        self.stride == self.bytes.cast_signed()
    }

    /// Returns whether the elements form a slice of 64-bit values, which kernels read in place.
    pub fn is_slice(self) -> bool {
        self.bytes == size_of::<u64>() && self.is_contiguous()
    }

    /// Returns the minimum and maximum value of an integer element.
    pub(super) fn bounds(self) -> (i64, i64) {
        let unused = 64 - 8 * self.bytes;
        match self.kind {
            ElementKind::Unsigned if unused > 0 => (0, i64::MAX >> (unused - 1)),
            _ => (i64::MIN >> unused, i64::MAX >> unused),
        }
    }

    /// Converts the bytes of one element to the bits of a register.
    pub(super) fn widen(self, element: &[u8]) -> u64 {
        let bits = match element.len() {
            1 => element[0].into(),
            2 => bytemuck::pod_read_unaligned::<u16>(element).into(),
            4 => bytemuck::pod_read_unaligned::<u32>(element).into(),
            _ => bytemuck::pod_read_unaligned::<u64>(element),
        };
        let unused = 64 - 8 * self.bytes;
        match self.kind {
            ElementKind::Boolean => bits.min(1),
            ElementKind::Signed => ((bits << unused).cast_signed() >> unused).cast_unsigned(),
            ElementKind::Float if unused > 0 => f64::from(f32::from_bits(bits as u32)).to_bits(),
            ElementKind::Float | ElementKind::Unsigned => bits,
        }
    }
}
