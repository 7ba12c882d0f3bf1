//! Builds a storage client from a URL and credentials.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{BackoffConfig, Certificate, ClientOptions, ObjectStore, RetryConfig};
use reqwest::Url;

use super::error::{ArchiveError, Result};
use crate::certificates::{Authorities, Source};

/// Timeout for a request that makes no progress. The client does not count uploading a request's body as progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(120);
const BACKOFF_MAX: Duration = Duration::from_secs(2);

/// The retry policy for failed requests.
#[derive(Clone, Copy)]
pub(super) enum Retries {
    /// Retries a few times, for a throttled or dropped request. An outage fails, and the caller retries later.
    Few,
    /// Retries for at least a minute.
    Many,
}

impl Retries {
    fn config(self) -> RetryConfig {
        let backoff = BackoffConfig { max_backoff: BACKOFF_MAX, ..BackoffConfig::default() };
        match self {
            Self::Few => RetryConfig { backoff, max_retries: 5, ..RetryConfig::default() },
            Self::Many => RetryConfig {
                backoff: BackoffConfig { init_backoff: Duration::from_secs(1), ..backoff },
                max_retries: 60,
                // This timeout counts from the start of a download, so the default would prevent resuming one after 3
                // minutes.
                retry_timeout: Duration::from_secs(24 * 3600),
            },
        }
    }
}

/// The environment variables through which ECS and EKS tell a container how to obtain its role's credentials.
const ROLE_VARIABLES: [(&str, AmazonS3ConfigKey); 6] = [
    ("AWS_WEB_IDENTITY_TOKEN_FILE", AmazonS3ConfigKey::WebIdentityTokenFile),
    ("AWS_ROLE_ARN", AmazonS3ConfigKey::RoleArn),
    ("AWS_ROLE_SESSION_NAME", AmazonS3ConfigKey::RoleSessionName),
    ("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", AmazonS3ConfigKey::ContainerCredentialsRelativeUri),
    ("AWS_CONTAINER_CREDENTIALS_FULL_URI", AmazonS3ConfigKey::ContainerCredentialsFullUri),
    ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", AmazonS3ConfigKey::ContainerAuthorizationTokenFile),
];

/// The settings for accessing an archive. A directory needs only `keys`.
#[derive(Clone, Default)]
pub(crate) struct Access {
    /// The server's `http://` or `https://` URL; `None` for Amazon S3.
    pub(crate) endpoint: Option<String>,
    /// The bucket's region; `None` for `us-east-1`.
    pub(crate) region: Option<String>,
    /// A PEM file with the CAs to trust instead of the system's.
    pub(crate) ca_file: Option<PathBuf>,
    pub(crate) credentials: Credentials,
    /// The encryption keys for the objects.
    pub(crate) keys: super::keys::Keys,
}

#[derive(Clone, Default)]
pub(crate) enum Credentials {
    /// No credentials were given, so S3 cannot be used.
    #[default]
    None,
    Keys {
        access_key_id: String,
        secret_access_key: String,
        /// The session token of a temporary key.
        session_token: Option<String>,
    },
    /// The role of the machine or container, from the cloud's metadata service.
    Instance,
}

impl fmt::Debug for Access {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Omit the endpoint, which may contain a password if it has not been validated yet.
        f.debug_struct("Access").field("credentials", &self.credentials).finish_non_exhaustive()
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::None => "None",
            Self::Keys { .. } => "Keys",
            Self::Instance => "Instance",
        })
    }
}

impl Credentials {
    pub(super) fn secrets(&self) -> Vec<String> {
        let Self::Keys { access_key_id, secret_access_key, session_token } = self else { return Vec::new() };
        [secret_access_key, access_key_id].into_iter().chain(session_token).cloned().collect()
    }
}

/// A storage client, and the archive's root within that storage.
pub(super) struct Location {
    pub(super) client: Arc<dyn ObjectStore>,
    /// For S3, a second client that sends a checksum header with each upload.
    pub(super) checksum_client: Option<Arc<dyn ObjectStore>>,
    pub(super) root: Path,
    /// The root as a local path, if the archive is a directory.
    pub(super) directory: Option<PathBuf>,
}

fn invalid(text: impl Into<String>) -> ArchiveError {
    ArchiveError::Configuration(text.into())
}

/// Parses a URL. Errors never quote `text`, which may contain a password.
fn parse(text: &str, what: &str, forms: &str) -> Result<Url> {
    let url = Url::parse(text).map_err(|error| invalid(format!("{what} must be {forms} ({error})")))?;
    // A slash in a secret key ends the URL's authority early, which leaves the `@` in the path.
    if !url.username().is_empty() || url.password().is_some() || (url.has_host() && text.contains('@')) {
        return Err(invalid(format!("{what} must not contain credentials; write an '@' in a path as %40")));
    }
    if url.query().is_some() || url.fragment().is_some() {
        return Err(invalid(format!("{what} must not contain '?' or '#'; write them as %3F and %23")));
    }
    Ok(url)
}

