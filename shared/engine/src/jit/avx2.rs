//! Encodes vector loops for x86-64 with AVX2, in the System V calling convention.
//!
//! The arguments are the argument table in `rdi`, the remaining bytes per column in `rsi`, the frame in `rdx`, the
//! constants in `rcx` and the offset into the columns in `r8`. `rax` is the address of one column, or of its current
//! row if it has a format. `r9` is then the number of that row, and `r10` and `ymm15` are temporaries.

#![allow(clippy::useless_conversion, reason = "the assembler's macro converts each register number")]

use super::vector::{VECTOR_BYTES, VECTOR_ROWS, VectorAddress, VectorInstruction, VectorLoop, VectorOperation as V};
use super::{ElementFormat, ElementKind};
use dynasmrt::x64::X64Relocation;
use dynasmrt::{DynasmApi, DynasmError, DynasmLabelApi, VecAssembler, dynasm};
use quipu_kernel::prefetch::LINE_BYTES;

/// The vector registers that may hold values.
pub(super) const REGISTERS: [u8; 16] = [0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15];

/// Whether this encoder can load and store columns that have an [`ElementFormat`].
pub(super) const CONVERTS_ELEMENTS: bool = true;

/// The prefetch distance for columns with an element format. Hardware prefetching alone does not saturate memory.
const PREFETCH_BYTES: i32 = 1024;
const PREFETCH_ROWS_MIN: i32 = 16;

type Assembler = VecAssembler<X64Relocation>;

macro_rules! emit {
    ($code:ident $($instructions:tt)*) => { dynasm!($code; .arch x64 $($instructions)*) };
}

/// Returns whether this machine can run the generated code.
pub(super) fn is_supported() -> bool {
    #[cfg(all(unix, target_arch = "x86_64"))]
    return std::is_x86_feature_detected!("avx2");
    #[cfg(not(all(unix, target_arch = "x86_64")))]
    false
}

/// Returns a position-independent function that runs `loops`.
pub(super) fn encode(loops: &[VectorLoop], is_uncached: bool) -> Result<Vec<u8>, DynasmError> {
    let mut code = Assembler::new(0);
    for (index, VectorLoop { vectors, body, .. }) in loops.iter().enumerate() {
        let (start, test) = (code.new_dynamic_label(), code.new_dynamic_label());
        let bytes = (vectors * VECTOR_BYTES) as i32;
        emit!(code; jmp =>test; .align 64; =>start);
        let (mut column, mut has_row) = (None, false);
        for instruction in body {
            if let VectorInstruction::Load(_, address) | VectorInstruction::Store(address, _) = *instruction
                && let VectorAddress::Column { position, format, .. } = address
                && column.replace(position) != Some(position)
            {
                emit!(code; mov rax, [rdi + word_offset(position)]);
                if let Some(format) = format {
                    if !std::mem::replace(&mut has_row, true) {
                        emit!(code; mov r9, r8; shr r9, 3);
                    }
                    seek_row(&mut code, format.stride as i32);
                }
            }
            match *instruction {
                VectorInstruction::Load(register, address) => load(&mut code, register, address),
                VectorInstruction::Store(VectorAddress::Column { vector, format: Some(_), .. }, from)
                    if is_uncached =>
                {
                    emit!(code; vmovntpd [rax + vector_offset(vector)], Ry(from));
                }
                VectorInstruction::Store(address, register) => store(&mut code, address, register),
                VectorInstruction::Apply(target, operation, operands) => apply(&mut code, target, operation, operands),
            }
        }
        emit!(code; add r8, bytes; sub rsi, bytes; =>test; cmp rsi, bytes; jae =>start);
        if index + 1 == loops.len() {
            // Handle leftover rows with one more iteration, which overlaps the previous one.
            emit!(code; add r8, rsi; sub r8, bytes; test rsi, rsi; mov esi, bytes; jnz =>start);
        }
    }
    if is_uncached {
        emit!(code; sfence);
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
        VectorAddress::Column { vector, format: Some(format), .. } => load_elements(code, to, vector, format),
        VectorAddress::Column { vector, .. } => emit!(code; vmovupd Ry(to), [rax + r8 + vector_offset(vector)]),
        VectorAddress::Argument(index) => emit!(code; vbroadcastsd Ry(to), QWORD [rdi + word_offset(index)]),
        VectorAddress::Constant(index) => emit!(code; vbroadcastsd Ry(to), QWORD [rcx + word_offset(index)]),
        VectorAddress::Frame(index) => emit!(code; vmovupd Ry(to), [rdx + vector_offset(index)]),
    }
}

