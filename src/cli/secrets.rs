//! Keeps passwords on the command line out of the process list and out of usage errors.

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue};

use super::import::url::is_url;
use crate::settings::Setting;

/// Returns whether a flag, given without its dashes, takes a secret.
fn is_secret_flag(name: &[u8]) -> bool {
    let setting = str::from_utf8(name).ok().and_then(Setting::named);
    name == b"password" || name == b"source-password" || setting.is_some_and(|setting| setting.spec().sensitive)
}

fn has_credentials(url: &[u8]) -> bool {
    let text = String::from_utf8_lossy(url).to_ascii_lowercase();
    // The query may be percent-encoded, as in `auth%5B%5D=`.
    let mut options = text.split(['?', '&', ',', ';']).filter_map(|part| part.split_once('='));
    text.contains('@') || options.any(|(name, _)| name.contains("pass") || name.contains("auth"))
}

/// Finds the arguments that contain a secret. Returns the index of each, and the offset at which the secret starts.
fn find(args: &[OsString]) -> Vec<(usize, usize)> {
    let mut found = Vec::new();
    // Except in `kvorum server`, `--user` takes only a name, which is no secret.
    let is_server = args.iter().take(2).any(|arg| arg == "server");
    let is_secret_directive =
        |name: &[u8]| name.eq_ignore_ascii_case(b"user") || name.eq_ignore_ascii_case(b"rename-command");
    let (mut needs_value, mut takes_more) = (false, false);
    for (index, arg) in args.iter().map(|arg| arg.as_encoded_bytes()).enumerate() {
        let flag = arg.strip_prefix(b"--");
        // A flag's first value may itself begin with dashes.
        if std::mem::take(&mut needs_value) || (takes_more && flag.is_none()) {
            found.push((index, 0));
        } else if is_url(arg) && has_credentials(arg) {
            found.push((index, "redis".len()));
        }
        let Some(flag) = flag else { continue };
        let name = flag.split(|byte| b"= \t".contains(byte)).next().unwrap_or(flag);
        let is_secret = is_secret_flag(name) || (is_server && is_secret_directive(name));
        needs_value = is_secret && name.len() == flag.len();
        // `--password` takes exactly one value. The words after it are operands, such as the file to import.
        takes_more = is_secret && !name.ends_with(b"password");
        if is_secret && !needs_value {
            found.push((index, "--".len() + name.len() + 1));
        }
    }
    found
}

/// Overwrites the secrets in the process's arguments, which every user of the machine can read in `/proc`. `args` is a
/// copy of those arguments. Must be called before any thread is started.
pub fn hide_from_process_list(args: &[OsString]) {
    if !find(args).into_iter().all(|(index, offset)| argv::overwrite(index, offset)) {
        super::terminal::print_error("kvorum: warning: a secret on the command line is visible in the process list\n");
    }
}

/// Renders an error with passwords redacted. An error may quote an argument as a file name or an address, and that
/// argument may contain a password.
pub fn without_passwords(error: impl std::fmt::Display, args: &[OsString]) -> String {
    let mut text = error.to_string();
    for arg in args.iter().map(|arg| arg.to_string_lossy()) {
        let authority = arg.split_once("//").map_or(&arg[..], |(_, rest)| rest);
        if let Some(password) =
            authority.find(':').zip(authority.rfind('@')).and_then(|(at, end)| authority.get(at..=end))
        {
            text = text.replace(password, ":(redacted)@");
        }
        let lower_case = arg.to_ascii_lowercase();
        for name in ["password=", "password =", "pass=", "auth=", "auth[", "auth%5b", "requirepass ", "masterauth "] {
            if let Some(at) = lower_case.find(name).filter(|at| at + name.len() < arg.len()) {
                text = text.replace(&arg[at..], &format!("{name}(redacted)"));
            }
        }
    }
    text
}

