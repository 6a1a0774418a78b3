//! The declaration of an endpoint: its path and handler, the access that it needs, whether it is audited, the limit of
//! its body, and its entry in the OpenAPI document. The router, the guard, the audit log and the document all derive
//! from these declarations, so an undeclared endpoint cannot be reached.

use axum::extract::Request;
use axum::handler::Handler;
use axum::http::Method;
use axum::response::Response;
use futures_util::future::BoxFuture;
use quipu_api::api::{IDEMPOTENCY_KEY_BYTES_MAX, PROBLEM_MEDIA_TYPE, Problem};
use quipu_spec::access::AccessRole;
use serde_json::Value;
use std::sync::Arc;
use utoipa::ToSchema;
use utoipa::openapi::header::HeaderBuilder;
use utoipa::openapi::path::{HttpMethod, OperationBuilder, ParameterBuilder, ParameterIn};
use utoipa::openapi::request_body::RequestBodyBuilder;
use utoipa::openapi::schema::{Schema, Type};
use utoipa::openapi::security::SecurityRequirement;
use utoipa::openapi::{
    Content, ContentBuilder, KnownFormat, ObjectBuilder, Ref, RefOr, Required, ResponseBuilder, SchemaFormat,
};

pub(crate) const JSON: &str = "application/json";

/// Error statuses of any request: a bad `Host` or header, no token, an insufficient role, a limit, a bug, or a master
/// that is not ready.
const PROBLEMS_OF_ALL: [u16; 6] = [400, 401, 403, 429, 500, 503];
/// Further error statuses of requests with a body: it stalls, is too large, has another media type, or is invalid.
const PROBLEMS_OF_BODIES: [u16; 4] = [408, 413, 415, 422];

/// The access that a request needs. A request with an unsupported method needs the highest access level among the
/// endpoints of its path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Access {
    /// A health probe, which needs no token and is always answered.
    Probe,
    /// The request needs no token, but takes a permit for anonymous requests. The login endpoint uses this.
    Anonymous,
    /// The request needs a token with this role, and takes a request permit.
    Role(AccessRole),
    /// The request needs a token with the role `operate`, which may be scoped to a namespace. The handler enforces the
    /// scope.
    OperateNamespace,
}

impl Access {
    pub(crate) const READ: Self = Self::Role(AccessRole::Read);
    pub(crate) const SUBMIT: Self = Self::Role(AccessRole::Submit);
    pub(crate) const OPERATE: Self = Self::Role(AccessRole::Operate);

    pub(crate) fn needs_token(self) -> bool {
        match self {
            Self::Probe | Self::Anonymous => false,
            Self::Role(_) | Self::OperateNamespace => true,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BodyLimit {
    None,
    /// The body is limited by `limits.request_bytes_max`.
    Request,
    /// The body is limited by `limits.eval_bytes_max`.
    Eval,
    /// The body is limited by `limits.upload_bytes_max`, and the handler streams it.
    Upload,
    Bytes(usize),
}

type BoxedHandler<S> = Arc<dyn Fn(Request, S) -> BoxFuture<'static, Response> + Send + Sync>;

/// An HTTP method and a path, with a handler that takes the router's state `S`.
pub(crate) struct Endpoint<S> {
    pub(crate) method: Method,
    /// The path as in the OpenAPI document: `/v1/jobs/{job}:cancel` is an action of `/v1/jobs/{job}`.
    pub(crate) path: String,
    pub(crate) access: Access,
    /// Whether each admitted request is audited.
    pub(crate) is_audited: bool,
    pub(crate) body_limit: BodyLimit,
    /// Whether the endpoint only responds with an error, in which case `Allow` omits its method.
    pub(crate) is_refusal: bool,
    /// Whether a follower answers the endpoint itself, because it concerns only that master or is the same on all
    /// masters.
    pub(crate) is_anywhere: bool,
    /// Whether a client may ask a follower to answer from its own state, which may lag behind the leader's.
    pub(crate) may_be_stale: bool,
    /// The handler; `None` for gRPC calls, which have their own router.
    pub(crate) handler: Option<BoxedHandler<S>>,
    /// The entry in the OpenAPI document; `None` for pages, gRPC calls and refusals.
    pub(crate) entry: Option<Entry>,
}

pub(crate) struct Entry {
    builder: OperationBuilder,
    pub(crate) schemas: Vec<(String, RefOr<Schema>)>,
    problems: Vec<u16>,
    text: String,
    body: Option<(RequestBodyBuilder, Required)>,
}

impl<S> Endpoint<S> {
    fn declare(method: Method, path: &str, access: Access, handler: Option<BoxedHandler<S>>) -> Self {
        let is_audited = method != Method::GET;
        let path = path.to_owned();
        Self {
            method,
            path,
            access,
            is_audited,
            body_limit: BodyLimit::None,
            is_refusal: false,
            is_anywhere: false,
            may_be_stale: false,
            handler,
            entry: None,
        }
    }

    pub(crate) fn get<T: 'static>(path: &str, access: Access, handler: impl Handler<T, S>) -> Self {
        Self::declare(Method::GET, path, access, Some(boxed(handler)))
    }

    pub(crate) fn post<T: 'static>(path: &str, access: Access, handler: impl Handler<T, S>) -> Self {
        Self::declare(Method::POST, path, access, Some(boxed(handler)))
    }

    pub(crate) fn put<T: 'static>(path: &str, access: Access, handler: impl Handler<T, S>) -> Self {
        Self::declare(Method::PUT, path, access, Some(boxed(handler)))
    }

