//! FT.CONFIG: the `search-*` settings under their older names.

use super::call::{Call, DONE, Executed};
use super::config;
use crate::command::CommandError;
use crate::resp::Protocol;
use crate::search::quoted;
use crate::settings::search_options::{OPTIONS, is_in_effect_anyway, setting_of};
use crate::types::glob;

pub(super) fn execute(call: &mut Call<'_>) -> Executed {
    match (call.subcommand().as_str(), &call.args[2..]) {
        ("GET", &[pattern]) => get(call, pattern),
        ("SET", &[name, value]) => match setting_of(name) {
            Some(setting) => config::set(call, &[setting.spec().name.as_bytes(), value]),
            None if is_in_effect_anyway(name, value) => call.ok(),
            None => {
                let known = OPTIONS.map(|it| it.0).join(", ");
                Err(CommandError::Text(format!("ERR Invalid option `{}`; use one of {known}", quoted(name))))
            }
        },
        _ => Err(CommandError::Static("ERR FT.CONFIG expects GET option, or SET option value")),
    }
}

fn get(call: &mut Call<'_>, pattern: &[u8]) -> Executed {
    let found = OPTIONS.iter().filter(|it| glob::matches(pattern, it.0.as_bytes(), true));
    let found = Vec::from_iter(found.map(|&(name, setting)| (name, call.server.settings.get(setting))));
    let mut reply = call.reply();
    let has_pairs = reply.protocol() == Protocol::Resp2;
    if has_pairs {
        reply.array(found.len())
    } else {
        reply.map(found.len())
    }
    for (name, value) in found {
        if has_pairs {
            reply.array(2);
        }
        reply.simple(name);
        reply.bulk(value.as_bytes());
    }
    DONE
}
