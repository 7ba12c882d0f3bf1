//! Validates the parts of the configuration that `settings` cannot: command names, users, certificates and secrets.

use std::sync::Arc;

use anyhow::Context as _;

use crate::acl::Permissions;
use crate::cluster::node::access::Access;
use crate::command::find;
use crate::command::renames::{RenameError, Renames};
use crate::server::access::users;
use crate::server::network::tls::Tls;
use crate::settings::{Rename, Setting, Settings};
use crate::stats::machine::container_limit;
use crate::types::human;
use crate::types::text::key;

/// The files of Redis modules, each with a note on which of its commands are built in.
const BUILT_IN_MODULES: [(&str, &str); 3] = [
    ("redisearch.so", "most FT.* commands are built in"),
    ("rejson.so", "the JSON.* commands are built in"),
    (
        "redisbloom.so",
        "the BF.* commands are built in, with fixed defaults; CF.*, CMS.*, TOPK.* and TDIGEST.* are not available",
    ),
];

/// `kvorum server --check`: returns the report, or the error of a real start. Creates no file and opens no port.
pub fn check(settings: Settings) -> anyhow::Result<String> {
    let settings = Arc::new(settings);
    let renames = renames(&settings)?;
    crate::server::network::listeners::check(&settings)?;
    let access = Access::load(&settings)?;
    users::read_configured(&settings)?;
    let tls = Tls::open(&settings, &access)?;
    crate::cluster::backup::Configured::load(&settings)?;
    let mut warnings = warnings(&settings, &renames);
    warnings.extend(tls.problem().map(|problem| problem.text));
    // Not an error: a supervisor may create the directory at each start.
    if let Some(directory) = crate::server::network::unix_socket::missing_directory(&settings) {
        warnings.push(format!("the server will not start until {} exists (setting unixsocket)", directory.display()));
    }
    let warnings: String = warnings.iter().map(|text| format!("warning: {text}\n")).collect();
    Ok(format!("{warnings}the configuration is valid\n"))
}

/// Applies `rename-command`, and logs the configuration warnings.
pub(in crate::server) fn apply(settings: &Settings) -> anyhow::Result<()> {
    let renames = renames(settings)?;
    warnings(settings, &renames).iter().for_each(|text| tracing::warn!("{text}"));
    crate::server::dispatch::renames::enforce(renames);
    Ok(())
}

fn renames(settings: &Settings) -> anyhow::Result<Renames> {
    let mut renames = Renames::default();
    for Rename { place, from, to } in settings.renames() {
        match renames.rename(from, to) {
            Err(RenameError::Unknown) if is_absent(from) => {}
            renamed => renamed.with_context(|| format!("{place}: rename-command {}", key(from)))?,
        }
    }
    Ok(renames)
}

/// Returns whether `name` is a Redis or Valkey command that kvorum lacks. The ACL parser is used for this, because
/// rules may name such commands.
fn is_absent(name: &[u8]) -> bool {
    let is_name = name.iter().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(byte));
    is_name && find(name).is_none() && Permissions::parse(&[b"-", name].concat()).is_ok()
}

fn warnings(settings: &Settings, renames: &Renames) -> Vec<String> {
    let mut warnings = Vec::new();
    let (ignored, mut modules) = (settings.ignored_at_start(), settings.modules());
    if !ignored.is_empty() {
        warnings.push(format!("settings that are accepted and have no effect in this server: {}", ignored.join(", ")));
    }
    for (file, offer) in BUILT_IN_MODULES {
        if modules.contains(&file) {
            modules.retain(|other| *other != file);
            warnings.push(format!("loadmodule {file} is ignored: {offer}"));
        }
    }
    if !modules.is_empty() {
        let names = modules.join(", ");
        warnings.push(format!("loadmodule is ignored, so the commands of these modules are not available: {names}"));
    }
    if settings.save_points().is_empty()
        && settings.is_durable()
        && settings.is_configured(Setting::Save)
        && !settings.is_configured(Setting::Appendonly)
    {
        warnings.push("data is kept on disk despite save \"\"; for a cache, pass --appendonly no too".to_owned());
    }
    let maxmemory = settings.unsigned(Setting::Maxmemory);
    if let Some(limit) = container_limit().filter(|&limit| maxmemory > limit) {
        let (maxmemory, limit) = (human::bytes(maxmemory), human::bytes(limit));
        warnings.push(format!(
            "maxmemory ({maxmemory}) is above the container's memory limit ({limit}), so the kernel may kill the server \
             before it refuses a write or evicts a key; lower maxmemory, or raise the limit"
        ));
    }
    if find(b"CLUSTER").is_some_and(|spec| renames.name_of(spec).is_some()) {
        warnings.push("CLUSTER is renamed or disabled, so 'kvorum cluster' cannot manage this server".to_owned());
    }
    warnings
}
