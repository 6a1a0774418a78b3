//! Tests of code for arrays of other element types and strides.

#![allow(unsafe_code, reason = "the code takes pointers")]

use super::generator::Generator;
use super::{expected, limits, typed};
use crate::jit::ElementKind::{Boolean, Float, Signed, Unsigned};
use crate::jit::{ElementFormat, StridedCode, StridedScratch};
use bytemuck::cast_slice_mut;
use quipu_formula::Formula;
use quipu_ir::{RegisterType, TypedFormula};

const INT64: ElementFormat = ElementFormat { kind: Signed, bytes: 8, stride: 8 };

/// A strided array whose gaps and margins hold a sentinel pattern, to detect stray writes.
#[derive(Debug, PartialEq)]
struct TestArray {
    words: Vec<u64>,
    first: usize,
    format: ElementFormat,
}

impl TestArray {
    /// Creates an array of `values`, rounding or truncating each to fit `format`.
    fn new(format: ElementFormat, values: &[u64]) -> Self {
        let first = (values.len() * format.stride.unsigned_abs() + 64).next_multiple_of(8);
        let mut array = Self { words: vec![0xa5a5_a5a5_a5a5_a5a5; first / 4], first, format };
        for (row, bits) in values.iter().enumerate() {
            let is_rounded = format.kind == Float && format.bytes == 4;
            let bits = if is_rounded { (f64::from_bits(*bits) as f32).to_bits().into() } else { *bits };
            array.element(row).copy_from_slice(&bits.to_le_bytes()[..format.bytes]);
        }
        array
    }

    fn element(&mut self, row: usize) -> &mut [u8] {
        let start = self.first.wrapping_add_signed(row.cast_signed() * self.format.stride);
        &mut cast_slice_mut(&mut self.words)[start..][..self.format.bytes]
    }

    fn values(&mut self, rows: usize) -> Vec<u64> {
        let format = self.format;
        (0..rows).map(|row| format.widen(self.element(row))).collect()
    }

    fn start(&mut self) -> *mut u8 {
        self.words.as_mut_ptr().cast::<u8>().wrapping_add(self.first)
    }
}

fn random_format(generator: &mut Generator, ty: RegisterType) -> ElementFormat {
    let (kind, bytes): (_, usize) = match ty {
        RegisterType::Boolean => (Boolean, 1),
        RegisterType::Float => (Float, generator.one_of(&[4, 8])),
        _ => (generator.one_of(&[Signed, Signed, Unsigned]), generator.one_of(&[1, 2, 4, 8])),
    };
    let size = bytes.cast_signed();
    ElementFormat { kind, bytes, stride: generator.one_of(&[size, size, size, 0, -size, 2 * size, 8, 13, -72]) }
}

/// Runs `code`, and returns whether it succeeded. If so, asserts that the results match the scalar reference.
fn succeeds(
    formula: &TypedFormula,
    code: &StridedCode,
    formats: &[ElementFormat],
    inputs: &[Vec<u64>],
    rows: usize,
) -> bool {
    let mut arrays = Vec::from_iter(formats.iter().zip(inputs).map(|(format, values)| TestArray::new(*format, values)));
    let mut out = TestArray::new(formats[inputs.len()], &vec![7; rows]);
    let starts = Vec::from_iter(arrays.iter_mut().chain([&mut out]).map(TestArray::start));
    // SAFETY: each array has `rows` elements in its own aligned memory.
    if !unsafe { code.run(&mut StridedScratch::default(), &starts, rows) } {
        return false;
    }
    let stored = Vec::from_iter(arrays.iter_mut().map(|array| array.values(rows)));
    let wanted = Vec::from_iter((0..rows).map(|row| expected(formula, &stored, row).expect("no row fails")));
    assert!(out == TestArray::new(out.format, &wanted), "{formula}\n{formats:?}");
    assert!(out.format.kind == Float || out.values(rows) == wanted, "a result does not fit: {formula}");
    true
}

