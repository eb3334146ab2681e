//! Makes a provider's client from the host's variables.

use std::str::FromStr;
use std::sync::Arc;

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::multipart::MultipartStore;
use object_store::{BackoffConfig, ObjectStore, RetryConfig};
use quorate_core::backup::{Bucket, Provider};

use super::failure::without;
use super::http::Http;
use crate::access::Variables;
use crate::limits::{REQUEST_PAUSE, REQUEST_RETRIES, STORE_SILENT_MAX};
use crate::{Access, StoreError};

/// Allows the client to ask the provider's metadata address for the credentials of the host's role.
const HOST_ROLE: &str = "QUORATE_ARCHIVE_HOST_ROLE";

/// Makes S3's client send a checksum with each upload. Object Lock needs one, but some imitations of
/// S3 reject it.
const CHECKSUM: &str = "AWS_CHECKSUM_ALGORITHM";

/// Parts of the names of variables whose values no message may contain.
const SECRET: [&str; 4] = ["KEY", "SECRET", "TOKEN", "SAS"];

/// Variables that name the store's endpoint.
const URLS: [&str; 6] = [
    "AWS_ENDPOINT",
    "AWS_ENDPOINT_URL",
    "AWS_ENDPOINT_URL_S3",
    "AZURE_ENDPOINT",
    "AZURE_STORAGE_ENDPOINT",
    "GOOGLE_BASE_URL",
];

/// Variables whose values become part of a URL or a header.
const WORDS: [&str; 5] = [
    "AWS_ACCESS_KEY_ID",
    "AWS_DEFAULT_REGION",
    "AWS_REGION",
    "AWS_SESSION_TOKEN",
    "AZURE_STORAGE_ACCOUNT_NAME",
];

/// The operations that all three clients support.
pub(super) trait Objects: ObjectStore + MultipartStore {}

impl<T: ObjectStore + MultipartStore> Objects for T {}

pub(super) struct Client {
    pub(super) objects: Arc<dyn Objects>,
    /// Values to remove from error messages.
    pub(super) secrets: Vec<String>,
    /// The settings that the client was made of.
    pub(super) variables: Variables,
}

impl Client {
    /// `needs_checksum`: the bucket has rejected an upload without one.
    pub(super) fn new(
        bucket: &Bucket,
        access: &Access,
        needs_checksum: bool,
    ) -> Result<Self, StoreError> {
        let mut variables = access.variables()?;
        if needs_checksum || is_amazon(&variables) {
            variables.entry(CHECKSUM.to_owned()).or_insert_with(|| "sha256".to_owned());
        }
        let wrong = |problem| StoreError::Credentials { to: bucket.to_string(), problem };
        check(bucket.provider, &variables).map_err(wrong)?;
        let is_secret =
            |name: &str| SECRET.iter().any(|part| name.contains(part)) && !name.ends_with("_FILE");
        let secrets = variables.iter().filter(|(name, _)| is_secret(name));
        let secrets: Vec<String> = secrets.map(|(_, value)| value.clone()).collect();
        match build(bucket, &variables) {
            Ok(objects) => Ok(Self { objects, secrets, variables }),
            Err(error) => Err(wrong(without(&error.to_string(), &secrets))),
        }
    }
}

/// Whether S3's client would talk to Amazon itself.
fn is_amazon(variables: &Variables) -> bool {
    let own = URLS.iter().filter(|name| name.starts_with(family(Provider::S3)));
    let is_amazon = |uri: hyper::Uri| uri.host().is_some_and(|h| h.ends_with(".amazonaws.com"));
    own.filter_map(|name| variables.get(*name)).all(|url| url.parse().is_ok_and(is_amazon))
}

/// Rejects variables without credentials. The library would ask a metadata address then, and on
/// most hosts the operator would get a time-out instead of the reason.
fn check(provider: Provider, variables: &Variables) -> Result<(), String> {
    let ways: &[&[&str]] = match provider {
        Provider::S3 => &[
            &["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"],
            &["AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN"],
            &["AWS_CONTAINER_CREDENTIALS_RELATIVE_URI"],
            &["AWS_CONTAINER_CREDENTIALS_FULL_URI", "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"],
        ],
        Provider::Azure => &[
            &["AZURE_STORAGE_ACCOUNT_NAME", "AZURE_STORAGE_ACCOUNT_KEY"],
            &["AZURE_STORAGE_SAS_TOKEN"],
            &["AZURE_CLIENT_ID", "AZURE_TENANT_ID", "AZURE_CLIENT_SECRET"],
            &["AZURE_CLIENT_ID", "AZURE_TENANT_ID", "AZURE_FEDERATED_TOKEN_FILE"],
        ],
        Provider::Google => &[&["GOOGLE_APPLICATION_CREDENTIALS"], &["GOOGLE_SERVICE_ACCOUNT"]],
    };
    let is_given = |names: &&[&str]| names.iter().all(|name| variables.contains_key(*name));
    if !ways.iter().any(is_given) && variables.get(HOST_ROLE).is_none_or(|value| value != "true") {
        let usual = ways[0].join(" and ");
        return Err(format!("this host has neither {usual} nor {HOST_ROLE}=true"));
    }
    // The library panics on a request that HTTP cannot carry.
    for (name, value) in variables.iter().filter(|(name, _)| name.starts_with(family(provider))) {
        if URLS.contains(&name.as_str()) && !is_endpoint(value) {
            return Err(format!("{name} is not a URL such as https://storage.example.com:9000"));
        }
        if WORDS.contains(&name.as_str()) && !value.bytes().all(|b| b.is_ascii_graphic()) {
            return Err(format!("{name} contains a space or a character that is not ASCII"));
        }
    }
    Ok(())
}

