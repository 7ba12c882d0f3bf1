//! Reads, writes, lists and deletes objects by name, and converts the storage's errors to `ArchiveError`.

use std::fmt::Display;
use std::io;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Instant;

use futures_util::{StreamExt, stream};
use object_store::path::Path;
use object_store::{GetOptions, ObjectStore, ObjectStoreExt, PutMode, PutPayload};
use parking_lot::Mutex;

use super::access::{Access, Location, Retries, causes, locate};
use super::envelope::{Decoder, Encoder, Fault, KEY_ID_END_MAX_BYTES, key_id_in};
use super::error::{ArchiveError, Result};
use super::keys::Keys;
use super::names::{Name, parse_chain};
use super::objects::{ChainId, Origin};
use crate::codec::{self, Decode, Encode};
use crate::level::Level;
use crate::ordered::ColdSort;
use crate::runtime;
use crate::types::UnixMs;
use crate::types::text::one_line;

/// Maximum length of the cause that an error quotes.
const CAUSE_MAX_CHARS: usize = 600;

#[derive(Clone, Copy, Debug)]
pub(super) struct Listed {
    pub(super) name: Name,
    pub(super) bytes: u64,
    /// The time of the last write, by the storage's clock.
    pub(super) modified: UnixMs,
}

pub(super) struct Store {
    pub(super) location: Location,
    pub(super) url: String,
    secrets: Vec<String>,
    pub(super) keys: Keys,
    /// The end of the writer's lease, after which another server may be the writer.
    pub(super) lease_end: Mutex<Option<Instant>>,
    /// Tells a process without encryption keys whether other nodes encrypt the archive.
    pub(super) is_encrypted: OnceLock<Box<dyn Fn() -> bool + Send + Sync>>,
    /// Whether uploads carry a checksum header. A bucket with Object Lock requires one, while some other services
    /// reject it.
    sends_checksums: AtomicBool,
}

/// Starts `work` immediately, on a thread for blocking work.
pub(super) fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> impl Future<Output = T> {
    let task = runtime::run_blocking(work);
    async move {
        match task.await.map_err(tokio::task::JoinError::try_into_panic) {
            Ok(value) => value,
            Err(Ok(panic)) => std::panic::resume_unwind(panic),
            // The runtime is shutting down, and will drop this task too.
            Err(Err(_)) => std::future::pending().await,
        }
    }
}

pub(super) fn encode(value: &impl Encode) -> Result<Vec<u8>> {
    codec::encode(value).map_err(|_| ArchiveError::Invalid("a value that has no encoding"))
}

/// Decodes a value and an optional extension after it. Objects of earlier feature levels lack the extension.
pub(super) fn decode_extended<T: Decode<()>, E: Decode<()>>(bytes: &[u8]) -> io::Result<(T, Option<E>)> {
    codec::decode::<(T, E)>(bytes)
        .map(|(value, more)| (value, Some(more)))
        .or_else(|_| Ok((codec::decode(bytes)?, None)))
}

/// Removes secrets from an error text. Some S3 errors echo the signed request, including the key ID and token, so only
/// their code and message are kept.
pub(super) fn without_secrets(text: &str, secrets: &[String]) -> String {
    let element = |name: &str| Some(text.split_once(&format!("<{name}>"))?.1.split_once('<')?.0);
    let mut text = match text.find("<?xml").or_else(|| text.find("<Error")) {
        Some(at) => format!("{}{}: {}", &text[..at], element("Code").unwrap_or(""), element("Message").unwrap_or("")),
        None => text.to_owned(),
    };
    for secret in secrets {
        text = text.replace(secret, "(redacted)");
    }
    one_line(text.chars().take(CAUSE_MAX_CHARS).collect::<String>()).to_string()
}

impl Store {
    pub(super) fn open(url: &str, access: &Access, retries: Retries) -> Result<Self> {
        let location = locate(url, access, retries)?;
        let secrets = if location.directory.is_some() { Vec::new() } else { access.credentials.secrets() };
        Ok(Self {
            location,
            url: one_line(url.trim_end_matches('/')).to_string(),
            secrets,
            keys: access.keys.clone(),
            lease_end: Mutex::default(),
            is_encrypted: OnceLock::new(),
            sends_checksums: AtomicBool::new(false),
        })
    }

    /// Fails if this process must not modify an object now, because of the encryption settings or an expired lease.
    /// The objects about the owner may be written without the lease, because they acquire or renew it.
    pub(super) fn check_writable(&self, name: Name) -> Result<()> {
        let cause = if self.keys.is_empty() && self.is_encrypted.get().is_some_and(|is_encrypted| is_encrypted()) {
            "the archive is encrypted, and this server has no backup-encryption-key-file".to_owned()
        } else if !name.is_about_owner() && self.lease_end.lock().is_some_and(|end| !end.elapsed().is_zero()) {
            "this server has not been able to confirm that it is still the archive's writer".to_owned()
        } else {
            return Ok(());
        };
        Err(ArchiveError::Storage { action: "write", object: self.url_of(name), cause })
    }

