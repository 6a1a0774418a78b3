//! Converts the errors of `object_store` into messages with the store's own reason and a remedy.

use super::{ObjectError, xml};
use std::error::Error;

/// The maximum number of characters of a store's error message that are included in an `ObjectError`.
const REASON_CHARS_MAX: usize = 300;
/// The URL paths of the cloud providers' metadata services, each with the advice to show if the service gives no
/// credentials. A metadata service is the last source of credentials that is tried.
pub(super) const METADATA_PATHS: [(&str, &str); 4] = [
    ("/latest/api/token", AWS_REMEDY),
    ("/latest/meta-data/iam/", AWS_REMEDY),
    ("/computeMetadata/v1/", "set GOOGLE_SERVICE_ACCOUNT, or GOOGLE_SKIP_SIGNATURE=true for a public bucket"),
    ("/metadata/identity/", "set AZURE_STORAGE_ACCOUNT_KEY, or AZURE_SKIP_SIGNATURE=true for a public container"),
];
pub(super) const AWS_REMEDY: &str =
    "set AWS_PROFILE, or AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_SKIP_SIGNATURE=true for a public bucket";
/// The text that precedes the HTTP status and response body in an error message of `object_store`. The message has to
/// be parsed, because the error types are private.
const STATUS_PREFIX: &str = "non-2xx status code: ";

