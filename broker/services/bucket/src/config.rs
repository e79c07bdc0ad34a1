//! The `tiered_storage` settings, and the bucket that they describe.

use std::fmt;
use std::fs::File;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use hyper::Uri;
use mainstem_net::tls::client_config;
use mainstem_streams::tier::TierOptions;
use mainstem_text::secret;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use url::Url;

use crate::s3::S3Bucket;
use crate::transport::Transport;

/// The tier's memory on a node that has enough.
pub const DEFAULT_MEMORY_BYTES: usize = 256 << 20;

/// The `tiered_storage` section. The configuration reference describes each key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TieredStorageConfig {
    /// `None` turns tiered storage off.
    pub bucket: Option<String>,
    pub prefix: String,
    pub region: String,
    pub endpoint: Option<String>,
    pub access_key_id: Option<String>,
    pub secret_access_key: Option<Secret>,
    pub secret_access_key_file: Option<PathBuf>,
    pub web_identity_token_file: Option<PathBuf>,
    pub role_arn: Option<String>,
    pub sts_endpoint: Option<String>,
    pub instance_metadata: bool,
    pub ca_file: Option<PathBuf>,
    pub memory_bytes: Option<usize>,
    pub object_bytes: usize,
    pub upload_interval: Duration,
    pub delete_delay: Duration,
    pub check_interval: Duration,
}

impl Default for TieredStorageConfig {
    fn default() -> Self {
        Self {
            bucket: None,
            prefix: "mainstem".to_owned(),
            region: "us-east-1".to_owned(),
            endpoint: None,
            access_key_id: None,
            secret_access_key: None,
            secret_access_key_file: None,
            web_identity_token_file: None,
            role_arn: None,
            sts_endpoint: None,
            instance_metadata: false,
            ca_file: None,
            memory_bytes: None,
            object_bytes: 32 << 20,
            upload_interval: Duration::from_mins(10),
            delete_delay: Duration::from_hours(24),
            check_interval: Duration::from_hours(24),
        }
    }
}

/// A string that `Debug` does not print.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Secret(pub String);

impl fmt::Debug for Secret {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("[REDACTED]")
    }
}

/// A setting that cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("tiered_storage.{key}: {reason}")]
pub struct BadSetting {
    /// The key within the section.
    pub key: &'static str,
    pub reason: String,
}

impl BadSetting {
    fn new(key: &'static str, reason: impl ToString) -> Self {
        Self {
            key,
            reason: reason.to_string(),
        }
    }
}

impl TieredStorageConfig {
    /// Returns the stream service's options, or `None` if no bucket is set. Reads the configured files, and sends no request.
    ///
    /// # Errors
    /// The credentials are missing or ambiguous, or a file or the endpoint cannot be used.
    pub fn load(&self) -> Result<Option<TierOptions>, BadSetting> {
        let Some(bucket) = &self.bucket else {
            return Ok(None);
        };
        // Amazon's certificate covers one label, so a name with dots goes in the path.
        let is_host_label = bucket
            .bytes()
            .all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'));
        let is_virtual_hosted = self.endpoint.is_none() && is_host_label;
        let endpoint = self.endpoint_url(bucket, is_virtual_hosted)?;
        // `AmazonS3Builder::new` reads no AWS_* variables.
        let builder = self
            .add_credentials(AmazonS3Builder::new())?
            .with_bucket_name(bucket)
            .with_region(&self.region)
            .with_endpoint(endpoint.as_str().trim_end_matches('/'))
            .with_virtual_hosted_style_request(is_virtual_hosted);
        // A host without CA certificates can still use an http endpoint.
        let is_sts_encrypted = self.role_arn.is_some() && self.sts_url()?.scheme() == "https";
        let tls = if endpoint.scheme() == "https" || is_sts_encrypted {
            let tls = client_config(self.ca_file.as_deref(), None);
            Some(tls.map_err(|error| BadSetting::new("ca_file", error))?)
        } else {
            None
        };
        let bucket = S3Bucket::new(builder.with_http_connector(Transport::new(tls)), &self.prefix)
            .map_err(|error| BadSetting::new("bucket", error))?;
        Ok(Some(TierOptions {
            bucket: Arc::new(bucket),
            memory_bytes: self.memory_bytes.unwrap_or(DEFAULT_MEMORY_BYTES),
            object_bytes: self.object_bytes,
            upload_interval: self.upload_interval,
            delete_delay: self.delete_delay,
            check_interval: self.check_interval,
        }))
    }

