//! Charges the memory of requests and of their answers to the namespace of who asks: bodies before they are read, answers
//! until they are sent, so that who asks and does not read is refused in time.

use super::endpoints::Declared;
use super::grpc::EVALUATE_PATH;
use super::{Api, ApiState, NextStage};
use crate::web::endpoint::BodyLimit;
use crate::web::headers::BUSY_RETRY_AFTER_S;
use crate::web::places::{HeldBody, SMALL_ANSWER_BYTES};
use crate::web::refusal::Refusal;
use axum::body::{Body, HttpBody};
use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::StreamExt;
use quipu_api::service::{Code, ServiceError};
use quipu_calc::budget::{ByteBudget, Charge, OverBudget};
use quipu_master_store::memory::{HeldKind, charged_bytes};
use quipu_spec::access::Caller;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Memory of what is parsed, as a multiple of its text.
const PARSED_FACTOR: u64 = 4;
/// Memory of an element of a list beside that.
const ELEMENT_BYTES: u64 = 48;
/// The same factor for messages with evaluations, of which an empty one takes two bytes and a hundred parsed.
const EVALUATIONS_FACTOR: u64 = 64;
/// Bytes before a message.
const MESSAGE_HEAD_BYTES: usize = 5;
/// Bytes of the next messages that may come with one of a stream.
const FRAME_BYTES: usize = 32 << 10;
/// Results of many rows come in smaller pieces; documents are whole.
const LONG_PIECE_BYTES: u64 = 256 << 10;

/// The budget of whoever sends a request; those without a token share that of callers of all namespaces.
pub(super) fn budget(api: &Api, caller: Option<&Caller>) -> Arc<ByteBudget> {
    api.memory.budget(HeldKind::Bodies, caller.and_then(|caller| caller.namespace.as_ref()))
}

pub(super) fn no_memory(over: OverBudget) -> Refusal {
    let message = format!(
        "the bodies of requests and answers take {} bytes of memory, and {} may be ({})",
        over.used, over.max, over.limit
    );
    Refusal::new(Code::BodyMemory, message).retry_after_s(BUSY_RETRY_AFTER_S)
}

/// Takes more memory for a request. One that would not even fit alone is too large.
pub(super) fn grow(charge: &mut Charge, bytes: u64) -> Result<(), Refusal> {
    charge.grow(bytes).map_err(|over| match charge.bytes() + bytes > over.max {
        true => {
            let message = format!("parsed, the request takes more than {} bytes of memory ({})", over.max, over.limit);
            Refusal::new(Code::RequestTooLarge, message)
        }
        false => no_memory(over),
    })
}

/// About the bytes of memory that a part of a request takes when it is parsed. Lists of short texts are the worst: their
/// elements stand behind commas in JSON, and behind this tag in messages.
pub(super) fn parsed_bytes(part: &[u8]) -> u64 {
    let elements = part.iter().filter(|byte| matches!(byte, b',' | b'\n')).count();
    part.len() as u64 * PARSED_FACTOR + elements as u64 * ELEMENT_BYTES
}

/// Charges a large answer until it is sent. This comes before compression, which keeps the whole answer, too.
pub(super) async fn charge_answer(api: &Api, request: Request, next: impl NextStage) -> Response {
    let caller = request.extensions().get::<Caller>().cloned();
    let response = next.run(request).await;
    match response.body().size_hint().exact() {
        Some(bytes) if bytes > SMALL_ANSWER_BYTES => match budget(api, caller.as_ref()).charge(bytes) {
            Ok(charge) => response.map(|body| HeldBody::around(body, charge)),
            Err(over) => no_memory(over).into_response(),
        },
        _ => response,
    }
}

/// Charges a piece of a stream that is larger than most until it is sent.
pub(super) fn charge_piece(budget: &Arc<ByteBudget>, piece: Bytes) -> Result<Bytes, ServiceError> {
    match piece.len() as u64 {
        0..=LONG_PIECE_BYTES => Ok(piece),
        bytes => match budget.charge(bytes) {
            Ok(charge) => Ok(charged_bytes(piece, charge)),
            Err(over) => Err(no_memory(over).into_error()),
        },
    }
}