fn store(code: &mut Assembler, address: VectorAddress, from: u8) {
    match address {
        VectorAddress::Column { vector, format: Some(format), .. } => store_elements(code, vector, format, from),
        VectorAddress::Column { vector, .. } => emit!(code; vmovupd [rax + r8 + vector_offset(vector)], Ry(from)),
        VectorAddress::Frame(index) => emit!(code; vmovupd [rdx + vector_offset(index)], Ry(from)),
        VectorAddress::Argument(_) | VectorAddress::Constant(_) => unreachable!("{address:?} is read-only"),
    }
}

fn seek_row(code: &mut Assembler, stride: i32) {
    match stride {
        1 => emit!(code; add rax, r9),
        4 => emit!(code; lea rax, [rax + r9 * 4]),
        8 => emit!(code; add rax, r8),
        _ => emit!(code; imul r10, r9, DWORD stride; add rax, r10),
    }
}

fn element_offsets(vector: usize, format: ElementFormat) -> [i32; VECTOR_ROWS] {
    std::array::from_fn(|lane| (vector * VECTOR_ROWS + lane) as i32 * format.stride as i32)
}

/// Emits prefetches for upcoming elements, about one per cache line.
fn prefetch(code: &mut Assembler, vector: usize, format: ElementFormat) {
    let stride = format.stride as i32;
    for offset in element_offsets(vector, format) {
        if offset.abs() % (LINE_BYTES as i32) < stride.abs() {
            let later = offset + (PREFETCH_BYTES / stride.abs()).max(PREFETCH_ROWS_MIN) * stride;
            emit!(code; prefetcht0 [rax + later]);
        }
    }
}

fn load_elements(code: &mut Assembler, to: u8, vector: usize, format: ElementFormat) {
    use ElementKind::{Float, Signed};
    prefetch(code, vector, format);
    let offsets @ [a, b, c, d] = element_offsets(vector, format);
    match (format.bytes, format.is_contiguous()) {
        (8, true) => emit!(code; vmovupd Ry(to), [rax + a]),
        (8, false) => emit!(code
            ; vmovsd Rx(to), QWORD [rax + a]
            ; vmovhpd Rx(to), Rx(to), QWORD [rax + b]
            ; vmovsd xmm15, QWORD [rax + c]
            ; vmovhpd xmm15, xmm15, QWORD [rax + d]
            ; vinsertf128 Ry(to), Ry(to), xmm15, 1
        ),
        (4, true) if format.kind == Signed => {
            emit!(code; vpmovsxdq Ry(to), OWORD [rax + a]);
            return;
        }
        (4, true) if format.kind == Float => {
            emit!(code; vcvtps2pd Ry(to), OWORD [rax + a]);
            return;
        }
        (4, true) => emit!(code; vmovupd Rx(to), [rax + a]),
        (2, true) => emit!(code; vmovsd Rx(to), QWORD [rax + a]),
        (_, true) => emit!(code; vmovss Rx(to), DWORD [rax + a]),
        (bytes, false) => {
            emit!(code; vxorpd Rx(to), Rx(to), Rx(to));
            for (lane, offset) in (0_i8..).zip(offsets) {
                match bytes {
                    4 => emit!(code; vpinsrd Rx(to), Rx(to), DWORD [rax + offset], lane),
                    2 => emit!(code; vpinsrw Rx(to), Rx(to), WORD [rax + offset], lane),
                    _ => emit!(code; vpinsrb Rx(to), Rx(to), BYTE [rax + offset], lane),
                }
            }
        }
    }
    match (format.kind, format.bytes) {
        (_, 8) => {}
        (Float, _) => emit!(code; vcvtps2pd Ry(to), Rx(to)),
        (Signed, 4) => emit!(code; vpmovsxdq Ry(to), Rx(to)),
        (Signed, 2) => emit!(code; vpmovsxwq Ry(to), Rx(to)),
        (Signed, _) => emit!(code; vpmovsxbq Ry(to), Rx(to)),
        (_, 4) => emit!(code; vpmovzxdq Ry(to), Rx(to)),
        (_, 2) => emit!(code; vpmovzxwq Ry(to), Rx(to)),
        _ => emit!(code; vpmovzxbq Ry(to), Rx(to)),
    }
}