/// Builds the client for an archive's URL, without sending a request or touching the directory.
pub(super) fn locate(text: &str, access: &Access, retries: Retries) -> Result<Location> {
    const FORMS: &str = "file:///ABSOLUTE/PATH or s3://BUCKET/PREFIX";
    let url = parse(text, "the backup URL", FORMS)?;
    let root = Path::from_url_path(url.path())
        .map_err(|_| invalid("the path of the backup URL has an empty segment or a control character"))?;
    let has_slashes = text.split_once(':').is_some_and(|(_, rest)| rest.starts_with("//"));
    match (url.scheme(), url.host_str()) {
        ("file", None) if has_slashes && !root.is_root() => {
            let client = LocalFileSystem::new().with_fsync(true).with_automatic_cleanup(true);
            Ok(Location { client: Arc::new(client), checksum_client: None, root, directory: url.to_file_path().ok() })
        }
        ("s3", Some(bucket)) if url.port().is_none() => {
            let builder = s3(bucket, access, retries)?;
            let checksum_client = Some(build(builder.clone().with_checksum_algorithm(Checksum::SHA256))?);
            Ok(Location { client: build(builder)?, checksum_client, root, directory: None })
        }
        _ => Err(invalid(format!("the backup URL must be {FORMS}"))),
    }
}

fn s3(bucket: &str, access: &Access, retries: Retries) -> Result<AmazonS3Builder> {
    let is_name =
        |text: &str| !text.is_empty() && text.bytes().all(|b| b.is_ascii_alphanumeric() || b"-._".contains(&b));
    let region = access.region.as_deref().unwrap_or("us-east-1");
    if !is_name(bucket) || !is_name(region) {
        return Err(invalid("the names of the S3 bucket and region may have only letters, digits, '-', '.' and '_'"));
    }
    let mut builder = with_credentials(AmazonS3Builder::new(), &access.credentials)?
        .with_bucket_name(bucket)
        .with_region(region)
        .with_retry(retries.config());
    // The default timeout for a whole request would abort the download of a large image.
    let mut options = ClientOptions::new().with_timeout_disabled().with_read_timeout(STALL_TIMEOUT);
    if let Some(endpoint) = &access.endpoint {
        const FORMS: &str = "https://HOST[:PORT] or http://HOST[:PORT]";
        let endpoint = parse(endpoint, "the S3 endpoint", FORMS)?;
        match endpoint.scheme() {
            "https" => {}
            // Skip the system's CAs unless they are needed, because loading them fails on a machine that has none. With
            // an HTTP endpoint, only fetching role credentials may use TLS.
            "http" => {
                let needs_tls = matches!(access.credentials, Credentials::Instance);
                options = options.with_allow_http(true).with_no_system_certificates(!needs_tls);
            }
            _ => return Err(invalid(format!("the S3 endpoint must be {FORMS}"))),
        }
        builder = builder.with_endpoint(endpoint.as_str());
    }
    if let Some(path) = &access.ca_file {
        let authorities = Authorities::read(Source("the S3 CA file", path)).map_err(|why| invalid(why.to_string()))?;
        options = options.with_no_system_certificates(true);
        for der in authorities.certificates() {
            options =
                options.with_root_certificate(Certificate::from_der(der).map_err(|why| invalid(why.to_string()))?);
        }
    }
    // reqwest panics without a default crypto provider. This call fails only if one is already installed.
    let _ = tokio_rustls::rustls::crypto::ring::default_provider().install_default();
    Ok(builder.with_client_options(options))
}

fn build(builder: AmazonS3Builder) -> Result<Arc<dyn ObjectStore>> {
    Ok(Arc::new(builder.build().map_err(|error| invalid(format!("cannot create the S3 client: {}", causes(&error))))?))
}

/// Adds the credentials. A builder without keys would query the metadata service, which is allowed only for `Instance`.
fn with_credentials(builder: AmazonS3Builder, credentials: &Credentials) -> Result<AmazonS3Builder> {
    match credentials {
        Credentials::None => Err(invalid(
            "an s3:// URL needs credentials: an access key ID and a secret access key, or 'instance' for the machine's role",
        )),
        Credentials::Keys { access_key_id, secret_access_key, session_token } => {
            // Allow only printable ASCII, because the key ID and the token are sent in HTTP headers.
            if credentials.secrets().iter().any(|it| it.is_empty() || !it.bytes().all(|b| b.is_ascii_graphic())) {
                return Err(invalid("an S3 key or token is empty, or contains a space or a character outside ASCII"));
            }
            let builder = builder.with_access_key_id(access_key_id).with_secret_access_key(secret_access_key);
            Ok(session_token.iter().fold(builder, AmazonS3Builder::with_token))
        }
        Credentials::Instance => {
            let set = ROLE_VARIABLES.iter().filter_map(|(name, key)| Some((*key, std::env::var(name).ok()?)));
            Ok(set.fold(builder, |builder, (key, value)| builder.with_config(key, value)))
        }
    }
}

/// Formats an error with any causes that its own text omits, such as a refused connection or an unknown CA.
pub(super) fn causes(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    for cause in std::iter::successors(error.source(), |error| error.source()).map(ToString::to_string) {
        if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    text
}