fn innermost(error: &object_store::Error) -> &(dyn Error + 'static) {
    let mut cause: &(dyn Error + 'static) = error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    cause
}

/// Returns the status of the response that caused the error, such as `403 Forbidden`, and its body.
fn response(cause: &str) -> Option<(&str, &str)> {
    let (_, rest) = cause.split_once(STATUS_PREFIX)?;
    Some(rest.split_once(": ").unwrap_or((rest, "")))
}

/// Returns whether the store refused a request with status 400, 401 or 403 and an empty body, so that the reason is
/// unknown.
pub(super) fn is_unexplained(error: &object_store::Error) -> bool {
    response(&innermost(error).to_string()).is_some_and(|(status, body)| {
        body.is_empty() && ["400", "401", "403"].iter().any(|number| status.starts_with(number))
    })
}

/// Returns the text of the XML element `name` in a response body, if that text is a single word. Longer text is not
/// returned, because it may quote the request's credentials.
pub(super) fn word_of(body: &str, name: &str) -> Option<String> {
    let is_word = |text: &String| text.bytes().all(|b| b.is_ascii_alphanumeric() || b"-._".contains(&b));
    xml::text_of(body, name).filter(|text| (1..=64).contains(&text.len()) && is_word(text))
}

fn from_response(status: &str, body: &str) -> ObjectError {
    let code = word_of(body, "Code");
    let reason = code.as_ref().map_or_else(|| status.to_owned(), |code| format!("{status} ({code})"));
    let region = word_of(body, "Region");
    let remedy = match code.as_deref().unwrap_or_default() {
        "PermanentRedirect" | "IllegalLocationConstraintException" => return ObjectError::WrongRegion(region),
        "AuthorizationHeaderMalformed" if region.is_some() => return ObjectError::WrongRegion(region),
        "ExpiredToken" | "TokenRefreshRequired" => "the credentials have expired, so renew them",
        "InvalidObjectState" | "BlobArchived" => "the object is archived, so restore it first",
        "RequestTimeTooSkewed" => "correct this machine's clock",
        "InvalidAccessKeyId" | "InvalidToken" | "SignatureDoesNotMatch" => "check the credentials",
        "AccessDenied" => {
            "check the permissions of the credentials; without the permission to list the bucket (s3:ListBucket), a \
             missing object is denied too"
        }
        _ if status.starts_with("401") || status.starts_with("403") => {
            "check the credentials, their permissions, and this machine's clock"
        }
        _ if status.starts_with("404") => return ObjectError::NotFound,
        _ => return ObjectError::Unavailable(reason),
    };
    ObjectError::Denied(format!("{reason}; {remedy}"))
}

/// Returns the error that S3 has reported in a response with status 200, such as for one key of a batch deletion.
fn from_successful_response(cause: &str) -> Option<ObjectError> {
    if let Some(body) = cause.strip_prefix("Server returned error response: ") {
        return word_of(body, "Code").map(ObjectError::Unavailable);
    }
    let (_, code) =
        cause.strip_prefix("DeleteObjects request failed for key")?.strip_suffix(')')?.rsplit_once("(code: ")?;
    let remedy = match code {
        "NoSuchKey" => return Some(ObjectError::NotFound),
        "AccessDenied" => "the credentials need the permission s3:DeleteObject",
        "InvalidRequest" | "MethodNotAllowed" | "ObjectLocked" => "check whether a retention rule protects the object",
        _ => return None,
    };
    Some(ObjectError::Denied(format!("{code}; {remedy}")))
}

/// Converts the error of a deletion. Returns `None` if the object is missing, which only some stores report.
pub(super) fn deletion_error(error: object_store::Error) -> Option<ObjectError> {
    let is_batch = error.to_string().contains("Error performing POST ");
    match error.into() {
        ObjectError::NotFound if is_batch => Some(ObjectError::Denied(
            "404 Not Found for a batch deletion; if the store has none, set AWS_DISABLE_BULK_DELETE=true".into(),
        )),
        ObjectError::NotFound => None,
        other => Some(other),
    }
}

impl ObjectError {
    /// Appends a note to the reason of a request that was denied or not answered.
    #[must_use]
    pub fn with_note(mut self, note: &str) -> Self {
        if let Self::Denied(reason) | Self::NoCredentials(reason) | Self::Unavailable(reason) = &mut self {
            *reason = format!("{reason}; {note}");
        }
        self
    }
}

impl From<object_store::Error> for ObjectError {
    fn from(error: object_store::Error) -> Self {
        use object_store::Error as E;
        // Use only the innermost error, because the outer errors quote the request's URL, which may contain a
        // signature.
        let cause = innermost(&error);
        if let Some(own) = cause.downcast_ref::<Self>() {
            return own.clone();
        }
        let whole = error.to_string();
        if let Some((_, remedy)) = METADATA_PATHS.iter().find(|(path, _)| whole.contains(path))
            && matches!(error, E::Generic { .. })
        {
            return Self::NoCredentials(format!("neither the environment nor this machine has any; {remedy}"));
        }
        let cause = cause.to_string();
        if let Some(reported) = from_successful_response(&cause) {
            return reported;
        }
        let answered = response(&cause).map(|(status, body)| (status, from_response(status, body)));
        match (&error, answered) {
            // Prefer the response to the error's variant here: `object_store` reports a web server's 405 as `NotFound`,
            // and Azure's 409 for an archived blob as `AlreadyExists`.
            (_, Some((status, reason))) if status.starts_with("405") || matches!(reason, Self::Denied(_)) => reason,
            (E::NotFound { .. }, _) => Self::NotFound,
            (E::Precondition { .. } | E::AlreadyExists { .. }, _) => Self::Changed,
            (E::NotSupported { .. }, _) => Self::NoRanges,
            (E::NotImplemented { .. }, _) => Self::NoConditions,
            (_, Some((_, reason))) => reason,
            (E::PermissionDenied { .. } | E::Unauthenticated { .. }, None) => from_response("403 Forbidden", ""),
            (_, None) => {
                let reason: String =
                    cause.chars().take_while(|c| !"?<{\n".contains(*c)).take(REASON_CHARS_MAX).collect();
                Self::Unavailable(reason.trim_end_matches([':', ' ']).to_owned())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_credentials_error_has_a_remedy_for_each_cloud() {
        for (path, variable) in [
            ("/latest/api/token", "AWS_SKIP_SIGNATURE"),
            ("/computeMetadata/v1/instance/service-accounts/default/token", "GOOGLE_SKIP_SIGNATURE"),
            ("/metadata/identity/oauth2/token", "AZURE_SKIP_SIGNATURE"),
        ] {
            let source = format!("Error performing GET http://localhost{path}").into();
            let message = ObjectError::from(object_store::Error::Generic { store: "any", source }).to_string();
            assert!(message.contains(variable), "{message}");
        }
    }

    #[test]
    fn only_the_error_code_of_a_response_body_is_reported() {
        let body = "<Error><Code>InvalidArgument</Code><Message>hush</Message><Token-0>hush</Token-0></Error>";
        let message = from_response("400 Bad Request", body).to_string();
        assert_eq!(message, "unexpected response from object storage: 400 Bad Request (InvalidArgument)");
    }
}