    pub(crate) fn delete<T: 'static>(path: &str, access: Access, handler: impl Handler<T, S>) -> Self {
        Self::declare(Method::DELETE, path, access, Some(boxed(handler)))
    }

    pub(crate) fn call(path: &str, access: Access) -> Self {
        Self { body_limit: BodyLimit::Request, ..Self::declare(Method::POST, path, access, None) }
    }

    /// Disables auditing, for an endpoint that changes nothing despite its method.
    pub(crate) fn not_audited(mut self) -> Self {
        self.is_audited = false;
        self
    }

    /// Marks an endpoint that always responds with an error, which tells the client what request to send instead.
    pub(crate) fn refusal(mut self) -> Self {
        self.is_refusal = true;
        self
    }

    /// Lets any master answer the endpoint, without relaying to the leader.
    pub(crate) fn anywhere(mut self) -> Self {
        self.is_anywhere = true;
        self
    }

    /// Lets clients request a possibly stale read from the contacted master, with `stale=1`.
    pub(crate) fn stale(mut self) -> Self {
        self.may_be_stale = true;
        let text = "With 1, the master that receives the request answers from its own copy of the job log, and \
                    reports its position in `Quipu-Applied`. Otherwise the leader answers.";
        self.query("stale", text, integer_to(1))
    }

    /// Overrides the default limit of the request body.
    pub(crate) fn limited(mut self, body_limit: BodyLimit) -> Self {
        self.body_limit = body_limit;
        self
    }

    pub(crate) fn takes(&self, method: &Method) -> bool {
        self.method == *method || (self.method == Method::GET && *method == Method::HEAD)
    }

    pub(crate) fn entry(mut self, id: &str, tag: &str, summary: &str) -> Self {
        let problems = match self.access {
            Access::Probe => vec![400, 403, 500],
            Access::Anonymous => vec![400, 403, 429, 500],
            Access::Role(_) | Access::OperateNamespace => PROBLEMS_OF_ALL.to_vec(),
        };
        let builder = OperationBuilder::new().operation_id(Some(id)).tag(tag).summary(Some(summary));
        let mut entry = Entry { builder, schemas: Vec::new(), problems, text: String::new(), body: None };
        entry.name::<Problem>();
        self.entry = Some(entry);
        self
    }

    fn edit(mut self, edit: impl FnOnce(&mut Entry)) -> Self {
        if let Some(entry) = &mut self.entry {
            edit(entry);
        }
        self
    }

    pub(crate) fn text(self, text: &str) -> Self {
        self.edit(|entry| entry.text = text.into())
    }

    fn parameter(self, location: ParameterIn, name: &str, text: &str, schema: impl Into<RefOr<Schema>>) -> Self {
        let required = if location == ParameterIn::Path { Required::True } else { Required::False };
        let parameter = ParameterBuilder::new().name(name).parameter_in(location).required(required);
        let parameter = parameter.description(Some(text)).schema(Some(schema)).build();
        self.edit(|entry| entry.change(|builder| builder.parameter(parameter)))
    }

    pub(crate) fn id(self, name: &str, text: &str, schema: impl Into<RefOr<Schema>>) -> Self {
        self.parameter(ParameterIn::Path, name, text, schema)
    }

    /// Documents a path parameter that is the id of a job, or of another numbered object.
    pub(crate) fn number(self, name: &str, text: &str) -> Self {
        self.id(name, text, integer())
    }

    pub(crate) fn query(self, name: &str, text: &str, schema: impl Into<RefOr<Schema>>) -> Self {
        self.parameter(ParameterIn::Query, name, text, schema)
    }

    pub(crate) fn header(self, name: &str, text: &str, schema: impl Into<RefOr<Schema>>) -> Self {
        self.parameter(ParameterIn::Header, name, text, schema)
    }

    pub(crate) fn idempotent(self) -> Self {
        let schema = ObjectBuilder::new()
            .schema_type(Type::String)
            .min_length(Some(1))
            .max_length(Some(IDEMPOTENCY_KEY_BYTES_MAX))
            .pattern(Some("^[!-~]+$"));
        let text = "Makes the request idempotent: a repeat with the same body returns the original result, and one \
                    with a different body is rejected.";
        self.refuses(&[409]).header("Idempotency-Key", text, schema)
    }

    pub(crate) fn traced(self) -> Self {
        // The header's schema has no pattern, because the W3C recommendation requires an invalid `traceparent` to be
        // ignored, not refused.
        self.header("traceparent", "W3C trace context; one that is not valid is ignored.", string())
    }

    pub(crate) fn takes_json<T: ToSchema>(mut self, example: Value) -> Self {
        let schema = self.entry.as_mut().map(Entry::name::<T>);
        let content = ContentBuilder::new().schema(schema).example(Some(example)).build();
        self.takes_content(JSON, content, "", Required::True)
    }

    pub(crate) fn takes_content(mut self, media_type: &str, content: Content, text: &str, required: Required) -> Self {
        if self.body_limit == BodyLimit::None {
            self.body_limit = BodyLimit::Request;
        }
        let body = RequestBodyBuilder::new().content(media_type, content);
        let body = if text.is_empty() { body } else { body.description(Some(text)) };
        self.edit(|entry| entry.body = Some((body, required))).refuses(&PROBLEMS_OF_BODIES)
    }

    pub(crate) fn gives<T: ToSchema>(mut self, status: u16, text: &str) -> Self {
        let schema = self.entry.as_mut().map(Entry::name::<T>);
        let content = ContentBuilder::new().schema(schema).build();
        self.gives_content(status, text, [(JSON, content)])
    }

    /// Documents a JSON response with the `Location` of a new object.
    pub(crate) fn makes<T: ToSchema>(mut self, status: u16, text: &str) -> Self {
        let schema = self.entry.as_mut().map(Entry::name::<T>);
        let location =
            HeaderBuilder::new().schema(Some(string())).description(Some("The URL of the resource.")).build();
        let content = ContentBuilder::new().schema(schema).build();
        let response = ResponseBuilder::new().description(text).content(JSON, content).header("Location", location);
        self.edit(|entry| entry.change(|builder| builder.response(status.to_string(), response.build())))
    }

    pub(crate) fn gives_content<'m>(
        self,
        status: u16,
        text: &str,
        contents: impl IntoIterator<Item = (&'m str, Content)>,
    ) -> Self {
        let mut response = ResponseBuilder::new().description(text);
        for (media_type, content) in contents {
            response = response.content(media_type, content);
        }
        self.edit(|entry| entry.change(|builder| builder.response(status.to_string(), response.build())))
    }

    pub(crate) fn refuses(self, statuses: &[u16]) -> Self {
        self.edit(|entry| entry.problems.extend(statuses))
    }

    pub(crate) fn document_method(&self) -> HttpMethod {
        match self.method {
            Method::POST => HttpMethod::Post,
            Method::PUT => HttpMethod::Put,
            Method::DELETE => HttpMethod::Delete,
            _ => HttpMethod::Get,
        }
    }
}

