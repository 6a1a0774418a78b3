//! Configures the client of S3 from the environment and from AWS profiles.
//!
//! Credentials come from the first of: keys in the environment, the profile that `AWS_PROFILE` names, a web identity in
//! the environment, the default profile, the container, and the machine. A source that is configured and fails is an
//! error: falling back to a later one would act under another identity.

mod profiles;
mod temporary;
mod unsigned;

pub(super) use unsigned::UnsignedUploads;

use super::ObjectError;
use super::reason::AWS_REMEDY;
use super::transport::Connector;
use object_store::StaticCredentialProvider;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key, AwsCredentialProvider};
use profiles::{ProfileSection, Profiles};
use std::sync::{Arc, OnceLock};
use temporary::{Issuer, TemporaryCredentials, credential};

/// The maximum number of profiles in a chain of `source_profile`. A longer chain is treated as a cycle.
const CHAIN_MAX: usize = 8;
/// The settings that specify credentials. An AWS profile with any of them defines an identity.
const IDENTITY_KEYS: [&str; 7] = [
    "aws_access_key_id",
    "aws_secret_access_key",
    "credential_process",
    "role_arn",
    "sso_session",
    "sso_start_url",
    "login_session",
];

/// Returns the value of an environment variable, or `None` if it is unset or empty.
fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

fn is_set(name: &str) -> bool {
    variable(name).is_some()
}

fn is_true(name: &str) -> bool {
    variable(name).is_some_and(|value| ["1", "true", "on", "yes", "y"].contains(&value.to_ascii_lowercase().as_str()))
}

/// Like `AmazonS3Builder::from_env`, but an empty variable counts as unset, and those in `ignored` are not read.
fn from_environment(ignored: &[&str]) -> AmazonS3Builder {
    let mut builder = AmazonS3Builder::new().with_http_connector(Connector::default());
    for name in std::env::vars_os().filter_map(|(name, _)| name.into_string().ok()) {
        if name.starts_with("AWS_")
            && !ignored.iter().any(|prefix| name.starts_with(prefix))
            && let (Ok(key), Some(value)) = (name.to_ascii_lowercase().parse(), variable(&name))
        {
            builder = builder.with_config(key, value);
        }
    }
    builder
}

/// Returns the custom S3 endpoint, if one is configured instead of Amazon's.
pub(super) fn endpoint(builder: &AmazonS3Builder) -> Option<String> {
    builder.get_config_value(&Key::S3Endpoint).or_else(|| builder.get_config_value(&Key::Endpoint))
}

/// Returns an S3 client builder with the region, the endpoint and the credentials set. All clients in the process share
/// the credentials, because a `credential_process` may prompt the user each time it runs.
pub(super) fn builder() -> Result<AmazonS3Builder, ObjectError> {
    static BUILDER: OnceLock<AmazonS3Builder> = OnceLock::new();
    if let Some(builder) = BUILDER.get() {
        return Ok(builder.clone());
    }
    let builder = configure()?;
    Ok(BUILDER.get_or_init(|| builder).clone())
}

fn configure() -> Result<AmazonS3Builder, ObjectError> {
    let mut builder = from_environment(&[]);
    let named = variable("AWS_PROFILE").or_else(|| variable("AWS_DEFAULT_PROFILE"));
    let has_keys = is_true("AWS_SKIP_SIGNATURE") || is_set("AWS_ACCESS_KEY_ID") || is_set("AWS_SECRET_ACCESS_KEY");
    let has_web_identity = is_set("AWS_WEB_IDENTITY_TOKEN_FILE") && is_set("AWS_ROLE_ARN");
    if named.is_none() && (has_keys || has_web_identity) {
        return Ok(builder);
    }
    let profiles = Profiles::load(!has_keys && named.is_some())?;
    let name = named.as_deref().unwrap_or("default");
    let profile = profiles.profile(name).filter(|profile| named.is_some() || has_identity(profile));
    if let Some(profile) = profile {
        if let Some(region) = profile.get("region") {
            builder = builder.with_config(Key::DefaultRegion, region);
        }
        if let Some(url) = profiles.endpoint(profile, "s3")
            && endpoint(&builder).is_none()
        {
            builder = builder.with_endpoint(url).with_allow_http(url.starts_with("http://"));
        }
    }
    if has_keys {
        return Ok(builder);
    }
    let credentials = if named.is_some() || profile.is_some() {
        let region = builder.get_config_value(&Key::Region).unwrap_or_else(|| "us-east-1".into());
        Some(Resolver { profiles: &profiles, region }.credentials(name, 0)?)
    } else if has_container() {
        container_with_token()
    } else if is_true("AWS_EC2_METADATA_DISABLED") {
        return Err(ObjectError::NoCredentials(format!("the environment has none; {AWS_REMEDY}")));
    } else {
        None
    };
    Ok(match credentials {
        Some(credentials) => builder.with_credentials(credentials),
        None => builder,
    })
}

fn has_identity(profile: &ProfileSection) -> bool {
    IDENTITY_KEYS.iter().any(|key| profile.get(key).is_some())
}

fn has_container() -> bool {
    is_set("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI") || is_set("AWS_CONTAINER_CREDENTIALS_FULL_URI")
}