fn store_elements(code: &mut Assembler, vector: usize, format: ElementFormat, from: u8) {
    prefetch(code, vector, format);
    let offsets @ [a, b, c, d] = element_offsets(vector, format);
    match (format.bytes, format.is_contiguous()) {
        (8, true) => emit!(code; vmovupd [rax + a], Ry(from)),
        (8, false) => emit!(code
            ; vextractf128 xmm15, Ry(from), 1
            ; vmovlpd QWORD [rax + a], Rx(from)
            ; vmovhpd QWORD [rax + b], Rx(from)
            ; vmovlpd QWORD [rax + c], xmm15
            ; vmovhpd QWORD [rax + d], xmm15
        ),
        (4, is_contiguous) => {
            if format.kind == ElementKind::Float {
                emit!(code; vcvtpd2ps xmm15, Ry(from));
            } else {
                // Pack the low 32 bits of each lane with `vshufps xmm15, from, xmm15, 0x88`. Emit it as raw bytes,
                // because dynasm 5.1 swaps its operands.
                emit!(code; vextractf128 xmm15, Ry(from), 1);
                code.extend([0xc4, 0x41, (15 - from) << 3, 0xc6, 0xff, 0x88]);
            }
            if is_contiguous {
                emit!(code; vmovupd [rax + a], xmm15);
            } else {
                for (lane, offset) in (0_i8..).zip(offsets) {
                    emit!(code; vextractps DWORD [rax + offset], xmm15, lane);
                }
            }
        }
        _ => {
            // Emit `vmovmskpd r10d, from` as raw bytes, because dynasm 5.1 encodes only its 128-bit form. The
            // multiplication then moves bit i of the mask to byte i.
            code.extend([0xc4, 0x61 ^ ((from & 8) << 2), 0x7d, 0x50, 0xd0 | (from & 7)]);
            emit!(code; imul r10d, r10d, DWORD 0x0020_4081; and r10d, DWORD 0x0101_0101; mov [rax + a], r10d);
        }
    }
}

fn apply(code: &mut Assembler, to: u8, operation: V, [a, b, c]: [u8; 3]) {
    match operation {
        V::AddFloat => emit!(code; vaddpd Ry(to), Ry(a), Ry(b)),
        V::SubFloat => emit!(code; vsubpd Ry(to), Ry(a), Ry(b)),
        V::MulFloat => emit!(code; vmulpd Ry(to), Ry(a), Ry(b)),
        V::DivFloat => emit!(code; vdivpd Ry(to), Ry(a), Ry(b)),
        V::Sqrt => emit!(code; vsqrtpd Ry(to), Ry(a)),
        V::RoundEven => emit!(code; vroundpd Ry(to), Ry(a), 8),
        V::Floor => emit!(code; vroundpd Ry(to), Ry(a), 9),
        V::Ceil => emit!(code; vroundpd Ry(to), Ry(a), 10),
        V::Trunc => emit!(code; vroundpd Ry(to), Ry(a), 11),
        // Avoid the general comparison `vcmppd`, because dynasm 5.1 swaps its operands.
        V::EqualFloat => emit!(code; vcmpeqpd Ry(to), Ry(a), Ry(b)),
        V::LessFloat => emit!(code; vcmpltpd Ry(to), Ry(a), Ry(b)),
        V::LessEqualFloat => emit!(code; vcmplepd Ry(to), Ry(a), Ry(b)),
        V::AddInt => emit!(code; vpaddq Ry(to), Ry(a), Ry(b)),
        V::SubInt => emit!(code; vpsubq Ry(to), Ry(a), Ry(b)),
        V::MulHalves => emit!(code; vpmuludq Ry(to), Ry(a), Ry(b)),
        V::MulSignedHalves => emit!(code; vpmuldq Ry(to), Ry(a), Ry(b)),
        V::EqualInt => emit!(code; vpcmpeqq Ry(to), Ry(a), Ry(b)),
        V::LessInt => emit!(code; vpcmpgtq Ry(to), Ry(b), Ry(a)),
        V::And => emit!(code; vandpd Ry(to), Ry(a), Ry(b)),
        V::Or => emit!(code; vorpd Ry(to), Ry(a), Ry(b)),
        V::Xor => emit!(code; vxorpd Ry(to), Ry(a), Ry(b)),
        V::ShiftLeft => emit!(code; vpsllvq Ry(to), Ry(a), Ry(b)),
        // Use a per-lane shift, because dynasm 5.1 encodes `vpsrlq` with an immediate count only for 128 bits.
        V::ShiftRight => emit!(code; vpsrlvq Ry(to), Ry(a), Ry(b)),
        V::Blend => emit!(code; vblendvpd Ry(to), Ry(c), Ry(b), Ry(a)),
    }
}
