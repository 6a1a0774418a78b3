//! The vector instructions that every processor's encoder implements. A vector has lanes of 64 bits, one for each row.

use super::ElementFormat;
use crate::SUM_LANES;

/// The rows that one vector holds.
pub(super) const VECTOR_ROWS: usize = if cfg!(target_arch = "aarch64") { 2 } else { 4 };
/// The bytes of one vector.
pub(super) const VECTOR_BYTES: usize = VECTOR_ROWS * size_of::<u64>();

/// The frame is the working memory of compiled code. It starts with this many vectors for the lanes of a sum.
pub(super) const SUM_VECTORS: usize = SUM_LANES / VECTOR_ROWS;
/// The index of the frame vector whose sign bits record failed rows. Spilled registers are stored after it.
pub(super) const FAILURE_VECTOR: usize = SUM_VECTORS;

/// An operation on each lane. A comparison gives a mask, in which all bits of a lane are set or clear.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum VectorOperation {
    AddFloat,
    SubFloat,
    MulFloat,
    DivFloat,
    Sqrt,
    Floor,
    Ceil,
    Trunc,
    RoundEven,
    /// All three float comparisons are false if an operand is NaN.
    EqualFloat,
    LessFloat,
    LessEqualFloat,
    AddInt,
    SubInt,
    /// Multiplies the operands' lower 32 bits as unsigned ints. `MulSignedHalves` treats them as signed.
    MulHalves,
    MulSignedHalves,
    EqualInt,
    LessInt,
    And,
    Or,
    Xor,
    /// Logical shifts by the second operand. For a count of 64 or more, the result is arbitrary.
    ShiftLeft,
    ShiftRight,
    /// Takes the operands `[mask, yes, no]`, and selects `yes` in the lanes where `mask` is set and `no` elsewhere.
    Blend,
}

/// The location of a vector in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum VectorAddress {
    /// A vector of the current loop iteration, in the column whose address is at `position` in the argument table.
    /// With a format, the elements are converted. A boolean is then loaded as its byte, and stored from a mask.
    Column { position: usize, vector: usize, format: Option<ElementFormat> },
    /// An entry of the argument table, copied to all lanes. Read-only.
    Argument(usize),
    /// A constant, by its index, copied to all lanes. Read-only.
    Constant(usize),
    /// A vector of the frame.
    Frame(usize),
}

/// An instruction over registers of type `R`, which are virtual before register allocation, and physical after it.
#[derive(Clone, Copy, Debug)]
pub(super) enum VectorInstruction<R> {
    Load(R, VectorAddress),
    Store(VectorAddress, R),
    /// The target register, the operation and its operands. Unused operand positions repeat the last operand.
    Apply(R, VectorOperation, [R; 3]),
}

/// A loop that runs for as long as at least `vectors` vectors of rows remain.
#[derive(Debug)]
pub(super) struct VectorLoop {
    pub vectors: usize,
    pub body: Vec<VectorInstruction<u8>>,
    /// The size of the frame that the body needs.
    pub frame_vectors: usize,
}