    pub(super) fn client(&self) -> &dyn ObjectStore {
        &*self.location.client
    }

    /// Returns the client for an upload, and a function to call with its error. If the error is about checksums, that
    /// function switches later uploads to the other client and returns true.
    pub(super) fn uploader(&self) -> (&dyn ObjectStore, impl Fn(&object_store::Error) -> bool) {
        let (sends, with_checksums) = (self.sends_checksums.load(Relaxed), self.location.checksum_client.as_deref());
        let switches = move |error: &object_store::Error| {
            let text = causes(error).to_ascii_lowercase();
            let is_about_checksums = ["invalidrequest", "checksum", "content-md5"].iter().any(|it| text.contains(it));
            if is_about_checksums {
                self.sends_checksums.store(!sends, Relaxed);
            }
            is_about_checksums
        };
        (with_checksums.filter(|_| sends).unwrap_or(self.client()), switches)
    }

    async fn upload(&self, name: Name, bytes: &PutPayload, mode: PutMode) -> object_store::Result<()> {
        let ((client, switches), path) = (self.uploader(), self.path(name));
        match client.put_opts(&path, bytes.clone(), mode.clone().into()).await {
            Err(error) if switches(&error) => self.uploader().0.put_opts(&path, bytes.clone(), mode.into()).await,
            done => done,
        }
        .map(drop)
    }

    pub(super) fn path(&self, name: impl Display) -> Path {
        name.to_string().split('/').fold(self.location.root.clone(), |path, part| path.join(part))
    }

    pub(super) fn url_of(&self, name: impl Display) -> String {
        format!("{}/{name}", self.url)
    }

    pub(super) fn failed(
        &self,
        action: &'static str,
        name: impl Display,
        error: &dyn std::error::Error,
    ) -> ArchiveError {
        ArchiveError::Storage {
            action,
            object: self.url_of(name),
            cause: without_secrets(&causes(error), &self.secrets),
        }
    }

    pub(super) fn unreadable(&self, name: Name, error: &object_store::Error) -> ArchiveError {
        match error {
            object_store::Error::NotFound { .. } if !causes(error).contains("NoSuchBucket") => self.missing(name),
            _ => self.failed("read", name, error),
        }
    }

    pub(super) fn missing(&self, name: Name) -> ArchiveError {
        ArchiveError::Missing(self.url_of(name))
    }

    pub(super) fn damaged(&self, name: Name, reason: impl Display) -> ArchiveError {
        ArchiveError::Damaged { object: self.url_of(name), reason: reason.to_string() }
    }

    pub(super) fn fault(&self, name: Name, fault: Fault) -> ArchiveError {
        match fault {
            Fault::Damaged(reason) => self.damaged(name, reason),
            Fault::TooNew { build, reason } => ArchiveError::TooNew { object: self.url_of(name), build, reason },
            Fault::NoKey(id) => ArchiveError::NoKey(format!("{} (key ID {id})", self.url_of(name))),
            Fault::Read(error) => self.failed("read", name, &error),
            Fault::Write(source) => ArchiveError::Local { object: self.url_of(name), source },
        }
    }

    /// Writes an object without a multipart upload, and returns its size. With [`PutMode::Create`], an existing object
    /// is kept, provided that the service supports conditional writes.
    pub(super) async fn put(
        &self,
        name: Name,
        mode: PutMode,
        write: impl FnOnce(&mut dyn io::Write) -> io::Result<()> + Send + 'static,
    ) -> Result<u64> {
        let (keys, mut origin) = (self.keys.clone(), Origin::of_this_build());
        if name.is_about_owner() {
            // A build rejects objects of a later level, and a replaced writer of 0.8.0 must read its fence.
            origin.level = origin.level.min(Level::TAKE_OVERS.0);
        }
        let wrap = move || {
            let mut encoder = Encoder::new(Vec::new(), &name.to_string(), &origin, &[], &keys)?;
            write(&mut encoder)?;
            encoder.finish()
        };
        let bytes = blocking(wrap).await.map_err(|error| self.failed("encode", name, &error))?;
        self.check_writable(name)?;
        let (size, may_exist) = (bytes.len() as u64, mode == PutMode::Create);
        let bytes = PutPayload::from(bytes);
        let uploaded = match self.upload(name, &bytes, mode).await {
            Err(error) if may_exist && causes(&error).replace(' ', "").contains("NotImplemented") => {
                self.upload(name, &bytes, PutMode::Overwrite).await
            }
            uploaded => uploaded,
        };
        match uploaded {
            Ok(()) => Ok(size),
            Err(object_store::Error::AlreadyExists { .. }) if may_exist => Ok(size),
            Err(error) => Err(self.failed("write", name, &error)),
        }
    }

    pub(super) async fn put_bytes(&self, name: Name, body: Vec<u8>) -> Result<()> {
        self.put(name, PutMode::Overwrite, move |out| out.write_all(&body)).await.map(drop)
    }

