//! Makes a client of S3 from environment variables.
//!
//! Without keys, `object_store` would ask the metadata service of a cloud. Here it does so only if
//! [`CREDENTIALS`] says so.

use std::collections::BTreeMap;

use object_store::aws::{AmazonS3, AmazonS3Builder, Checksum};
use object_store::{Certificate, ClientOptions, RetryConfig};
use reqwest::Url;
use tokio_rustls::rustls::crypto::ring;

/// With the value `role`, missing keys are fetched for the role of the machine or container.
const CREDENTIALS: &str = "FLOTILLA_S3_CREDENTIALS";
const KEY_ID: &str = "AWS_ACCESS_KEY_ID";
const SECRET_KEY: &str = "AWS_SECRET_ACCESS_KEY";
/// The variables that name an endpoint. The first one that is set counts.
const ENDPOINTS: [&str; 3] = ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"];
/// Each idle connection keeps a buffer.
const IDLE_CONNECTIONS_MAX: usize = 4;

pub(super) type Variables = BTreeMap<String, String>;

/// The variables of this process that are not empty.
pub(super) fn environment() -> Variables {
    std::env::vars_os()
        .filter(|(_, value)| !value.is_empty())
        .map(|(name, value)| (name.to_string_lossy().into(), value.to_string_lossy().into()))
        .collect()
}

/// Sends no request. An error is a message for the user, without any secret.
pub(super) fn client(bucket: &str, variables: &Variables) -> Result<AmazonS3, String> {
    check_credentials(variables)?;
    // A bucket with Object Lock refuses an upload without a checksum.
    let mut builder = AmazonS3Builder::new()
        .with_checksum_algorithm(Checksum::SHA256)
        .with_client_options(http_options(variables)?);
    for (name, value) in variables.iter().filter(|(name, _)| name.starts_with("AWS_")) {
        if let Ok(key) = name.to_ascii_lowercase().parse() {
            builder = builder.with_config(key, value);
        }
    }
    // This fails only if the process has a provider already.
    #[allow(deprecated, reason = "aws-lc has post-quantum key exchange, but builds for minutes")]
    let _ = ring::default_provider().install_default();
    builder
        .with_bucket_name(bucket)
        .with_disable_bulk_delete(true)
        // `Bucket::call` repeats requests, and checks the lease before each attempt.
        .with_retry(RetryConfig { max_retries: 0, ..RetryConfig::default() })
        .build()
        .map_err(|error| format!("cannot use S3: {}", super::errors::root_cause(&error)))
}

pub(super) fn check_credentials(variables: &Variables) -> Result<(), String> {
    for name in [KEY_ID, SECRET_KEY, "AWS_SESSION_TOKEN", "AWS_REGION", "AWS_DEFAULT_REGION"] {
        if variables.get(name).is_some_and(|value| value.contains(char::is_control)) {
            return Err(format!("{name} has a line break or another control character"));
        }
    }
    let has_keys = variables.contains_key(KEY_ID) && variables.contains_key(SECRET_KEY);
    match variables.get(CREDENTIALS).map(String::as_str) {
        Some("role") => Ok(()),
        None | Some("keys") if has_keys => Ok(()),
        None | Some("keys") => Err(format!(
            "S3 needs keys: set {KEY_ID} and {SECRET_KEY}, or {CREDENTIALS}=role for the role of \
             this machine or container"
        )),
        Some(_) => Err(format!("{CREDENTIALS} must be `keys` or `role`")),
    }
}

fn http_options(variables: &Variables) -> Result<ClientOptions, String> {
    let is_plaintext = endpoint(variables)?.is_some_and(|url| url.scheme() == "http");
    let mut options = ClientOptions::new()
        .with_timeout_disabled()
        .with_pool_max_idle_per_host(IDLE_CONNECTIONS_MAX)
        .with_allow_http(is_plaintext)
        // A machine without CA certificates can then still use a plaintext endpoint.
        .with_no_system_certificates(is_plaintext && variables.contains_key(KEY_ID));
    if let Some(path) = variables.get("AWS_CA_BUNDLE") {
        let pem = std::fs::read(path).map_err(|error| format!("AWS_CA_BUNDLE: {path}: {error}"))?;
        let certificates = Certificate::from_pem_bundle(&pem).unwrap_or_default();
        if certificates.is_empty() {
            return Err(format!("AWS_CA_BUNDLE: {path} has no certificate in PEM"));
        }
        options = options.with_no_system_certificates(true);
        options = certificates.into_iter().fold(options, ClientOptions::with_root_certificate);
    }
    Ok(options)
}

fn endpoint(variables: &Variables) -> Result<Option<Url>, String> {
    let Some((name, value)) = ENDPOINTS.iter().find_map(|name| variables.get_key_value(*name))
    else {
        return Ok(None);
    };
    match Url::parse(value) {
        Ok(url) if matches!(url.scheme(), "http" | "https") && !value.contains(['@', '?']) => {
            Ok(Some(url))
        }
        _ => Err(format!("{name} must be a URL without keys, such as https://host:port")),
    }
}
