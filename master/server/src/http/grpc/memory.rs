//! Charges the messages of a gRPC call to the caller's memory budget as they arrive.

use super::super::memory::{budget, grow, no_memory, parsed_bytes};
use super::super::{ApiState, Declared};
use super::EVALUATE_PATH;
use crate::web::endpoint::BodyLimit;
use crate::web::limiter::HeldBody;
use crate::web::refusal::Refusal;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::StreamExt;
use parking_lot::Mutex;
use quipu_api::service::{Code, ServiceError};
use quipu_calc::budget::{ByteBudget, Charge};
use std::sync::Arc;

/// The ratio of parsed to encoded size for a message with evaluations. An empty evaluation grows from 2 bytes to 100.
const EVALUATIONS_FACTOR: u64 = 64;
/// Size of the length prefix before each gRPC message.
const MESSAGE_HEAD_BYTES: usize = 5;
/// How many bytes of a stream's later messages may arrive together with the current message, without counting against
/// its size limit.
const FRAME_BYTES: usize = 32 << 10;

/// Charges the messages of a gRPC call before they are decoded, until the call ends.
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
    let charge_chunks = |body: Body| body.into_data_stream().map(move |chunk| charged.receive(chunk?));
    let response = next.run(request.map(|body| Body::from_stream(charge_chunks(body)))).await;
    match memory.refused() {
        Some(error) => Refusal::from(error).into_response(),
        None => response.map(|body| HeldBody::around(body, memory)),
    }
}

/// The memory charged to one call.
#[derive(Clone)]
pub(super) struct CallMemory(Arc<Mutex<CallCharge>>);

struct CallCharge {
    budget: Arc<ByteBudget>,
    charge: Charge,
    /// Maximum size of a message, if the call is a synchronous evaluation.
    eval_bytes_max: Option<usize>,
    /// Bytes that may arrive in addition to `eval_bytes_max`: a message's length prefix, or the start of later
    /// messages.
    bytes_beside: usize,
    /// Bytes received since [`CallMemory::take`] was last called.
    message_bytes: usize,
    /// The error that stopped the reading of the request.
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
    /// Charges a chunk of the request.
    fn receive(&self, chunk: Bytes) -> Result<Bytes, axum::Error> {
        let mut call = self.0.lock();
        match call.receive(&chunk) {
            Ok(()) => Ok(chunk),
            Err(refusal) => Err(axum::Error::new(call.refused.insert(refusal.into_error()).clone())),
        }
    }

    /// Charges memory for the response.
    pub(super) fn grow(&self, bytes: usize) -> Result<(), Refusal> {
        self.0.lock().charge.grow(bytes as u64).map_err(no_memory)
    }

    /// Returns the memory charge for the bytes received since the previous call, and starts a new charge. A streaming
    /// call holds the returned charge until it has answered the message that those bytes contained.
    pub(super) fn take(&self) -> Result<Charge, Refusal> {
        let mut call = self.0.lock();
        call.message_bytes = 0;
        let next = call.budget.charge(0).map_err(no_memory)?;
        Ok(std::mem::replace(&mut call.charge, next))
    }

    /// Returns the error that stopped the reading of the request, if any.
    pub(super) fn refused(&self) -> Option<ServiceError> {
        self.0.lock().refused.clone()
    }
}