/// Rejects a URL with a user or a query: those are secrets, and messages may contain the endpoint.
fn is_endpoint(url: &str) -> bool {
    let is_http = |uri: hyper::Uri| matches!(uri.scheme_str(), Some("http" | "https"));
    !url.contains(['@', '?', '#']) && url.parse().is_ok_and(is_http)
}

fn family(provider: Provider) -> &'static str {
    match provider {
        Provider::S3 => "AWS_",
        Provider::Azure => "AZURE_",
        Provider::Google => "GOOGLE_",
    }
}

/// The provider's variables that the library knows.
fn known<K: FromStr>(provider: Provider, variables: &Variables) -> Vec<(K, &String)> {
    let own = variables.iter().filter(|(name, _)| name.starts_with(family(provider)));
    own.filter_map(|(name, value)| Some((name.to_ascii_lowercase().parse().ok()?, value))).collect()
}

fn build(bucket: &Bucket, variables: &Variables) -> object_store::Result<Arc<dyn Objects>> {
    let (init_backoff, max_backoff) = REQUEST_PAUSE;
    let retry = RetryConfig {
        backoff: BackoffConfig { init_backoff, max_backoff, base: 2.0 },
        max_retries: REQUEST_RETRIES,
        retry_timeout: 2 * STORE_SILENT_MAX,
    };
    let (provider, name) = (bucket.provider, &bucket.name);
    Ok(match provider {
        Provider::S3 => {
            // Some imitations of S3 have no request that removes many objects.
            let new = AmazonS3Builder::new().with_config(AmazonS3ConfigKey::DisableBulkDelete, "1");
            let set = known(provider, variables).into_iter();
            let set = set.fold(new, |builder, (key, value)| builder.with_config(key, value));
            Arc::new(
                set.with_bucket_name(name).with_retry(retry).with_http_connector(Http).build()?,
            )
        }
        Provider::Azure => {
            let new = MicrosoftAzureBuilder::new();
            let set = known(provider, variables).into_iter();
            let set = set.fold(new, |builder, (key, value)| builder.with_config(key, value));
            let set = set.with_container_name(name);
            Arc::new(set.with_retry(retry).with_http_connector(Http).build()?)
        }
        Provider::Google => {
            // Batches use Google's JSON API, which the tests cannot imitate.
            let new = GoogleCloudStorageBuilder::new().with_disable_bulk_delete(true);
            let set = known(provider, variables).into_iter();
            let set = set.fold(new, |builder, (key, value)| builder.with_config(key, value));
            Arc::new(
                set.with_bucket_name(name).with_retry(retry).with_http_connector(Http).build()?,
            )
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn checked(provider: Provider, lines: &[&str]) -> Result<(), String> {
        let pairs = lines.iter().filter_map(|line| line.split_once('='));
        check(provider, &pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
    }

    #[test]
    fn the_hosts_role_is_used_only_on_request() {
        for provider in [Provider::S3, Provider::Azure, Provider::Google] {
            let refused = checked(provider, &["AWS_ACCESS_KEY_ID=a"]).unwrap_err();
            assert!(refused.ends_with("nor QUORATE_ARCHIVE_HOST_ROLE=true"), "{refused}");
            checked(provider, &["QUORATE_ARCHIVE_HOST_ROLE=true"]).unwrap();
        }
    }

    #[test]
    fn only_amazon_gets_checksums_unasked() {
        let at = |url: &str| is_amazon(&[("AWS_ENDPOINT_URL".to_owned(), url.to_owned())].into());
        assert!(is_amazon(&Variables::new()) && at("https://s3.eu-central-1.amazonaws.com"));
        assert!(!at("https://storage.example.com:9000"));
    }

    #[test]
    fn values_that_no_request_can_carry_are_rejected() {
        let with =
            |line| checked(Provider::S3, &["AWS_ACCESS_KEY_ID=a", "AWS_SECRET_ACCESS_KEY=b", line]);
        with("AWS_ENDPOINT_URL=http://127.0.0.1:9000").unwrap();
        // Amazon's Kubernetes sets this one.
        with("AWS_STS_REGIONAL_ENDPOINTS=regional").unwrap();
        for wrong in [
            "AWS_ENDPOINT_URL=minio:9000",
            "AWS_ENDPOINT_URL=https://me:hidden@minio",
            "AWS_ENDPOINT=https://a hidden",
            "AWS_REGION=eu hidden",
        ] {
            assert!(!with(wrong).unwrap_err().contains("hidden"));
        }
    }
}
