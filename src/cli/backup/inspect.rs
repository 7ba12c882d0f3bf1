//! `kvorum backup list` and `verify`.

use std::path::PathBuf;

use anyhow::bail;
use serde_json::{Value, json};

use super::storage::{Storage, work_directory};
use crate::backup::{ArchiveError, Catalog, Chain, KeyNeed, Label, Manifest, Mark, Target, utc};
use crate::cli::progress::StatusLine;
use crate::ordered::ColdSort;
use crate::server::restore::verify_replay;
use crate::types::{UnixMs, human, text};

/// Formats a mark's label for display.
pub(super) fn describe(label: &Label) -> String {
    let described = match label {
        Label::Named(name) => format!("mark '{name}'"),
        Label::BeforeFlush { command, user } => format!("before {command} by user '{user}'"),
    };
    text::one_line(described).to_string()
}

/// Lists the restorable times, full backups, marks and encryption keys.
pub(super) fn list(storage: &Storage, json: bool) -> anyhow::Result<String> {
    let (runtime, archive) = storage.open()?;
    let catalog = runtime.block_on(archive.catalog())?;
    let (mut needs, given) = (runtime.block_on(archive.needed_keys(&catalog))?, archive.key_ids());
    given.iter().for_each(|id| _ = needs.entry(id.clone()).or_default());
    let keys = needs.iter().map(|(id, need)| (id, given.iter().position(|it| it == id).map(|at| at + 1), need));
    if !json {
        return Ok(as_text(archive.url(), &catalog, keys.map(|(id, number, need)| describe_key(id, number, need))));
    }
    let mut listed = as_json(archive.url(), &catalog);
    listed["keys"] = Value::from_iter(keys.map(|(id, number, KeyNeed { is_current, fulls, kept, has_log })| {
        json!({ "id": id, "number": number, "current": is_current, "full_backups": fulls, "kept_marks": kept, "log": has_log })
    }));
    Ok(format!("{listed}\n"))
}

/// Describes what an encryption key is needed for. `number` is its position in the key file.
fn describe_key(id: &str, number: Option<usize>, need: &KeyNeed) -> String {
    let place = number.map_or_else(|| "NOT GIVEN".to_owned(), |number| format!("number {number} in the key file"));
    let uses = [
        need.is_current.then(|| "new backups".to_owned()),
        (need.fulls > 0).then(|| format!("{} full backups", need.fulls)),
        (need.kept > 0).then(|| format!("{} kept marks", need.kept)),
        need.has_log.then(|| "parts of the log".to_owned()),
    ];
    match Vec::from_iter(uses.into_iter().flatten()).join(", ").as_str() {
        "" => format!("key {id} ({place}): no use found; keep it until 'kvorum backup verify' passes without it"),
        uses => format!("key {id} ({place}): needed for {uses}"),
    }
}

fn as_text(url: &str, catalog: &Catalog, keys: impl Iterator<Item = String>) -> String {
    let mut lines = vec![format!("archive {url}")];
    let ranges: Vec<_> = catalog.chains.iter().filter_map(|chain| chain.restorable).collect();
    lines.extend(ranges.iter().map(|&(first, last)| format!("restorable from {} to {}", utc(first), utc(last))));
    lines.extend(ranges.is_empty().then(|| "nothing is restorable yet: no full backup is complete".to_owned()));
    lines.extend(catalog.gaps().into_iter().map(|(first, last)| format!("gap from {} to {}", utc(first), utc(last))));
    lines.extend(keys);
    let mut events = Vec::new();
    for chain in &catalog.chains {
        let full = |it: &Manifest| format!("full backup: {} shards, {}", it.images.len(), human::bytes(it.bytes));
        events.extend(chain.fulls.iter().map(|it| (it.mark.time, full(it))));
        let kept = || chain.kept.iter().map(|it| &it.mark);
        events.extend(kept().filter_map(|mark| Some((mark.time, describe(mark.label.as_ref()?) + ", kept"))));
        let expiring = chain.labelled.iter().filter(|mark| !kept().any(|it| it == *mark));
        events.extend(expiring.filter_map(|mark| Some((mark.time, describe(mark.label.as_ref()?)))));
        events.extend(chain.broken.iter().map(|it| (it.time, format!("archiving was interrupted: {}", it.reason))));
    }
    events.cold_sort();
    if !events.is_empty() {
        lines.push(String::new());
        let rows = events.into_iter().map(|(time, event)| [utc(time), event]);
        lines.push(human::table(["TIME", "EVENT"], rows).trim_end().to_owned());
    }
    lines.join("\n") + "\n"
}

