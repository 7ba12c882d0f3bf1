//! Parses the shebang line of scripts and libraries, and their flags.

pub(super) const BAD_NAME: &str =
    "Library names can only contain letters, numbers, or underscores(_) and must be at least one character long";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScriptFlags(u8);

/// The flag names, indexed by bit position.
const NAMES: [&str; 5] = ["no-writes", "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys"];

impl ScriptFlags {
    pub(crate) const NO_WRITES: Self = Self(1);
    /// The script may write while memory usage is above `maxmemory`.
    pub(crate) const ALLOW_OOM: Self = Self(1 << 1);
    /// The script is rejected in a cluster.
    pub(crate) const NO_CLUSTER: Self = Self(1 << 3);
    /// On a member port, the script may access keys in several slots.
    pub(crate) const ALLOW_CROSS_SLOT_KEYS: Self = Self(1 << 4);
    /// The script declares its flags, possibly none. Otherwise the flags do not tell whether it writes.
    pub(crate) const DECLARED: Self = Self(1 << 7);

    pub(super) fn named(name: &[u8]) -> Option<Self> {
        NAMES.iter().position(|other| other.as_bytes() == name).map(|bit| Self(1 << bit))
    }

    pub(super) fn or(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    pub(crate) fn has(self, flag: Self) -> bool {
        self.0 & flag.0 != 0
    }

    pub(crate) fn names(self) -> impl Iterator<Item = &'static str> {
        NAMES.into_iter().enumerate().filter(move |(bit, _)| self.0 >> bit & 1 == 1).map(|(_, name)| name)
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Declaration {
    /// The function's name as registered. FCALL matches it ignoring case.
    pub(crate) name: String,
    pub(crate) description: Option<Vec<u8>>,
    pub(crate) flags: ScriptFlags,
}

/// Validates the name of a library or function.
pub(super) fn name_of(name: &[u8]) -> Option<String> {
    let is_valid = !name.is_empty() && name.iter().all(|&byte| byte.is_ascii_alphanumeric() || byte == b'_');
    is_valid.then(|| String::from_utf8_lossy(name).into_owned())
}

/// Splits a text into its shebang line, without `#!` and quotes, and its code. The code starts with the line break, so
/// that Lua's line numbers match the text.
pub(super) fn split(text: &[u8]) -> Option<(String, &[u8])> {
    let text = text.strip_prefix(b"#!")?;
    let (line, code) = text.split_at(memchr::memchr(b'\n', text)?);
    Some((String::from_utf8_lossy(line).replace(['"', '\''], ""), code))
}

/// Splits a shebang line into the engine and the options.
fn words(line: &str) -> (&str, impl Iterator<Item = &str>) {
    let (engine, options) = line.split_once(char::is_whitespace).unwrap_or((line, ""));
    (engine, options.split_whitespace())
}

pub(super) fn flags_of_script(text: &[u8]) -> Result<ScriptFlags, String> {
    if !text.starts_with(b"#!") {
        return Ok(ScriptFlags::default());
    }
    let (line, _) = split(text).ok_or("ERR Invalid script shebang")?;
    let (engine, options) = words(&line);
    if engine != "lua" {
        return Err(format!("ERR Unexpected engine in script shebang: #!{engine}"));
    }
    let mut flags = ScriptFlags::DECLARED;
    for option in options {
        let names = option.strip_prefix("flags=").ok_or_else(|| format!("ERR Unknown lua shebang option: {option}"))?;
        for name in names.split_terminator(',') {
            let unknown = || format!("ERR Unexpected flag in script shebang: {name}");
            flags = flags.or(ScriptFlags::named(name.as_bytes()).ok_or_else(unknown)?);
        }
    }
    Ok(flags)
}

pub(super) fn name_of_library(text: &[u8]) -> Result<String, String> {
    if !text.starts_with(b"#!") {
        return Err("ERR Missing library metadata".to_owned());
    }
    let (line, _) = split(text).ok_or("ERR Invalid library metadata")?;
    let (engine, options) = words(&line);
    let mut name = None;
    for option in options {
        let value = option.split_once('=').filter(|(key, _)| key.eq_ignore_ascii_case("name"));
        let (_, value) = value.ok_or_else(|| format!("ERR Invalid metadata value given: {option}"))?;
        if name.replace(value).is_some() {
            return Err("ERR Invalid metadata value, name argument was given multiple times".to_owned());
        }
    }
    let name = name_of(name.ok_or("ERR Library name was not given")?.as_bytes()).ok_or(format!("ERR {BAD_NAME}"))?;
    if engine.eq_ignore_ascii_case("lua") { Ok(name) } else { Err(format!("ERR Engine '{engine}' not found")) }
}
