//! `CONFIG REWRITE`: writes the current values to the configuration file.
//!
//! The new file has the old one's format, and replaces it atomically. See `redis/rewrite.rs` for Redis's format.
//!
//! A TOML file keeps its comments, its order, its keyspaces and any keys unknown to this version. A key is changed only
//! if its value differs from the server's. A setting that the file lacks is added only if it is not at its default, or
//! is pinned (`Settings::is_pinned`).

use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::Path;

use parking_lot::Mutex;
use toml_edit::{DocumentMut, Item, Value as TomlValue};

use super::bytes;
use super::error::RewriteError;
use super::redis::TEXT_MAX_BYTES;
use super::spec::{Kind, Value};
use super::store::Settings;
use super::table::{SETTINGS, Setting};
use super::toml::text_of;
use crate::disk::text;

impl Settings {
    pub fn rewrite_config_file(&self) -> Result<(), RewriteError> {
        self.rewrite(self.config_file().ok_or(RewriteError::NoFile)?)
    }

    /// Rewrites or creates a configuration file, so that loading it with the same defaults yields the current values.
    /// Start-only secrets other than `users` are not added.
    pub fn rewrite(&self, path: &Path) -> Result<(), RewriteError> {
        static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());
        let _turn = ONE_AT_A_TIME.lock();
        if fs::metadata(path).is_ok_and(|metadata| !metadata.is_file()) {
            return Err(io::Error::other("it is not a regular file").into());
        }
        let text = match text::read_file(path, TEXT_MAX_BYTES) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            Err(error) => return Err(error.into()),
        };
        let has_secret = SETTINGS.iter().any(|spec| {
            spec.sensitive && !self.is_never_rewritten(spec.setting) && !self.string(spec.setting).is_empty()
        });
        let replace = if has_secret { replace_private_file } else { replace_file };
        if self.is_redis_format {
            return Ok(replace(path, &self.rewrite_lines(path, &text)?)?);
        }
        let text = String::from_utf8(text).map_err(|error| RewriteError::Syntax(error.to_string()))?;
        let mut document: DocumentMut =
            text.parse().map_err(|error: toml_edit::TomlError| RewriteError::Syntax(error.message().to_owned()))?;
        self.update(&mut document);
        replace(path, document.to_string().as_bytes())?;
        Ok(())
    }

    fn update(&self, document: &mut DocumentMut) {
        for spec in SETTINGS.iter().filter(|spec| !self.is_never_rewritten(spec.setting)) {
            let now = self.value(spec.setting);
            // A structured setting may be given in part. The rest then comes from the default.
            let default = self.default_of(spec);
            let base = match &default {
                Value::Text(text) => text.as_str(),
                Value::Number(_) => "",
            };
            let mut written = false;
            for name in spec.names() {
                let key = document.iter().map(|(key, _)| key).find(|key| key.eq_ignore_ascii_case(name));
                let Some(key) = key.map(str::to_owned) else { continue };
                let Some(item) = document.get_mut(&key) else { continue };
                let in_file = text_of(item, spec, "").ok().and_then(|text| spec.parse(base, &text).ok());
                if in_file.as_ref() != Some(&now)
                    && let Some(value) = item.as_value_mut()
                {
                    let decor = value.decor().clone();
                    *value = toml_value(spec.kind, &now);
                    *value.decor_mut() = decor;
                }
                written = true;
            }
            let is_chosen = default != now || self.is_pinned(spec.setting);
            if !written && is_chosen && (!spec.is_node_secret() || spec.setting == Setting::Users) {
                document.insert(spec.name, Item::Value(toml_value(spec.kind, &now)));
            }
        }
    }
}

fn toml_value(kind: Kind, value: &Value) -> TomlValue {
    match (kind, value) {
        (Kind::Bool, Value::Number(number)) => (*number != 0).into(),
        (Kind::Enum(words), Value::Number(position)) => {
            let position = usize::try_from(*position).expect("positions are not negative");
            words[position].into()
        }
        (Kind::BytesOrPercent, Value::Number(percent @ ..0)) => format!("{}%", -percent).into(),
        (Kind::Bytes { .. } | Kind::BytesOrPercent, Value::Number(number)) => {
            let text = bytes::format(*number);
            if text.bytes().all(|byte| byte.is_ascii_digit()) { (*number).into() } else { text.into() }
        }
        (_, Value::Number(number)) => (*number).into(),
        (_, Value::Text(text)) => text.as_str().into(),
    }
}

/// Replaces a file atomically and durably: writes a temporary file next to it, syncs that, and renames it. The new file
/// inherits the old one's permissions. If there was none, only its owner may read it.
pub(crate) fn replace_file(path: &Path, content: &[u8]) -> io::Result<()> {
    replace(path, content, false)
}

/// Like [`replace_file`], for content with secrets. If all users could read the old file, only its owner may read the
/// new one. Access for only a group is deliberate, and stays.
pub(crate) fn replace_private_file(path: &Path, content: &[u8]) -> io::Result<()> {
    replace(path, content, true)
}

fn replace(path: &Path, content: &[u8], is_private: bool) -> io::Result<()> {
    // For a symbolic link, replace the target and not the link.
    let path = match path.canonicalize() {
        Ok(target) => target,
        Err(error) if error.kind() == io::ErrorKind::NotFound => std::path::absolute(path)?,
        Err(error) => return Err(error),
    };
    let directory = path.parent().ok_or_else(|| io::Error::from(io::ErrorKind::IsADirectory))?;
    // Created exclusively with mode 0600, and removed on an error.
    let mut file = tempfile::NamedTempFile::new_in(directory)?;
    inherit(file.as_file(), &path, is_private)?;
    file.write_all(content)?;
    file.as_file().sync_all()?;
    file.persist(&path)?;
    File::open(directory)?.sync_all()
}

/// Gives a new file the owner, group and mode of the file that it replaces, if any. Fails only on the mode.
pub(crate) fn inherit_permissions(new: &File, old: &Path) -> io::Result<()> {
    inherit(new, old, false)
}

fn inherit(new: &File, old: &Path, is_private: bool) -> io::Result<()> {
    const GROUP_BITS: u32 = 0o070;
    const OTHERS_BITS: u32 = 0o007;
    let Some(old) = fs::metadata(old).ok().filter(fs::Metadata::is_file) else { return Ok(()) };
    // Only root may change the owner, and only a group's members may choose that group. If the group cannot be kept,
    // the new group gets no more access than others had.
    let _ = fchown(new, Some(old.uid()), Some(old.gid())).or_else(|_| fchown(new, None, Some(old.gid())));
    let mode = old.mode() & if is_private && old.mode() & OTHERS_BITS != 0 { 0o700 } else { 0o777 };
    let as_others = (mode & !GROUP_BITS) | (mode & (mode << 3) & GROUP_BITS);
    new.set_permissions(Permissions::from_mode(if new.metadata()?.gid() == old.gid() { mode } else { as_others }))
}