    /// Returns the endpoint in its normal form, so that the signed host equals the `Host` header.
    fn endpoint_url(&self, bucket: &str, is_virtual_hosted: bool) -> Result<Url, BadSetting> {
        let region = &self.region;
        let (key, text) = match &self.endpoint {
            Some(endpoint) => ("endpoint", endpoint.clone()),
            None if is_virtual_hosted => ("bucket", format!("https://{bucket}.s3.{region}.amazonaws.com")),
            None => ("region", format!("https://s3.{region}.amazonaws.com")),
        };
        parse_url(key, &text)
    }

    fn sts_url(&self) -> Result<Url, BadSetting> {
        match &self.sts_endpoint {
            Some(endpoint) => parse_url("sts_endpoint", endpoint),
            None => parse_url("region", &format!("https://sts.{}.amazonaws.com", self.region)),
        }
    }

    /// Requires exactly one source of credentials, because without one `object_store` asks the instance metadata service.
    fn add_credentials(&self, builder: AmazonS3Builder) -> Result<AmazonS3Builder, BadSetting> {
        let keys = self.static_keys()?;
        let identity = self.web_identity()?;
        match (keys, identity, self.instance_metadata) {
            (Some(keys), None, false) => Ok(builder
                .with_access_key_id(keys.id)
                .with_secret_access_key(keys.secret)),
            (None, Some(identity), false) => Ok(builder
                .with_config(AmazonS3ConfigKey::WebIdentityTokenFile, identity.token_file)
                .with_config(AmazonS3ConfigKey::StsEndpoint, self.sts_url()?)
                .with_config(AmazonS3ConfigKey::RoleArn, identity.role_arn)),
            (None, None, true) => Ok(builder),
            (None, None, false) => Err(BadSetting::new(
                "bucket",
                "also requires credentials: access_key_id and secret_access_key, web_identity_token_file and role_arn, \
                 or instance_metadata: true",
            )),
            (_, _, true) => Err(BadSetting::new(
                "instance_metadata",
                "cannot be combined with access_key_id or role_arn",
            )),
            (Some(_), Some(_), false) => Err(BadSetting::new(
                "role_arn",
                "cannot be combined with access_key_id",
            )),
        }
    }

    fn static_keys(&self) -> Result<Option<StaticKeys>, BadSetting> {
        const FILE_KEY: &str = "secret_access_key_file";
        let secret = match (&self.secret_access_key, &self.secret_access_key_file) {
            (None, None) => None,
            (Some(secret), None) => Some(secret.0.clone()),
            (None, Some(file)) => {
                Some(secret::read_file(file).map_err(|error| BadSetting::new(FILE_KEY, error))?)
            }
            (Some(_), Some(_)) => {
                return Err(BadSetting::new(
                    FILE_KEY,
                    "cannot be combined with secret_access_key",
                ));
            }
        };
        match (self.access_key_id.clone(), secret) {
            (None, None) => Ok(None),
            (Some(id), Some(secret)) => Ok(Some(StaticKeys { id, secret })),
            (Some(_), None) => Err(BadSetting::new(
                "access_key_id",
                "also requires secret_access_key or secret_access_key_file",
            )),
            (None, Some(_)) => Err(BadSetting::new(
                "access_key_id",
                "required with a secret access key",
            )),
        }
    }

    fn web_identity(&self) -> Result<Option<WebIdentity>, BadSetting> {
        const FILE_KEY: &str = "web_identity_token_file";
        match (&self.web_identity_token_file, &self.role_arn) {
            (None, None) if self.sts_endpoint.is_some() => {
                Err(BadSetting::new("sts_endpoint", "also requires role_arn"))
            }
            (None, None) => Ok(None),
            (Some(file), Some(role_arn)) => {
                File::open(file)
                    .map_err(|error| BadSetting::new(FILE_KEY, format!("cannot read the file: {error}")))?;
                Ok(Some(WebIdentity {
                    token_file: file.to_string_lossy().into_owned(),
                    role_arn: role_arn.clone(),
                }))
            }
            (Some(_), None) => Err(BadSetting::new(FILE_KEY, "also requires role_arn")),
            (None, Some(_)) => Err(BadSetting::new(
                "role_arn",
                "also requires web_identity_token_file",
            )),
        }
    }
}

/// `object_store` panics on a URL that either of its parsers rejects.
fn parse_url(key: &'static str, text: &str) -> Result<Url, BadSetting> {
    match Url::parse(text) {
        Ok(url) if url.as_str().parse::<Uri>().is_ok() => Ok(url),
        _ => Err(BadSetting::new(key, format!("{text:?} is not a valid URL"))),
    }
}

struct StaticKeys {
    id: String,
    secret: String,
}

struct WebIdentity {
    token_file: String,
    role_arn: String,
}
