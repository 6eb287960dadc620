//! The endpoint and the credentials of Google Cloud Storage or Azure, from the usual variables.
//!
//! Invariant: only the first configured source is used. There is no fallback to another identity.

use std::collections::BTreeMap;
use std::sync::Arc;

use base::config::archive::{S3Settings, Service};
use object_store::RetryConfig;
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::gcp::GoogleCloudStorageBuilder;

use super::Api;
use super::transport::{Setback, Transport};
use crate::archive::place::{Place, is_valid_name};
use crate::archive::s3::environment::read_named_by;
use crate::http::Url;

/// These name a file of credentials, which comes before all other sources.
pub const GOOGLE_FILE_VARIABLE: &str = "GOOGLE_APPLICATION_CREDENTIALS";
pub const AZURE_FILE_VARIABLE: &str = "AZURE_CREDENTIALS_FILE";

/// Each part of a connection string, and the variable for which it stands.
const CONNECTION_PARTS: [(&str, &str); 5] = [
    ("AccountName", ACCOUNT),
    ("AccountKey", KEY),
    ("SharedAccessSignature", SAS),
    ("BlobEndpoint", ENDPOINT),
    ("EndpointSuffix", SUFFIX),
];
const ACCOUNT: &str = "AZURE_STORAGE_ACCOUNT";
const KEY: &str = "AZURE_STORAGE_KEY";
const SAS: &str = "AZURE_STORAGE_SAS_TOKEN";
const ENDPOINT: &str = "AZURE_STORAGE_SERVICE_ENDPOINT";
const SUFFIX: &str = "AZURE_STORAGE_ENDPOINT_SUFFIX";
const TOKEN_FILE: &str = "AZURE_FEDERATED_TOKEN_FILE";
const CLIENT_SECRET: &str = "AZURE_CLIENT_SECRET";

/// The names that the Azure CLI and many libraries use for the same value.
const ALIASES: [(&str, &str); 2] =
    [("AZURE_STORAGE_ACCOUNT_NAME", ACCOUNT), ("AZURE_STORAGE_ACCOUNT_KEY", KEY)];

/// Azure's sources of credentials in their order: the variable, and the crate's names for it.
const AZURE_SOURCES: [(&str, AzureConfigKey, &str); 4] = [
    (KEY, AzureConfigKey::AccessKey, "access_key"),
    (SAS, AzureConfigKey::SasKey, "sas_token"),
    (TOKEN_FILE, AzureConfigKey::FederatedTokenFile, "workload_identity"),
    (CLIENT_SECRET, AzureConfigKey::ClientSecret, "client_secret"),
];

/// Azure's variables by their main names. None is empty.
struct AzureVariables(BTreeMap<String, String>);

/// Reads files, and sends nothing.
pub(super) fn connect(
    place: &Place,
    settings: &S3Settings,
    transport: &Transport,
) -> Result<Arc<dyn Api>, String> {
    // The crate's retries would need a runtime's timers.
    let retry = RetryConfig { max_retries: 0, ..RetryConfig::default() };
    let (bucket, transport) = (&place.bucket, transport.clone());
    let api: object_store::Result<Arc<dyn Api>> = if place.service == Service::Azure {
        let builder = AzureVariables::read()?.builder(&settings.endpoint)?;
        let builder = builder.with_container_name(bucket).with_http_connector(transport);
        builder.with_retry(retry).build().map(|api| Arc::new(api) as _)
    } else {
        let builder = google_builder(&settings.endpoint)?;
        let builder = builder.with_bucket_name(bucket).with_http_connector(transport);
        builder.with_retry(retry).build().map(|api| Arc::new(api) as _)
    };
    let name = place.service.name();
    api.map_err(|it| format!("the credentials for {name} are invalid: {}", Setback::behind(&it)))
}

/// Whether a file's text is the key of a Google service account.
pub fn is_google_key(text: &str) -> bool {
    let json: serde_json::Value = serde_json::from_str(text).unwrap_or_default();
    json["type"] == "service_account" && json["private_key"].is_string()
}

/// Whether a file's text has Azure's variables with a secret.
pub fn is_azure_login(text: &str) -> bool {
    let variables = AzureVariables::parse(text);
    [KEY, SAS, CLIENT_SECRET].iter().any(|name| variables.get(name).is_some())
}

/// Without a variable, the crate tries the file of `gcloud`, and then the metadata service.
fn google_builder(endpoint: &str) -> Result<GoogleCloudStorageBuilder, String> {
    // The batch endpoint would hide an object's error code.
    let mut builder = GoogleCloudStorageBuilder::new().with_disable_bulk_delete(true);
    if !endpoint.is_empty() {
        builder =
            builder.with_base_url(parse_endpoint(endpoint)?.to_string().trim_end_matches('/'));
    }
    Ok(if let Some(path) = variable(GOOGLE_FILE_VARIABLE) {
        // The crate's error would repeat the value, and its read has no limit.
        read_named_by(GOOGLE_FILE_VARIABLE, path.as_ref())?;
        builder.with_application_credentials(path)
    } else if let Some(key) = variable("GOOGLE_SERVICE_ACCOUNT_KEY") {
        builder.with_service_account_key(key)
    } else if let Some(token) = variable("GOOGLE_OAUTH_ACCESS_TOKEN") {
        builder.with_bearer_token(token)
    } else {
        builder
    })
}

impl AzureVariables {
    fn read() -> Result<AzureVariables, String> {
        if let Some(path) = variable(AZURE_FILE_VARIABLE) {
            return Ok(AzureVariables::parse(&read_named_by(AZURE_FILE_VARIABLE, path.as_ref())?));
        }
        let names = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
        let names = names.filter(|name| name.starts_with("AZURE_"));
        Ok(AzureVariables::new(names.filter_map(|name| variable(&name).map(|it| (name, it)))))
    }

