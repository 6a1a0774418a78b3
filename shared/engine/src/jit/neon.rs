//! Encodes vector loops for 64-bit Arm.
//!
//! The arguments are the argument table in `x0`, the remaining bytes per column in `x1`, the frame in `x2`, the
//! constants in `x3` and the offset into the columns in `x4`. `x5` is the address of the current rows of one column.
//! `x6`, `v30` and `v31` are temporaries.

#![allow(clippy::useless_conversion, reason = "the assembler's macro converts each register number")]

use super::vector::{VECTOR_BYTES, VectorAddress, VectorInstruction, VectorLoop, VectorOperation as O};
use dynasmrt::aarch64::Aarch64Relocation;
use dynasmrt::{DynasmApi, DynasmError, DynasmLabelApi, VecAssembler, dynasm};

/// The vector registers that may hold values. `v8` to `v15` are omitted because they are callee-saved.
pub(super) const REGISTERS: [u8; 22] = [0, 1, 2, 3, 4, 5, 6, 7, 16, 17, 18, 19, 20, 21, 22, 23, 24, 25, 26, 27, 28, 29];

/// Whether this encoder can load and store columns that have an element format.
pub(super) const CONVERTS_ELEMENTS: bool = false;

type Assembler = VecAssembler<Aarch64Relocation>;

macro_rules! emit {
    ($code:ident $($instructions:tt)*) => { dynasm!($code; .arch aarch64 $($instructions)*) };
}

/// Returns whether this machine can run the generated code.
pub(super) fn is_supported() -> bool {
    cfg!(unix)
}

/// Returns a position-independent function that runs `loops`.
pub(super) fn encode(loops: &[VectorLoop], _is_uncached: bool) -> Result<Vec<u8>, DynasmError> {
    let mut code = Assembler::new(0);
    for (index, VectorLoop { vectors, body, .. }) in loops.iter().enumerate() {
        let (start, test) = (code.new_dynamic_label(), code.new_dynamic_label());
        let bytes = vector_offset(*vectors);
        emit!(code; b =>test; =>start);
        let mut column = None;
        for instruction in body {
            if let VectorInstruction::Load(_, address) | VectorInstruction::Store(address, _) = *instruction
                && let VectorAddress::Column { position, .. } = address
                && column.replace(position) != Some(position)
            {
                emit!(code; movz x6, position as u32; ldr x5, [x0, x6, lsl 3]; add x5, x5, x4);
            }
            match *instruction {
                VectorInstruction::Load(register, address) => load(&mut code, register, address),
                VectorInstruction::Store(address, register) => store(&mut code, address, register),
                VectorInstruction::Apply(target, operation, operands) => apply(&mut code, target, operation, operands),
            }
        }
        emit!(code; add x4, x4, bytes; sub x1, x1, bytes; =>test; cmp x1, bytes; b.hs =>start);
        if index + 1 == loops.len() {
            // Handle leftover rows with one more iteration, which overlaps the previous one.
            emit!(code; add x4, x4, x1; sub x4, x4, bytes; tst x1, x1; movz x1, bytes; b.ne =>start);
        }
    }
    emit!(code; ret);
    code.finalize()
}

fn vector_offset(index: usize) -> u32 {
    (index * VECTOR_BYTES) as u32
}

fn load(code: &mut Assembler, to: u8, address: VectorAddress) {
    match address {
        VectorAddress::Column { vector, .. } => emit!(code; ldr Q(to), [x5, vector_offset(vector)]),
        VectorAddress::Argument(index) | VectorAddress::Constant(index) => {
            let base: u8 = if matches!(address, VectorAddress::Argument(_)) { 0 } else { 3 };
            emit!(code; movz x6, index as u32; add x6, X(base), x6, lsl 3; ld1r {V(to).d2 * 1}, [x6]);
        }
        VectorAddress::Frame(index) => emit!(code; movz x6, index as u32; ldr Q(to), [x2, x6, lsl 4]),
    }
}

fn store(code: &mut Assembler, address: VectorAddress, from: u8) {
    match address {
        VectorAddress::Column { vector, .. } => emit!(code; str Q(from), [x5, vector_offset(vector)]),
        VectorAddress::Frame(index) => emit!(code; movz x6, index as u32; str Q(from), [x2, x6, lsl 4]),
        VectorAddress::Argument(_) | VectorAddress::Constant(_) => unreachable!("{address:?} is read-only"),
    }
}

fn apply(code: &mut Assembler, to: u8, operation: O, [a, b, c]: [u8; 3]) {
    match operation {
        O::AddFloat => emit!(code; fadd V(to).d2, V(a).d2, V(b).d2),
        O::SubFloat => emit!(code; fsub V(to).d2, V(a).d2, V(b).d2),
        O::MulFloat => emit!(code; fmul V(to).d2, V(a).d2, V(b).d2),
        O::DivFloat => emit!(code; fdiv V(to).d2, V(a).d2, V(b).d2),
        O::Sqrt => emit!(code; fsqrt V(to).d2, V(a).d2),
        O::Floor => emit!(code; frintm V(to).d2, V(a).d2),
        O::Ceil => emit!(code; frintp V(to).d2, V(a).d2),
        O::Trunc => emit!(code; frintz V(to).d2, V(a).d2),
        O::EqualFloat => emit!(code; fcmeq V(to).d2, V(a).d2, V(b).d2),
        O::LessFloat => emit!(code; fcmgt V(to).d2, V(b).d2, V(a).d2),
        O::LessEqualFloat => emit!(code; fcmge V(to).d2, V(b).d2, V(a).d2),
        O::AddInt => emit!(code; add V(to).d2, V(a).d2, V(b).d2),
        O::SubInt => emit!(code; sub V(to).d2, V(a).d2, V(b).d2),
        O::MulHalves => emit!(code; xtn v30.s2, V(a).d2; xtn v31.s2, V(b).d2; umull V(to).d2, v30.s2, v31.s2),
        O::MulSignedHalves | O::RoundEven => unreachable!("only code that converts elements has {operation:?}"),
        O::EqualInt => emit!(code; cmeq V(to).d2, V(a).d2, V(b).d2),
        O::LessInt => emit!(code; cmgt V(to).d2, V(b).d2, V(a).d2),
        O::And => emit!(code; and V(to).b16, V(a).b16, V(b).b16),
        O::Or => emit!(code; orr V(to).b16, V(a).b16, V(b).b16),
        O::Xor => emit!(code; eor V(to).b16, V(a).b16, V(b).b16),
        O::ShiftLeft => emit!(code; ushl V(to).d2, V(a).d2, V(b).d2),
        O::ShiftRight => emit!(code; neg v31.d2, V(b).d2; ushl V(to).d2, V(a).d2, v31.d2),
        O::Blend => emit!(code; mov v31.b16, V(a).b16; bsl v31.b16, V(b).b16, V(c).b16; mov V(to).b16, v31.b16),
    }
}