/// Renders a usage error, without quoting an argument that may be part of a secret.
pub fn usage_error(error: &clap::Error, args: &[OsString]) -> String {
    let quotes_secret = match error.get(ContextKind::InvalidArg) {
        Some(ContextValue::String(quoted)) if error.kind() == clap::error::ErrorKind::UnknownArgument => {
            // clap reports `-abc` as `-a`, and `--abc=d` as `--abc`.
            find(args).iter().any(|&(index, _)| args[index].to_string_lossy().starts_with(quoted.as_str()))
        }
        _ => false,
    };
    if !quotes_secret {
        return without_passwords(error.render(), args);
    }
    "error: unexpected argument after a flag that takes a secret\n\n  \
     tip: write --FLAG=VALUE, and quote a value that contains spaces\n"
        .to_owned()
}

/// Access to the original `argv`. The standard library only offers copies.
mod argv {
    #![allow(unsafe_code, reason = "the process list shows the memory that argv points to")]

    use std::ffi::{c_char, c_int};
    use std::sync::atomic::Ordering::Relaxed;
    use std::sync::atomic::{AtomicPtr, AtomicUsize};

    static COUNT: AtomicUsize = AtomicUsize::new(0);
    static POINTERS: AtomicPtr<*mut c_char> = AtomicPtr::new(std::ptr::null_mut());

    // SAFETY: glibc calls the functions of this section before `main`, with argc, argv and envp.
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    #[unsafe(link_section = ".init_array")]
    #[used]
    static REMEMBER: extern "C" fn(c_int, *mut *mut c_char, *mut *mut c_char) = {
        extern "C" fn remember(count: c_int, pointers: *mut *mut c_char, _environment: *mut *mut c_char) {
            POINTERS.store(pointers, Relaxed);
            COUNT.store(usize::try_from(count).unwrap_or(0), Relaxed);
        }
        remember
    };

    /// Overwrites an argument with asterisks from `offset` on. Returns `false` if the C library did not provide `argv`.
    pub(super) fn overwrite(index: usize, offset: usize) -> bool {
        if index >= COUNT.load(Relaxed) {
            return false;
        }
        // SAFETY: argv has COUNT pointers to writable, NUL-terminated strings that live as long as the process. The
        // write ends before the NUL. Only `env::args` reads them, and it keeps no reference.
        unsafe {
            let argument = *POINTERS.load(Relaxed).add(index);
            if let Some(length) = libc::strlen(argument).checked_sub(offset) {
                argument.add(offset).write_bytes(b'*', length);
            }
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn secrets(line: &str) -> Vec<String> {
        let args: Vec<OsString> = line.split(' ').map(OsString::from).collect();
        find(&args).into_iter().map(|(index, offset)| args[index].to_string_lossy()[offset..].to_owned()).collect()
    }

    #[test]
    fn an_error_quotes_no_password() {
        for arg in [
            "redis://u:a:secret@h",
            "u:secret@h/0",
            "redis:/:secret@h",
            "h, Password = secret",
            "x --requirepass secret",
        ] {
            let text = without_passwords(format!("cannot open {arg}: no such file"), &[arg.into()]);
            assert!(!text.contains("secret") && text.ends_with(": no such file"), "{text}");
        }
    }

    #[test]
    fn secrets_are_found_in_every_form() {
        assert_eq!(secrets("server --requirepass a --port 1 --masterauth=b=c --dir d"), ["a", "b=c"]);
        assert_eq!(secrets("server --cluster-secret a b --requirepass --c --port 1"), ["a", "b", "--c"]);
        assert_eq!(secrets("server --user a >b --RENAME-COMMAND c d --port 1"), ["a", ">b", "c", "d"]);
        assert_eq!(secrets("import --user b --password a dump.rdb"), ["a"]);
        assert_eq!(secrets("import --source-password a redis://b redis://:c@d"), ["a", "://:c@d"]);
        assert_eq!(secrets("import other,Password=a"), [",Password=a"]);
        assert_eq!(secrets("import redis://host?auth=a"), ["://host?auth=a"]);
        assert!(secrets("server --cluster-secret-file a --requirepass").is_empty());
    }
}