/// Returns a provider of container credentials for the one case that `object_store` does not support:
/// `AWS_CONTAINER_CREDENTIALS_FULL_URI` without a token file. Returns `None` in all other cases.
fn container_with_token() -> Option<AwsCredentialProvider> {
    const URI: &str = "AWS_CONTAINER_CREDENTIALS_FULL_URI";
    if is_set("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI") || is_set("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE") {
        return None;
    }
    let issuer = Issuer::Container { url: variable(URI)?, token: variable("AWS_CONTAINER_AUTHORIZATION_TOKEN") };
    Some(TemporaryCredentials::provider(URI.into(), issuer))
}

/// Returns the credential provider that `object_store` itself chooses for the settings in `builder`.
fn built_in(builder: AmazonS3Builder) -> Result<AwsCredentialProvider, ObjectError> {
    let store = builder.with_bucket_name("unused").with_s3_express(false).build()?;
    Ok(Arc::clone(store.credentials()))
}

/// Resolves an AWS profile to its credentials, following `source_profile` references.
struct Resolver<'a> {
    profiles: &'a Profiles,
    region: String,
}

impl Resolver<'_> {
    /// Returns the credentials of the profile `name`. `depth` is the number of `source_profile` references that were
    /// followed to reach this profile.
    fn credentials(&self, name: &str, depth: usize) -> Result<AwsCredentialProvider, ObjectError> {
        let origin = format!("AWS profile {name:?}");
        let refusal = |problem: &str| ObjectError::NoCredentials(format!("{origin} {problem}"));
        let unsupported = |feature: &str| {
            let export = format!("aws configure export-credentials --profile {name} --format env");
            refusal(&format!("uses {feature}, which is not supported; run: eval \"$({export})\""))
        };
        let Some(profile) = self.profiles.profile(name) else {
            return Err(refusal("is in neither ~/.aws/config nor ~/.aws/credentials; `aws configure` creates it"));
        };
        let keys = profile.get("aws_access_key_id").zip(profile.get("aws_secret_access_key"));
        // When a profile is reached as a `source_profile`, its access keys take precedence over its role. This lets a
        // profile name itself as its `source_profile`.
        if let Some(role) = profile.get("role_arn")
            && (depth == 0 || keys.is_none())
        {
            if profile.get("mfa_serial").is_some() {
                return Err(unsupported("MFA"));
            }
            let endpoint = self.sts_endpoint(profile);
            let session = profile.get("role_session_name").unwrap_or("quipu");
            if let Some(token_file) = profile.get("web_identity_token_file") {
                let builder = AmazonS3Builder::new().with_config(Key::WebIdentityTokenFile, token_file);
                let builder = builder.with_config(Key::RoleArn, role).with_config(Key::RoleSessionName, session);
                return built_in(builder.with_config(Key::StsEndpoint, endpoint));
            }
            let source = match (profile.get("source_profile"), profile.get("credential_source")) {
                (Some(_), _) if depth == CHAIN_MAX => return Err(refusal("is in a cycle of source_profile")),
                (Some(source), _) => self.credentials(source, depth + 1)?,
                (None, Some("EcsContainer")) if has_container() => match container_with_token() {
                    Some(source) => source,
                    None => built_in(from_environment(&["AWS_WEB_IDENTITY"]))?,
                },
                (None, Some("Ec2InstanceMetadata")) if !is_true("AWS_EC2_METADATA_DISABLED") => {
                    built_in(from_environment(&["AWS_WEB_IDENTITY", "AWS_CONTAINER"]))?
                }
                _ => return Err(refusal("has a role_arn, but no source_profile or available credential_source")),
            };
            let mut parameters = vec![("RoleArn", role.to_owned()), ("RoleSessionName", session.to_owned())];
            for (parameter, key) in [("ExternalId", "external_id"), ("DurationSeconds", "duration_seconds")] {
                parameters.extend(profile.get(key).map(|value| (parameter, value.to_owned())));
            }
            let issuer = Issuer::Role { source, endpoint, region: self.region.clone(), parameters };
            return Ok(TemporaryCredentials::provider(origin, issuer));
        }
        if let Some((key_id, secret_key)) = keys {
            let credential = credential(key_id, secret_key, profile.get("aws_session_token"));
            let credential = credential.ok_or_else(|| refusal("has a control character in a key or token"))?;
            return Ok(Arc::new(StaticCredentialProvider::new(credential)));
        }
        match profile.get("credential_process") {
            Some(line) => Ok(TemporaryCredentials::provider(origin, Issuer::Process(line.to_owned()))),
            None if profile.get("sso_session").or(profile.get("sso_start_url")).is_some() => Err(unsupported("SSO")),
            None if profile.get("login_session").is_some() => Err(unsupported("`aws login`")),
            None => Err(refusal("needs aws_access_key_id and aws_secret_access_key, credential_process, or role_arn")),
        }
    }

    fn sts_endpoint(&self, profile: &ProfileSection) -> String {
        let given = variable("AWS_ENDPOINT_URL_STS").or_else(|| variable("AWS_ENDPOINT_URL"));
        given.or_else(|| self.profiles.endpoint(profile, "sts").map(Into::into)).unwrap_or_else(|| {
            let suffix = if self.region.starts_with("cn-") { ".cn" } else { "" };
            format!("https://sts.{}.amazonaws.com{suffix}", self.region)
        })
    }
}