#[test]
fn random_formulas_over_random_formats_match_the_reference_semantics() {
    let mut compared = 0;
    for seed in 0..900 {
        let mut generator = Generator(seed << 20);
        let ty = [RegisterType::Float, RegisterType::Int, RegisterType::Boolean][seed as usize % 3];
        let text = generator.formula(ty, seed as usize / 3 % 5);
        if Formula::parse(&text, &limits()).is_err() {
            continue;
        }
        let formula = typed(&text);
        let mut formats = Vec::from_iter(formula.inputs().iter().map(|own| random_format(&mut generator, own.ty)));
        formats.extend(std::iter::repeat_with(|| random_format(&mut generator, ty)).find(|own| own.is_writable()));
        let code = StridedCode::new(&formula, &formats).unwrap();
        for rows in [16, 21, if seed % 7 == 0 { 1027 } else { 83 }] {
            let mut value = |ty| match ty {
                RegisterType::Boolean => generator.one_of(&[0, 0, 1, 128]),
                RegisterType::Int if rows > 21 => generator.value(ty) % 9 + 1,
                _ => generator.value(ty),
            };
            let inputs = Vec::from_iter(formula.inputs().iter().map(|own| (0..rows).map(|_| value(own.ty)).collect()));
            compared += usize::from(succeeds(&formula, &code, &formats, &inputs, rows));
        }
    }
    assert!(compared > 1500, "{compared} runs were compared");
}

#[test]
fn speculative_int_arithmetic_matches_the_reference_semantics() {
    let near = |int: i64| [int.wrapping_sub(1), int, int.wrapping_neg(), !int];
    let ints = Vec::from_iter([0, 3, 31, 32, 49, 50, 51, 53, 61, 63].into_iter().flat_map(|bits| near(1 << bits)));
    for text in [
        "i * j",
        "i * -4 + j",
        "i / j",
        "mod(i, j)",
        "floor_div(i, 7) + j",
        "int(i * 0.5) + j",
        "int(round_even(i * 0.5)) + j",
        "int(i < j + 0.5)",
    ] {
        let formula = typed(text);
        let code = StridedCode::new(&formula, &[INT64; 3]).unwrap();
        for pair in ints.iter().flat_map(|i| ints.iter().map(move |j| [*i, *j])) {
            let inputs = pair.map(|int| vec![int.cast_unsigned(); 16]);
            let is_small = pair.iter().all(|int| *int != 0 && i32::try_from(*int).is_ok());
            assert!(succeeds(&formula, &code, &[INT64; 3], &inputs, 16) || !is_small, "{text} of {pair:?}");
        }
    }
}

#[test]
fn strided_code_supports_64_bit_factors_and_dividends() {
    let mut generator = Generator(1);
    for text in ["i / j", "i % j", "i / j * j", "i % 86400000000000 + j"] {
        let formula = typed(text);
        let code = StridedCode::new(&formula, &[INT64; 3]).unwrap();
        let mut inputs = [Vec::new(), Vec::new()];
        for row in 0..5000 {
            let divisor = (generator.next().cast_signed() >> (15 + row % 49)) | 1;
            let multiple = (generator.next().cast_signed() >> (row % 20)) / divisor * divisor;
            inputs[0].push((multiple + generator.one_of(&[-1, 0, 1])).cast_unsigned());
            inputs[1].push(divisor.cast_unsigned());
        }
        assert!(succeeds(&formula, &code, &[INT64; 3], &inputs, 5000), "{text}");
    }
}

#[test]
fn in_place_evaluation_gives_correct_results() {
    let formula = typed("math::sin(x) + x");
    for (bytes, rows) in [(8, 16), (8, 1027), (4, 31), (4, 2050)] {
        let format = ElementFormat { kind: Float, bytes, stride: bytes.cast_signed() };
        let code = StridedCode::new(&formula, &[format; 2]).unwrap();
        assert!(code.can_overwrite_input());
        let inputs = [Vec::from_iter((0..rows).map(|row| (row as f64).to_bits()))];
        let mut array = TestArray::new(format, &inputs[0]);
        // SAFETY: the result aliases the input exactly, which `can_overwrite_input` allows.
        assert!(unsafe { code.run(&mut StridedScratch::default(), &[array.start(); 2], rows) });
        let wanted = Vec::from_iter((0..rows).map(|row| expected(&formula, &inputs, row).unwrap()));
        assert_eq!(array, TestArray::new(format, &wanted));
    }
}

#[test]
fn fallible_code_may_not_overwrite_its_input() {
    for text in ["i + 1", "shl(1, i)"] {
        assert!(!StridedCode::new(&typed(text), &[INT64; 2]).unwrap().can_overwrite_input(), "{text}");
    }
}