fn boxed<S, T: 'static, H: Handler<T, S>>(handler: H) -> BoxedHandler<S> {
    Arc::new(move |request, state| Box::pin(handler.clone().call(request, state)))
}

impl Entry {
    #[cfg(test)]
    pub(crate) fn has_body(&self) -> bool {
        self.body.is_some()
    }

    fn change(&mut self, change: impl FnOnce(OperationBuilder) -> OperationBuilder) {
        self.builder = change(std::mem::take(&mut self.builder));
    }

    /// Returns a reference to a type's schema, and adds that schema and its dependencies to the document.
    fn name<T: ToSchema>(&mut self) -> RefOr<Schema> {
        let name = T::name().into_owned();
        T::schemas(&mut self.schemas);
        self.schemas.push((name.clone(), T::schema()));
        RefOr::Ref(Ref::from_schema_name(name))
    }

    pub(crate) fn into_operation(mut self, access: Access) -> OperationBuilder {
        if let Some((body, required)) = self.body.take() {
            self.change(|builder| builder.request_body(Some(body.required(Some(required)).build())));
        }
        self.problems.sort_unstable();
        self.problems.dedup();
        for status in std::mem::take(&mut self.problems) {
            self.change(|builder| builder.response(status.to_string(), problem(status).build()));
        }
        let role = match access {
            Access::Probe | Access::Anonymous => "Needs no token.".to_owned(),
            Access::Role(role) => format!("Needs the role `{role}`."),
            Access::OperateNamespace => "Needs the role `operate`, for all namespaces or for this one.".to_owned(),
        };
        let text = if self.text.is_empty() { role } else { format!("{} {role}", self.text) };
        let builder = self.builder.description(Some(text));
        match access {
            Access::Probe | Access::Anonymous => builder.securities(Some(Vec::<SecurityRequirement>::new())),
            Access::Role(_) | Access::OperateNamespace => {
                ["token", "session"].into_iter().fold(builder, |builder, scheme| {
                    let scopes: [&str; 0] = [];
                    builder.security(SecurityRequirement::new(scheme, scopes))
                })
            }
        }
    }
}

