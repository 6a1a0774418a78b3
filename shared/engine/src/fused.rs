//! Evaluates long slices with code that is compiled for their element types, so that one loop loads, converts, computes
//! and stores.

use super::jit::{ElementFormat, ElementKind, StridedCode, StridedScratch};
use super::{Engine, InputSlice, Plan};
use bytemuck::{bytes_of, cast_slice};
use parking_lot::Mutex;
use quipu_ir::RegisterType;
use quipu_spec::evaluation::TierChoice;
use quipu_spec::job::ColumnType;
use smallvec::SmallVec;
use std::sync::Arc;

/// The maximum number of signatures for which a plan keeps code.
const SIGNATURES_MAX: usize = 4;

/// For each column, the stride of its slice in bytes, and whether its NaNs are null.
type SliceSignature = SmallVec<[(usize, bool); 8]>;

/// A plan's compiled code for each signature, newest first.
#[derive(Default)]
pub(super) struct FusedCache(Mutex<Vec<Arc<FusedCode>>>);

struct FusedCode {
    signature: SliceSignature,
    /// `None` if the JIT does not support the formula or the signature.
    code: Option<StridedCode>,
}

/// The state that an engine keeps between fused evaluations.
#[derive(Default)]
pub(super) struct FusedRun {
    last: Option<Arc<FusedCode>>,
    scratch: StridedScratch,
    /// Whether the compiled code has failed. It is not retried: a cause such as a large int is likely to recur.
    has_failed: bool,
}

/// Returns the bytes of a slice, and its stride.
fn elements<'a>(slice: &'a InputSlice<'_>) -> (&'a [u8], usize) {
    match slice {
        InputSlice::Bits(all) => (cast_slice(all), size_of::<u64>()),
        InputSlice::Repeated(value) => (bytes_of(value), 0),
        InputSlice::Float32(all) => (cast_slice(all), size_of::<f32>()),
        InputSlice::Int32(all) => (cast_slice(all), size_of::<i32>()),
        InputSlice::Boolean(all) => (all, 1),
    }
}

fn element_format(ty: RegisterType, stride: usize) -> Option<ElementFormat> {
    let kind = match (ty, stride) {
        (RegisterType::Boolean, 1) => ElementKind::Boolean,
        (RegisterType::Float, 0 | 4 | 8) => ElementKind::Float,
        (RegisterType::Int, _) => ElementKind::Signed,
        _ => return None,
    };
    Some(ElementFormat {
        kind,
        bytes: if stride == 0 { size_of::<u64>() } else { stride },
        stride: stride.cast_signed(),
    })
}

fn result_bytes(plan: &Plan) -> usize {
    if plan.slice_type() == Some(ColumnType::Boolean) { 1 } else { size_of::<u64>() }
}

fn compile(plan: &Plan, signature: &SliceSignature) -> Option<StridedCode> {
    let (typed, result) = (plan.maskable()?, RegisterType::from_column(plan.slice_type()?));
    // The formula gives no type to a column whose values it does not read.
    let unread = |&(_, nan_is_null): &(usize, bool)| {
        (if nan_is_null { RegisterType::Float } else { RegisterType::Int }, nan_is_null)
    };
    let mut columns = Vec::from_iter(signature.iter().map(unread));
    for input in typed.nulls().into_iter().chain([typed]).flat_map(|own| own.inputs()).filter(|own| !own.nulls) {
        columns[input.column].0 = input.ty;
    }
    let inputs = columns.iter().zip(signature).map(|((ty, _), (stride, _))| element_format(*ty, *stride));
    let formats = inputs.chain([element_format(result, result_bytes(plan))]).collect::<Option<Vec<_>>>()?;
    StridedCode::new(&typed.masked(&columns, false), &formats)
}

/// Returns a plan's code, or `None` while another thread holds the cache's lock: interpreting is faster than waiting.
fn code_for(plan: &Plan, signature: SliceSignature) -> Option<Arc<FusedCode>> {
    let mut all = plan.fused.0.try_lock()?;
    if let Some(known) = all.iter().find(|own| own.signature == signature) {
        return Some(Arc::clone(known));
    }
    all.truncate(SIGNATURES_MAX - 1);
    all.insert(0, Arc::new(FusedCode { code: compile(plan, &signature), signature }));
    all.first().cloned()
}

/// Implements [`Engine::evaluate_fused`].
pub(super) fn evaluate(engine: &mut Engine, columns: &[InputSlice<'_>], nan_is_null: &[bool], out: &mut [u8]) -> bool {
    let (plan, run) = (&*engine.plan, engine.fused.get_or_insert_default());
    let rows = out.len() / result_bytes(plan);
    if run.has_failed || rows < StridedCode::ROWS_MIN || !matches!(plan.choice(), TierChoice::Auto | TierChoice::Jit) {
        return false;
    }
    let (mut signature, mut arrays) = (SliceSignature::new(), SmallVec::<[_; 8]>::new());
    for (column, (bytes, stride)) in columns.iter().map(elements).enumerate() {
        signature.push((stride, nan_is_null.get(column) == Some(&true)));
        assert!(bytes.len() >= rows * stride, "a column is shorter than the result");
        arrays.push(bytes.as_ptr().cast_mut());
    }
    arrays.push(out.as_mut_ptr());
    if run.last.as_ref().is_none_or(|last| last.signature != signature) {
        run.last = code_for(plan, signature);
    }
    let Some(code) = run.last.as_ref().and_then(|last| last.code.as_ref()) else { return false };
    #[allow(unsafe_code, reason = "compiled code takes pointers")]
    // SAFETY: the code was compiled for these strides. Each input is an aligned slice of at least `rows` elements, or
    // one value of 64 bits, and `out` is borrowed exclusively.
    let succeeded = unsafe { code.run(&mut run.scratch, &arrays, rows) };
    run.has_failed = !succeeded;
    succeeded
}
