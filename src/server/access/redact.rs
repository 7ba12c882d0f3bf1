//! Keeps secrets in arguments out of the slow log, MONITOR and the audit trail.

use crate::command::ServerCommand;
use crate::settings::Setting;

pub(super) const REDACTED: &[u8] = b"(redacted)";

/// Returns the arguments with passwords, users, rules and sensitive settings replaced. `None` means nothing is secret.
pub(in crate::server) fn redacted<'a>(command: ServerCommand, args: &[&'a [u8]]) -> Option<Vec<&'a [u8]>> {
    let mut shown = args.to_vec();
    match command {
        ServerCommand::Auth => shown[1..].fill(REDACTED),
        ServerCommand::Acl => match args.get(1)?.to_ascii_lowercase().as_slice() {
            b"setuser" | b"getuser" | b"deluser" | b"dryrun" => shown[2..].fill(REDACTED),
            _ => return None,
        },
        ServerCommand::Restoring if args.get(1)?.eq_ignore_ascii_case(b"end") => shown[2..].fill(REDACTED),
        ServerCommand::Migrate => {
            let mut at = 6;
            while let Some(option) = args.get(at).filter(|option| !option.eq_ignore_ascii_case(b"keys")) {
                let is = |word: &[u8]| option.eq_ignore_ascii_case(word);
                let end = args.len().min(at + 1 + if is(b"auth2") { 2 } else { usize::from(is(b"auth")) });
                shown[at + 1..end].fill(REDACTED);
                at = end;
            }
        }
        ServerCommand::Hello => {
            let mut at = 2;
            while let Some(option) = args.get(at) {
                if option.eq_ignore_ascii_case(b"setname") {
                    at += 2;
                } else if option.eq_ignore_ascii_case(b"auth") {
                    let end = args.len().min(at + 3);
                    shown[at + 1..end].fill(REDACTED);
                    at = end;
                } else {
                    // Anything else may be a misplaced password.
                    shown[at..].fill(REDACTED);
                    break;
                }
            }
            if shown == args {
                return None;
            }
        }
        ServerCommand::Config if args.get(1).is_some_and(|arg| arg.eq_ignore_ascii_case(b"set")) => {
            // A value without a name may be the second word of a password.
            if args.len() > 3 && !args.len().is_multiple_of(2) {
                shown[args.len() - 1] = REDACTED;
            }
            for pair in shown[2..].chunks_exact_mut(2) {
                let setting = std::str::from_utf8(pair[0]).ok().and_then(Setting::named);
                // An unknown name may be a misspelled or newer name of a secret setting.
                if setting.is_none_or(|setting| setting.spec().sensitive) {
                    pair[1] = REDACTED;
                }
            }
        }
        _ => return None,
    }
    Some(shown)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(command: ServerCommand, line: &str) -> Option<String> {
        let args: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        let shown = redacted(command, &args)?;
        Some(shown.iter().map(|arg| String::from_utf8_lossy(arg)).collect::<Vec<_>>().join(" "))
    }

    #[test]
    fn secrets_are_not_shown() {
        let auth = shown(ServerCommand::Auth, "auth user pass");
        assert_eq!(auth.as_deref(), Some("auth (redacted) (redacted)"));
        let hello = shown(ServerCommand::Hello, "hello 3 AUTH default pass SETNAME me");
        assert_eq!(hello.as_deref(), Some("hello 3 AUTH (redacted) (redacted) SETNAME me"));
        let named = shown(ServerCommand::Hello, "hello 3 SETNAME auth AUTH default pass");
        assert_eq!(named.as_deref(), Some("hello 3 SETNAME auth AUTH (redacted) (redacted)"));
        let twice = shown(ServerCommand::Hello, "hello 2 AUTH default wrong AUTH default pass");
        assert_eq!(twice.as_deref(), Some("hello 2 AUTH (redacted) (redacted) AUTH (redacted) (redacted)"));
        assert_eq!(
            shown(ServerCommand::Hello, "hello 3 default pass").as_deref(),
            Some("hello 3 (redacted) (redacted)")
        );
        assert_eq!(shown(ServerCommand::Hello, "hello 3"), None);
        let config = shown(ServerCommand::Config, "config set REQUIREPASS x maxmemory 1");
        assert_eq!(config.as_deref(), Some("config set REQUIREPASS (redacted) maxmemory 1"));
        assert_eq!(shown(ServerCommand::Config, "config get requirepass"), None);
        assert_eq!(shown(ServerCommand::Ping, "ping secret"), None);
    }
}