    /// Reads a whole object into memory and returns its verified body.
    pub(super) async fn get(&self, name: Name) -> Result<(Vec<u8>, Origin)> {
        let read = async { self.client().get(&self.path(name)).await?.bytes().await };
        let bytes = read.await.map_err(|error| self.unreadable(name, &error))?;
        let keys = self.keys.clone();
        let unwrap = move || {
            let (mut decoder, mut body) = (Decoder::new(&bytes[..]), Vec::new());
            let header = decoder.header(&name.to_string(), &keys)?;
            decoder.body(&mut body).map(|()| (body, header.origin))
        };
        blocking(unwrap).await.map_err(|fault| self.fault(name, fault))
    }

    pub(super) async fn value<T: Decode<()>>(&self, name: Name) -> Result<T> {
        codec::decode(&self.get(name).await?.0).map_err(|error| self.damaged(name, error))
    }

    pub(super) async fn optional<T: Decode<()>>(&self, name: Name) -> Result<Option<T>> {
        match self.value(name).await {
            Err(ArchiveError::Missing(_)) => Ok(None),
            other => other.map(Some),
        }
    }

    /// Reads a value and the optional extension after it. Returns `None` if the object does not exist.
    pub(super) async fn extended<T: Decode<()>, E: Decode<()>>(&self, name: Name) -> Result<Option<(T, Option<E>)>> {
        match self.get(name).await {
            Err(ArchiveError::Missing(_)) => Ok(None),
            read => decode_extended(&read?.0).map(Some).map_err(|error| self.damaged(name, error)),
        }
    }

    /// Returns the ID of an object's encryption key, or `None` if it is not encrypted.
    pub(super) async fn key_id_of(&self, name: Name) -> Result<Option<String>> {
        let options = GetOptions { range: Some((0..KEY_ID_END_MAX_BYTES).into()), ..GetOptions::default() };
        let read = async { self.client().get_opts(&self.path(name), options).await?.bytes().await };
        key_id_in(&read.await.map_err(|error| self.unreadable(name, &error))?)
            .map_err(|error| self.damaged(name, error))
    }

    pub(super) async fn require(&self, name: Name) -> Result<()> {
        self.client().head(&self.path(name)).await.map(drop).map_err(|error| self.unreadable(name, &error))
    }

    fn relative<'a>(&self, path: &'a Path) -> Option<&'a str> {
        Some(path.as_ref().strip_prefix(self.location.root.as_ref())?.trim_start_matches('/'))
    }

    /// Lists the objects under `folder` whose first number is at least `from`. Sorts them, because a directory is
    /// listed in no particular order.
    pub(super) async fn list(&self, folder: String, from: u64) -> Result<Vec<Listed>> {
        let prefix = self.path(&folder);
        let mut listing = match from.checked_sub(1) {
            // '~' sorts after every character that can follow a number in a name.
            Some(before) => {
                let offset = Path::parse(format!("{prefix}/{before:020}~"));
                self.client().list_with_offset(Some(&prefix), &offset.map_err(|it| self.failed("list", &folder, &it))?)
            }
            None => self.client().list(Some(&prefix)),
        };
        let mut objects = Vec::new();
        while let Some(object) = listing.next().await {
            let object = object.map_err(|error| self.failed("list", &folder, &error))?;
            if let Some(name) = self.relative(&object.location).and_then(Name::parse) {
                let modified = UnixMs(object.last_modified.timestamp_millis());
                objects.push(Listed { name, bytes: object.size, modified });
            }
        }
        objects.cold_sort_by_key(|object| object.name);
        Ok(objects)
    }

    /// Returns the names of the folders directly under `folder`.
    pub(super) async fn folders(&self, folder: String) -> Result<Vec<String>> {
        let prefix = if folder.is_empty() { self.location.root.clone() } else { self.path(&folder) };
        let listing = self.client().list_with_delimiter(Some(&prefix)).await;
        let folders = listing.map_err(|error| self.failed("list", &folder, &error))?.common_prefixes;
        Ok(folders.iter().filter_map(Path::filename).map(str::to_owned).collect())
    }

    pub(super) async fn chains(&self) -> Result<Vec<ChainId>> {
        Ok(self.folders(String::new()).await?.iter().filter_map(|name| parse_chain(name)).collect())
    }

    /// Deletes objects. One that is already gone counts as deleted.
    pub(super) async fn delete(&self, folder: &str, names: &[Name]) -> Result<()> {
        names.first().map_or(Ok(()), |name| self.check_writable(*name))?;
        let paths: Vec<_> = names.iter().map(|name| Ok(self.path(name))).collect();
        let mut results = self.client().delete_stream(stream::iter(paths).boxed());
        while let Some(result) = results.next().await {
            match result {
                Ok(_) | Err(object_store::Error::NotFound { .. }) => {}
                Err(error) => return Err(self.failed("delete from", folder, &error)),
            }
        }
        Ok(())
    }
}
