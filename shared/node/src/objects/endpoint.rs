//! Identifies the storage service to which a bucket URL resolves in this process's environment.

use super::{ObjectError, ObjectUrl, aws};
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey};
use quipu_spec::storage::Mount;

/// Returns the bucket of a URL, with the endpoint and account that the environment sets for it.
pub(crate) fn bucket_mount(url: &str) -> Result<Mount, ObjectError> {
    let root = ObjectUrl::parse(url)?.root;
    let settings = match root.split_once("://") {
        Some(("s3", _)) => vec![aws::endpoint(&aws::builder()?)],
        Some(("gs", _)) => vec![GoogleCloudStorageBuilder::from_env().get_config_value(&GoogleConfigKey::BaseUrl)],
        _ => {
            let builder = MicrosoftAzureBuilder::from_env();
            [AzureConfigKey::Endpoint, AzureConfigKey::AccountName].map(|key| builder.get_config_value(&key)).into()
        }
    };
    let source = Vec::from_iter(settings.into_iter().flatten()).join(" ");
    Ok(Mount { point: format!("{root}/"), source, is_network: true })
}