/// Charges the messages of a call of gRPC before they are read, until the call is over.
pub(super) async fn charge_call(State(api): ApiState, mut request: Request, next: Next) -> Response {
    let budget = budget(&api, request.extensions().get());
    let charge = match budget.charge(0) {
        Ok(charge) => charge,
        Err(over) => return no_memory(over).into_response(),
    };
    let is_eval = request.extensions().get::<Declared>().is_some_and(|call| call.body_limit == BodyLimit::Eval);
    let eval_bytes_max = is_eval.then_some(api.limits.eval_bytes_max);
    let is_stream = request.uri().path() == EVALUATE_PATH;
    let bytes_beside = if is_stream { FRAME_BYTES } else { MESSAGE_HEAD_BYTES };
    let call = CallCharge { budget, charge, eval_bytes_max, bytes_beside, message_bytes: 0, refused: None };
    let memory = CallMemory(Arc::new(Mutex::new(call)));
    request.extensions_mut().insert(memory.clone());
    let charged = memory.clone();
    let charge_pieces = |body: Body| body.into_data_stream().map(move |piece| charged.receive(piece?));
    let response = next.run(request.map(|body| Body::from_stream(charge_pieces(body)))).await;
    match memory.refused() {
        Some(error) => Refusal::from(error).into_response(),
        None => response.map(|body| HeldBody::around(body, memory)),
    }
}

/// The memory of a call.
#[derive(Clone)]
pub(super) struct CallMemory(Arc<Mutex<CallCharge>>);

struct CallCharge {
    budget: Arc<ByteBudget>,
    charge: Charge,
    /// Bytes of a message with formulas that are evaluated at once.
    eval_bytes_max: Option<usize>,
    /// Bytes that may come beside them.
    bytes_beside: usize,
    /// Bytes that came since the last message was taken.
    message_bytes: usize,
    /// Why nothing more is read.
    refused: Option<ServiceError>,
}

impl CallCharge {
    fn receive(&mut self, bytes: &[u8]) -> Result<(), Refusal> {
        self.message_bytes += bytes.len();
        let parsed = match self.eval_bytes_max {
            Some(max) if self.message_bytes > max + self.bytes_beside => {
                let message = format!("the message is larger than {max} bytes (limits.eval_bytes_max)");
                return Err(Refusal::new(Code::RequestTooLarge, message));
            }
            Some(_) => bytes.len() as u64 * EVALUATIONS_FACTOR,
            None => parsed_bytes(bytes),
        };
        grow(&mut self.charge, parsed)
    }
}

impl CallMemory {
    fn lock(&self) -> MutexGuard<'_, CallCharge> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Charges a piece of the request.
    fn receive(&self, piece: Bytes) -> Result<Bytes, axum::Error> {
        let mut call = self.lock();
        match call.receive(&piece) {
            Ok(()) => Ok(piece),
            Err(refusal) => Err(axum::Error::new(call.refused.insert(refusal.into_error()).clone())),
        }
    }

    /// Takes memory for the answer.
    pub(super) fn grow(&self, bytes: usize) -> Result<(), Refusal> {
        self.lock().charge.grow(bytes as u64).map_err(no_memory)
    }

    /// The charge of what came since the last call of this: for one message of a stream, until that is answered.
    pub(super) fn take(&self) -> Result<Charge, Refusal> {
        let mut call = self.lock();
        call.message_bytes = 0;
        let next = call.budget.charge(0).map_err(no_memory)?;
        Ok(std::mem::replace(&mut call.charge, next))
    }

    /// Why nothing more is read.
    pub(super) fn refused(&self) -> Option<ServiceError> {
        self.lock().refused.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_of_short_texts_count_for_what_they_take() {
        let json = serde_json::to_vec(&vec!["1"; 100_000]).unwrap();
        let parsed: Vec<String> = serde_json::from_slice(&json).unwrap();
        let least = parsed.len() * (size_of::<String>() + 16);
        assert!(parsed_bytes(&json) as usize > least, "{} of at least {least}", parsed_bytes(&json));
    }

    #[test]
    fn what_never_fits_is_too_large_and_what_does_not_fit_now_is_told_to_wait() {
        let budget = ByteBudget::new("limits.body_memory_bytes_max", 100);
        let others = budget.charge(50).unwrap();
        let mut charge = budget.charge(40).unwrap();
        let code = |refused: Result<(), Refusal>| refused.unwrap_err().into_error().code;
        assert_eq!(code(grow(&mut charge, 20)), "body_memory");
        assert_eq!(code(grow(&mut charge, 61)), "request_too_large");
        drop(others);
        assert!(grow(&mut charge, 20).is_ok());
    }
}
