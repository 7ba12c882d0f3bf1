//! The location of the archive, and the credentials for it.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, anyhow, bail};
use clap::builder::ValueParser;
use clap::{Arg, ArgAction, ArgMatches};
use tempfile::TempDir;
use tokio::runtime::Runtime;

use super::orders;
use crate::backup::{Access, Archive, Credentials, Keys};
use crate::cli::Node;
use crate::cli::pipeline::Pipeline;
use crate::disk::text;
use crate::runtime::start_threads;

const THREADS: usize = 2;
const SECRET_VARIABLE: &str = "AWS_SECRET_ACCESS_KEY";

/// The archive options from the command line. The S3 secret and the encryption keys are read only in `open`.
#[derive(Debug)]
pub(super) struct Storage {
    /// If `None`, the `backup-url` of `node` is used.
    url: Option<String>,
    node: Option<Node>,
    endpoint: Option<String>,
    region: Option<String>,
    ca_file: Option<PathBuf>,
    access_key_id: Option<String>,
    secret_file: Option<PathBuf>,
    uses_instance: bool,
    key_file: Option<PathBuf>,
}

impl Storage {
    pub(super) fn arguments() -> impl IntoIterator<Item = Arg> {
        let option = |name: &'static str, value: &'static str, help: &'static str| {
            Arg::new(name).long(name).value_name(value).help(help).hide_env_values(true)
        };
        let file = |name, help| option(name, "FILE", help).value_parser(ValueParser::path_buf());
        let keys =
            file("encryption-key-file", "File with the keys of an encrypted archive").env("KVORUM_BACKUP_KEY_FILE");
        let instance = Arg::new("s3-instance-credentials")
            .long("s3-instance-credentials")
            .action(ArgAction::SetTrue)
            .help("Get credentials from the cloud's instance metadata service");
        [
            option("s3-endpoint", "URL", "Endpoint of an S3-compatible service").env("AWS_ENDPOINT_URL"),
            option("s3-region", "NAME", "Region of the bucket").env("AWS_REGION"),
            file("s3-ca-cert-file", "CA certificate to verify the endpoint with"),
            option("s3-access-key-id", "ID", "Access key ID").env("AWS_ACCESS_KEY_ID"),
            file("s3-secret-access-key-file", "File with the secret access key, instead of AWS_SECRET_ACCESS_KEY"),
            instance,
        ]
        .map(|arg| arg.help_heading("S3"))
        .into_iter()
        .chain([keys])
    }

    /// Reads the values of the options, and the operand `url`.
    pub(super) fn of(matches: &ArgMatches, node: Option<Node>) -> Self {
        let text = |name| matches.get_one::<String>(name).filter(|text| !text.is_empty()).cloned();
        let file = |name| matches.get_one::<PathBuf>(name).cloned();
        Self {
            url: text("url"),
            node,
            endpoint: text("s3-endpoint"),
            region: text("s3-region"),
            ca_file: file("s3-ca-cert-file"),
            access_key_id: text("s3-access-key-id"),
            secret_file: file("s3-secret-access-key-file"),
            key_file: file("encryption-key-file"),
            uses_instance: matches.get_flag("s3-instance-credentials"),
        }
    }

    /// Opens the archive, and returns it with a runtime to read it on.
    pub(super) fn open(&self) -> anyhow::Result<(Runtime, Archive)> {
        let url = match (&self.url, &self.node) {
            (Some(url), _) => url.clone(),
            (None, Some(node)) => orders::url(node).map_err(|error| anyhow!("{error}; pass the archive's URL"))?,
            (None, None) => bail!("the archive's URL is empty"),
        };
        let is_s3 = url.get(..3).is_some_and(|scheme| scheme.eq_ignore_ascii_case("s3:"));
        let mut access = if is_s3 { self.access()? } else { Access::default() };
        access.keys = self.key_file.as_deref().map(Keys::read).transpose()?.unwrap_or_default();
        let runtime = start_threads("kvorum-backup", THREADS)?;
        let archive = runtime.block_on(Archive::connect(&url, &access))?;
        Ok((runtime, archive))
    }

    fn access(&self) -> anyhow::Result<Access> {
        let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
        let (secret, session_token) = match &self.secret_file {
            Some(path) => (Some(read_secret(path)?), None),
            None => (variable(SECRET_VARIABLE), variable("AWS_SESSION_TOKEN")),
        };
        let credentials = match (self.access_key_id.clone(), secret) {
            _ if self.uses_instance => Credentials::Instance,
            (Some(access_key_id), Some(secret_access_key)) => {
                Credentials::Keys { access_key_id, secret_access_key, session_token }
            }
            _ => bail!(
                "S3 needs credentials: set AWS_ACCESS_KEY_ID and {SECRET_VARIABLE}, or pass --s3-access-key-id and \
                 --s3-secret-access-key-file, or --s3-instance-credentials"
            ),
        };
        let (mut endpoint, mut region) = (self.endpoint.clone(), self.region.clone());
        // A URL taken from a node refers to that node's S3 endpoint, which need not be Amazon's.
        if let (None, None, Some(node)) = (&self.url, &endpoint, &self.node) {
            let mut connection = Pipeline::open(&node.address, &node.credentials)?;
            let configured = connection.setting("backup-s3-endpoint")?;
            let configured = configured.context("cannot read the node's backup-s3-endpoint; pass the archive's URL")?;
            endpoint = Some(configured).filter(|it| !it.is_empty());
            region = region.or(connection.setting("backup-s3-region")?.filter(|it| !it.is_empty()));
        }
        Ok(Access { endpoint, region, ca_file: self.ca_file.clone(), credentials, keys: Keys::default() })
    }
}

fn read_secret(path: &Path) -> anyhow::Result<String> {
    let text = text::read_secret(path).map_err(|error| anyhow!("{}: {error}", path.display()))?;
    let secret = text.trim();
    (!secret.is_empty()).then(|| secret.to_owned()).with_context(|| format!("{} is empty", path.display()))
}

/// Creates a temporary directory for a replay. It is deleted on drop.
pub(super) fn work_directory(parent: &Path) -> anyhow::Result<TempDir> {
    let made = tempfile::Builder::new().prefix("kvorum-restore-").tempdir_in(parent);
    made.map_err(|error| anyhow!("cannot create a work directory in {}: {error}; see --work-dir", parent.display()))
}