fn as_json(url: &str, catalog: &Catalog) -> Value {
    let range = |(first, last): (UnixMs, UnixMs)| json!({ "from_ms": first.0, "to_ms": last.0 });
    let full = |it: &Manifest| json!({ "started_ms": it.started.0, "time_ms": it.mark.time.0, "shards": it.images.len(), "bytes": it.bytes });
    let chain = |chain: &Chain| {
        let mark = |mark: &Mark| {
            let (name, command, user) = match &mark.label {
                Some(Label::Named(name)) => (Some(name), None, None),
                Some(Label::BeforeFlush { command, user }) => (None, Some(command), Some(user)),
                None => (None, None, None),
            };
            json!({ "time_ms": mark.time.0, "name": name, "before": command, "user": user })
        };
        json!({
            "id": chain.id.to_string(),
            "restorable": chain.restorable.map(range),
            "full_backups": chain.fulls.iter().map(full).collect::<Value>(),
            "marks": chain.labelled.iter().map(mark).collect::<Value>(),
            "kept_marks": chain.kept.iter().map(|it| mark(&it.mark)).collect::<Value>(),
            "break": chain.broken.as_ref().map(|it| json!({ "time_ms": it.time.0, "reason": it.reason })),
        })
    };
    json!({
        "url": url,
        "id": catalog.id.map(|id| id.to_string()),
        "chains": catalog.chains.iter().map(chain).collect::<Value>(),
        "gaps": catalog.gaps().into_iter().map(range).collect::<Value>(),
    })
}

/// Verifies every object. With a `work_dir`, also replays the log, and compares the results with later images.
pub(super) fn verify(storage: &Storage, work_dir: Option<&PathBuf>) -> anyhow::Result<String> {
    let (runtime, archive) = storage.open()?;
    let work = work_dir.map(|parent| work_directory(parent)).transpose()?;
    let line = StatusLine::begin();
    let progress = |done, total| line.show(format_args!("read {} of {}", human::bytes(done), human::bytes(total)));
    let verified = runtime.block_on(archive.verify(progress))?;
    if !verified.problems.is_empty() {
        let mut problems: Vec<_> = verified.problems.iter().map(|it| text::one_line(it).to_string()).collect();
        problems.extend((verified.more_problems > 0).then(|| format!("and {} more", verified.more_problems)));
        let lacks_only_keys = verified.problems.iter().all(|it| matches!(it, ArchiveError::NoKey(_)));
        let verdict = if lacks_only_keys { "needs more keys" } else { "is damaged" };
        bail!("the archive {verdict}:\n  {}", problems.join("\n  "));
    }
    let newest = runtime.block_on(archive.choose(&Target::Latest))?;
    let mut lines = vec![format!("verified {} objects, {}", verified.objects, human::bytes(verified.bytes))];
    lines.push(format!("the newest restorable point is {}", utc(newest.mark.time)));
    lines.extend(newest.warnings.iter().map(|warning| format!("warning: {warning}")));
    if let Some(work) = work {
        let replayed = runtime.block_on(verify_replay(&archive, work.path(), &|progress| line.show(progress)))?;
        lines.push(format!(
            "replayed {} log entries; {} images match their replay",
            replayed.entries, replayed.compared
        ));
        lines.extend(replayed.warnings.iter().map(|warning| format!("warning: {warning}")));
    }
    Ok(lines.join("\n") + "\n")
}