fn problem(status: u16) -> ResponseBuilder {
    let content = ContentBuilder::new().schema(Some(Ref::from_schema_name("Problem"))).build();
    let response = ResponseBuilder::new().description(reason(status)).content(PROBLEM_MEDIA_TYPE, content);
    let header = |schema: Schema, text: &str| HeaderBuilder::new().schema(Some(schema)).description(Some(text)).build();
    match status {
        401 => response.header("WWW-Authenticate", header(string(), "`Bearer`, with the realm.")),
        429 | 503 => response.header("Retry-After", header(integer(), "Seconds after which to try again.")),
        _ => response,
    }
}

fn reason(status: u16) -> &'static str {
    match status {
        400 => "The request is malformed.",
        401 => "The token is missing or invalid.",
        403 => "The token's role is insufficient, or the Host or Origin is not allowed.",
        404 => "Not found.",
        406 => "No media type in `Accept` is available.",
        408 => "The request body timed out.",
        409 => "The request conflicts with the current state.",
        413 => "The request exceeds a size limit.",
        415 => "The body's media type is not supported.",
        422 => "A formula or its data is invalid, or its evaluation failed or timed out.",
        429 => "Over a limit: try again.",
        500 => "The service failed.",
        503 => "The master is unavailable.",
        505 => "Another version of HTTP is needed.",
        _ => "The request failed.",
    }
}

pub(crate) fn string() -> Schema {
    Schema::Object(ObjectBuilder::new().schema_type(Type::String).build())
}

pub(crate) fn binary() -> Content {
    let schema = ObjectBuilder::new()
        .schema_type(Type::String)
        .format(Some(SchemaFormat::KnownFormat(KnownFormat::Binary)))
        .build();
    ContentBuilder::new().schema(Some(Schema::Object(schema))).build()
}

pub(crate) fn text() -> Content {
    ContentBuilder::new().schema(Some(string())).build()
}

pub(crate) fn integer() -> Schema {
    let format = SchemaFormat::KnownFormat(KnownFormat::UInt64);
    Schema::Object(ObjectBuilder::new().schema_type(Type::Integer).format(Some(format)).build())
}

pub(crate) fn integer_to(max: u64) -> Schema {
    let format = SchemaFormat::KnownFormat(KnownFormat::UInt64);
    let number = ObjectBuilder::new().schema_type(Type::Integer).format(Some(format));
    Schema::Object(number.minimum(Some(1.0)).maximum(Some(max as f64)).build())
}