    /// Reads lines of the form `NAME=VALUE`.
    fn parse(text: &str) -> AzureVariables {
        let pairs = text.lines().filter_map(|line| line.split_once('='));
        AzureVariables::new(pairs.map(|(name, value)| {
            let name = name.trim().trim_start_matches("export ");
            (name.into(), value.trim().trim_matches(['"', '\'']).into())
        }))
    }

    /// A variable comes before its alias, and both come before the connection string.
    fn new(pairs: impl Iterator<Item = (String, String)>) -> AzureVariables {
        let mut all = BTreeMap::from_iter(pairs.filter(|(_, value)| !value.is_empty()));
        let connection = all.remove("AZURE_STORAGE_CONNECTION_STRING").unwrap_or_default();
        let parts = connection.split(';').filter_map(|part| part.trim().split_once('='));
        let parts = parts.filter_map(|(part, value)| {
            let known = CONNECTION_PARTS.iter().find(|it| it.0.eq_ignore_ascii_case(part))?;
            Some((known.1, value.to_owned()))
        });
        let aliases = ALIASES.map(|(alias, name)| all.remove(alias).map(|value| (name, value)));
        for (name, value) in aliases.into_iter().flatten().chain(parts) {
            all.entry(name.into()).or_insert(value);
        }
        AzureVariables(all)
    }

    fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    fn builder(&self, endpoint: &str) -> Result<MicrosoftAzureBuilder, String> {
        let (account, endpoint) = self.locate(endpoint)?;
        let mut builder = MicrosoftAzureBuilder::new().with_account(account);
        builder = builder.with_endpoint(endpoint.to_string().trim_end_matches('/').into());
        for (key, value) in [
            (AzureConfigKey::ClientId, self.get("AZURE_CLIENT_ID")),
            (AzureConfigKey::AuthorityId, self.get("AZURE_TENANT_ID")),
            (AzureConfigKey::AuthorityHost, self.get("AZURE_AUTHORITY_HOST")),
            (AzureConfigKey::MsiEndpoint, variable("IDENTITY_ENDPOINT").as_deref()),
        ] {
            if let Some(value) = value {
                builder = builder.with_config(key, value.trim_end_matches('/'));
            }
        }
        for (name, key, kind) in AZURE_SOURCES {
            let Some(value) = self.get(name) else { continue };
            if name == TOKEN_FILE {
                read_named_by(name, value.as_ref())?;
            }
            let mut needed = ["AZURE_CLIENT_ID", "AZURE_TENANT_ID"].into_iter();
            return match needed.find(|it| ![KEY, SAS].contains(&name) && self.get(it).is_none()) {
                Some(missing) => Err(format!("{name} is set without {missing}")),
                None => Ok(builder.with_config(key, value).with_credential_type(kind)),
            };
        }
        Ok(builder.with_credential_type("managed_identity"))
    }

    /// The storage account and its endpoint. An endpoint that names an account decides it.
    fn locate(&self, configured: &str) -> Result<(String, Url), String> {
        let endpoint = Some(configured).filter(|it| !it.is_empty()).or(self.get(ENDPOINT));
        let endpoint = endpoint.map(parse_endpoint).transpose()?;
        let named = endpoint.as_ref().and_then(|url| match url.host.contains(".blob.") {
            true => url.host.split('.').next(),
            false => url.path.split('/').rfind(|part| !part.is_empty()),
        });
        let account = named.or(self.get(ACCOUNT)).filter(|it| is_valid_name(it)).ok_or(
            "name the storage account in AZURE_STORAGE_ACCOUNT, or give --archive-endpoint \
             https://ACCOUNT.blob.core.windows.net",
        )?;
        let suffix = self.get(SUFFIX).unwrap_or("core.windows.net");
        let usual = || parse_endpoint(&format!("https://{account}.blob.{suffix}"));
        Ok((account.into(), endpoint.clone().map_or_else(usual, Ok)?))
    }
}

/// A query would be a signature, which must not become part of the cluster's settings.
fn parse_endpoint(text: &str) -> Result<Url, String> {
    let url = Url::parse("the archive's endpoint", text)?;
    if url.query.is_empty() { Ok(url) } else { Err("the archive's endpoint takes no query".into()) }
}

/// An empty variable counts as unset.
fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().map(|value| value.trim().to_owned()).filter(|value| !value.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn azure_account_and_endpoint_follow_from_each_other() {
        let connection = "AZURE_STORAGE_CONNECTION_STRING='AccountName=c;AccountKey=a2V5==";
        let china = format!("export {connection};EndpointSuffix=core.chinacloudapi.cn'");
        let emulator = format!("{connection};BlobEndpoint=http://127.0.0.1:1/e;'");
        let usual = "AZURE_STORAGE_ACCOUNT_NAME = a";
        for (text, configured, expected) in [
            (usual, "", "a https://a.blob.core.windows.net/"),
            (usual, "https://b.blob.core.windows.net", "b https://b.blob.core.windows.net/"),
            (usual, "https://store.example", "a https://store.example/"),
            (&china, "", "c https://c.blob.core.chinacloudapi.cn/"),
            (&emulator, "", "e http://127.0.0.1:1/e"),
        ] {
            let (account, url) = AzureVariables::parse(text).locate(configured).unwrap();
            assert_eq!(format!("{account} {url}"), expected);
        }
        assert_eq!(AzureVariables::parse(&china).get(KEY), Some("a2V5=="));
        for configured in ["", "https://store.example", "https://b.blob.example/?sig=hidden"] {
            let error = AzureVariables::parse("").locate(configured).err().unwrap();
            assert!(!error.contains("hidden"), "{error}");
        }
    }
}
