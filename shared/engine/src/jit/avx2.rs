//! Encodes vector loops for x86-64 with AVX2, in the System V calling convention.
//!
//! The arguments are the argument table in `rdi`, the bytes of a column that remain in `rsi`, the frame in `rdx`, the
//! constants in `rcx` and the offset into the columns in `r8`. `rax` is the address of one column.

#![allow(clippy::useless_conversion, reason = "the assembler's macro converts each register number")]

use super::vector::{VECTOR_BYTES, VectorAddress, VectorInstruction, VectorLoop, VectorOperation as V};
use dynasmrt::x64::X64Relocation;
use dynasmrt::{DynasmApi, DynasmError, DynasmLabelApi, VecAssembler, dynasm};

/// The vector registers that may hold values.
pub(super) const REGISTERS: [u8; 16] = [0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15];

type Assembler = VecAssembler<X64Relocation>;

macro_rules! emit {
    ($code:ident $($instructions:tt)*) => { dynasm!($code; .arch x64 $($instructions)*) };
}

/// Returns whether this processor runs the code.
pub(super) fn is_supported() -> bool {
    #[cfg(all(unix, target_arch = "x86_64"))]
    return std::is_x86_feature_detected!("avx2");
    #[cfg(not(all(unix, target_arch = "x86_64")))]
    false
}

/// Returns a position-independent function that runs `loops`.
pub(super) fn encode(loops: &[VectorLoop]) -> Result<Vec<u8>, DynasmError> {
    let mut code = Assembler::new(0);
    for (index, VectorLoop { vectors, body, .. }) in loops.iter().enumerate() {
        let (start, test) = (code.new_dynamic_label(), code.new_dynamic_label());
        let bytes = (vectors * VECTOR_BYTES) as i32;
        emit!(code; jmp =>test; .align 64; =>start);
        let mut column = None;
        for instruction in body {
            if let VectorInstruction::Load(_, address) | VectorInstruction::Store(address, _) = *instruction
                && let VectorAddress::Column { position, .. } = address
                && column.replace(position) != Some(position)
            {
                emit!(code; mov rax, [rdi + word_offset(position)]);
            }
            match *instruction {
                VectorInstruction::Load(register, address) => load(&mut code, register, address),
                VectorInstruction::Store(address, register) => store(&mut code, address, register),
                VectorInstruction::Apply(target, operation, operands) => apply(&mut code, target, operation, operands),
            }
        }
        emit!(code; add r8, bytes; sub rsi, bytes; =>test; cmp rsi, bytes; jae =>start);
        if index + 1 == loops.len() {
            // If rows remain, repeat the body over the last rows.
            emit!(code; add r8, rsi; sub r8, bytes; test rsi, rsi; mov esi, bytes; jnz =>start);
        }
    }
    emit!(code; vzeroupper; ret);
    code.finalize()
}

fn word_offset(index: usize) -> i32 {
    (index * size_of::<u64>()) as i32
}

fn vector_offset(index: usize) -> i32 {
    (index * VECTOR_BYTES) as i32
}

fn load(code: &mut Assembler, to: u8, address: VectorAddress) {
    match address {
        VectorAddress::Column { vector, .. } => emit!(code; vmovupd Ry(to), [rax + r8 + vector_offset(vector)]),
        VectorAddress::Argument(index) => emit!(code; vbroadcastsd Ry(to), QWORD [rdi + word_offset(index)]),
        VectorAddress::Constant(index) => emit!(code; vbroadcastsd Ry(to), QWORD [rcx + word_offset(index)]),
        VectorAddress::Frame(index) => emit!(code; vmovupd Ry(to), [rdx + vector_offset(index)]),
    }
}

fn store(code: &mut Assembler, address: VectorAddress, from: u8) {
    match address {
        VectorAddress::Column { vector, .. } => emit!(code; vmovupd [rax + r8 + vector_offset(vector)], Ry(from)),
        VectorAddress::Frame(index) => emit!(code; vmovupd [rdx + vector_offset(index)], Ry(from)),
        VectorAddress::Argument(_) | VectorAddress::Constant(_) => unreachable!("{address:?} is read-only"),
    }
}

fn apply(code: &mut Assembler, to: u8, operation: V, [a, b, c]: [u8; 3]) {
    match operation {
        V::AddFloat => emit!(code; vaddpd Ry(to), Ry(a), Ry(b)),
        V::SubFloat => emit!(code; vsubpd Ry(to), Ry(a), Ry(b)),
        V::MulFloat => emit!(code; vmulpd Ry(to), Ry(a), Ry(b)),
        V::DivFloat => emit!(code; vdivpd Ry(to), Ry(a), Ry(b)),
        V::Sqrt => emit!(code; vsqrtpd Ry(to), Ry(a)),
        V::Floor => emit!(code; vroundpd Ry(to), Ry(a), 9),
        V::Ceil => emit!(code; vroundpd Ry(to), Ry(a), 10),
        V::Trunc => emit!(code; vroundpd Ry(to), Ry(a), 11),
        // dynasm 5.1 swaps the operands of the general form, `vcmppd`.
        V::EqualFloat => emit!(code; vcmpeqpd Ry(to), Ry(a), Ry(b)),
        V::LessFloat => emit!(code; vcmpltpd Ry(to), Ry(a), Ry(b)),
        V::LessEqualFloat => emit!(code; vcmplepd Ry(to), Ry(a), Ry(b)),
        V::AddInt => emit!(code; vpaddq Ry(to), Ry(a), Ry(b)),
        V::SubInt => emit!(code; vpsubq Ry(to), Ry(a), Ry(b)),
        V::MulHalves => emit!(code; vpmuludq Ry(to), Ry(a), Ry(b)),
        V::EqualInt => emit!(code; vpcmpeqq Ry(to), Ry(a), Ry(b)),
        V::LessInt => emit!(code; vpcmpgtq Ry(to), Ry(b), Ry(a)),
        V::And => emit!(code; vandpd Ry(to), Ry(a), Ry(b)),
        V::Or => emit!(code; vorpd Ry(to), Ry(a), Ry(b)),
        V::Xor => emit!(code; vxorpd Ry(to), Ry(a), Ry(b)),
        V::ShiftLeft => emit!(code; vpsllvq Ry(to), Ry(a), Ry(b)),
        // dynasm 5.1 encodes `vpsrlq` with an immediate count for 128 bits only.
        V::ShiftRight => emit!(code; vpsrlvq Ry(to), Ry(a), Ry(b)),
        V::Blend => emit!(code; vblendvpd Ry(to), Ry(c), Ry(b), Ry(a)),
    }
}
