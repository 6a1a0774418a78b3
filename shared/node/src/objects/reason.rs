//! Converts the errors of `object_store` into messages with the store's own reason and a remedy.

use super::{ObjectError, xml};
use std::error::Error;

/// The maximum number of characters of a store's error that are passed on.
const REASON_CHARS_MAX: usize = 300;
/// The paths of the clouds' metadata services, which are asked for credentials last, and the remedy if they give none.
pub(super) const METADATA_PATHS: [(&str, &str); 4] = [
    ("/latest/api/token", AWS_REMEDY),
    ("/latest/meta-data/iam/", AWS_REMEDY),
    ("/computeMetadata/v1/", "set GOOGLE_SERVICE_ACCOUNT, or GOOGLE_SKIP_SIGNATURE=true for a public bucket"),
    ("/metadata/identity/", "set AZURE_STORAGE_ACCOUNT_KEY, or AZURE_SKIP_SIGNATURE=true for a public container"),
];
pub(super) const AWS_REMEDY: &str =
    "set AWS_PROFILE, or AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_SKIP_SIGNATURE=true for a public bucket";
/// Precedes the status and the body of a response in the errors of `object_store`, whose types are private.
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

/// Returns whether the store refused a request for a reason that only the body of a response can give.
pub(super) fn is_unexplained(error: &object_store::Error) -> bool {
    response(&innermost(error).to_string()).is_some_and(|(status, body)| {
        body.is_empty() && ["400", "401", "403"].iter().any(|number| status.starts_with(number))
    })
}

/// Returns the value of an element if it is a single word. Other parts of a body may repeat the request's credentials.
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

impl From<object_store::Error> for ObjectError {
    fn from(error: object_store::Error) -> Self {
        use object_store::Error as E;
        // The outer errors repeat the request's URL, which may hold a signature.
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
        let answered = response(&cause).map(|(status, body)| (status, from_response(status, body)));
        match (&error, answered) {
            // A web server's 405 arrives as `NotFound`, and Azure's 409 for an archived blob as `AlreadyExists`.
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
