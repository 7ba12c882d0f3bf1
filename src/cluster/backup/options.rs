//! Reads and validates the `backup-*` settings. Nothing here contacts the storage.

use std::time::Duration;

use crate::backup::{Access, Archive, ArchiveError, Credentials, Keys};
use crate::disk::text;
use crate::settings::{Setting, Settings, minute_of_day};

#[derive(Clone, Debug)]
pub struct Options {
    pub(crate) url: String,
    /// Whether the log is archived between full backups.
    pub(crate) is_continuous: bool,
    pub(crate) mark_interval: Duration,
    /// The interval between uploads of segments and marks.
    pub(crate) upload_interval: Duration,
    pub(super) full_interval_ms: Option<i64>,
    /// The time of day of full backups, in ms since midnight UTC.
    pub(super) full_at_ms: Option<i64>,
    pub(super) retention: Option<Duration>,
}

/// A valid configuration with a `backup-url`.
pub(crate) struct Configured {
    pub(super) archive: Archive,
    pub(super) options: Options,
}

/// Why the settings cannot be used. No message contains a secret.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OptionsError {
    #[error("backup-url requires 'appendonly yes' or save points")]
    NotDurable,
    #[error("backup-full-at requires a backup-full-interval above 0")]
    NoSchedule,
    #[error("{0} and {0}-file are both set: set only one of them")]
    Twice(&'static str),
    #[error("an s3:// backup-url requires {0} or {0}-file, or another value of backup-s3-credentials")]
    NoKey(&'static str),
    #[error("'backup-s3-credentials environment' requires the environment variable {0}")]
    NoVariable(&'static str),
    #[error("{0} is used only with 'backup-s3-credentials explicit'")]
    Unused(&'static str),
    #[error("cannot read {path} (setting {name}-file): {why}")]
    File { name: &'static str, path: String, why: std::io::Error },
    /// The key has characters that cannot be sent in an HTTP header.
    #[error("{0} must be one word of printable ASCII characters")]
    BadKey(&'static str),
    #[error("cannot use backup-url: {0}")]
    Archive(ArchiveError),
}

impl Configured {
    /// Reads the settings. Returns `None` without a `backup-url`.
    ///
    /// # Errors
    /// See [`OptionsError`].
    pub(crate) fn load(settings: &Settings) -> Result<Option<Self>, OptionsError> {
        let url = settings.string(Setting::BackupUrl);
        if url.is_empty() {
            return Ok(None);
        }
        if !settings.is_durable() {
            return Err(OptionsError::NotDurable);
        }
        let seconds = |setting| Some(settings.unsigned(setting)).filter(|it| *it > 0).map(Duration::from_secs);
        let full_interval_ms = seconds(Setting::BackupFullInterval).map(|interval| interval.as_millis() as i64);
        let full_at_ms = minute_of_day(&settings.string(Setting::BackupFullAt)).map(|at| i64::from(at) * 60_000);
        if full_at_ms.is_some() && full_interval_ms.is_none() {
            return Err(OptionsError::NoSchedule);
        }
        let mut access = if is_s3(&url) { access(settings)? } else { Access::default() };
        if !settings.string(Setting::BackupEncryptionKeyFile).is_empty() {
            access.keys =
                Keys::read(&settings.path(Setting::BackupEncryptionKeyFile)).map_err(OptionsError::Archive)?;
        }
        let archive = Archive::open(&url, &access).map_err(OptionsError::Archive)?;
        let options = Options {
            url: archive.url().trim_end_matches('/').to_owned(),
            is_continuous: settings.bool(Setting::BackupContinuous),
            mark_interval: Duration::from_millis(settings.unsigned(Setting::BackupMarkIntervalMs)),
            upload_interval: Duration::from_millis(settings.unsigned(Setting::BackupUploadIntervalMs)),
            full_interval_ms,
            full_at_ms,
            retention: seconds(Setting::BackupRetention),
        };
        Ok(Some(Self { archive, options }))
    }
}

pub(super) fn is_s3(url: &str) -> bool {
    url.get(..3).is_some_and(|scheme| scheme.eq_ignore_ascii_case("s3:"))
}

fn access(settings: &Settings) -> Result<Access, OptionsError> {
    let text = |setting| Some(settings.string(setting).to_string()).filter(|text| !text.is_empty());
    Ok(Access {
        endpoint: text(Setting::BackupS3Endpoint),
        region: text(Setting::BackupS3Region),
        ca_file: text(Setting::BackupS3CaCertFile).map(|_| settings.path(Setting::BackupS3CaCertFile)),
        credentials: credentials(settings)?,
        keys: Keys::default(),
    })
}

fn credentials(settings: &Settings) -> Result<Credentials, OptionsError> {
    let (id_name, secret_name) =
        (Setting::BackupS3AccessKeyId.spec().name, Setting::BackupS3SecretAccessKey.spec().name);
    let id = key(settings, Setting::BackupS3AccessKeyId, Setting::BackupS3AccessKeyIdFile)?;
    let secret = key(settings, Setting::BackupS3SecretAccessKey, Setting::BackupS3SecretAccessKeyFile)?;
    let variable = |name| word(name, &std::env::var(name).unwrap_or_default());
    let required = |name| variable(name)?.ok_or(OptionsError::NoVariable(name));
    match settings.word(Setting::BackupS3Credentials) {
        "explicit" => Ok(Credentials::Keys {
            access_key_id: id.ok_or(OptionsError::NoKey(id_name))?,
            secret_access_key: secret.ok_or(OptionsError::NoKey(secret_name))?,
            session_token: None,
        }),
        _ if id.is_some() => Err(OptionsError::Unused(id_name)),
        _ if secret.is_some() => Err(OptionsError::Unused(secret_name)),
        "instance" => Ok(Credentials::Instance),
        _ => Ok(Credentials::Keys {
            access_key_id: required("AWS_ACCESS_KEY_ID")?,
            secret_access_key: required("AWS_SECRET_ACCESS_KEY")?,
            session_token: variable("AWS_SESSION_TOKEN")?,
        }),
    }
}

/// Reads an S3 key from its setting or from its file.
fn key(settings: &Settings, value: Setting, file: Setting) -> Result<Option<String>, OptionsError> {
    let (name, text) = (value.spec().name, settings.string(value));
    if settings.string(file).is_empty() {
        return word(name, &text);
    }
    if !text.is_empty() {
        return Err(OptionsError::Twice(name));
    }
    let path = settings.path(file);
    let unreadable = |why| OptionsError::File { name, path: path.display().to_string(), why };
    let key = word(name, &text::read_secret(&path).map_err(unreadable)?)?;
    key.map(Some).ok_or_else(|| unreadable(std::io::Error::other("the file is empty")))
}

/// Strips surrounding whitespace from a key. Returns `None` if nothing is left.
fn word(name: &'static str, text: &str) -> Result<Option<String>, OptionsError> {
    let word = text.trim();
    if !word.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(OptionsError::BadKey(name));
    }
    Ok(Some(word.to_owned()).filter(|word| !word.is_empty()))
}
