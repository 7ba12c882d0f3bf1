//! The commands that scripts of earlier feature levels do not know.

use crate::level::Level;

/// The commands and subcommands that each level added, in ascending order of level. `X.*` is every command with that
/// prefix. Unlisted names are known at all levels.
const ADDED: &[(Level, &str)] = &[
    (Level(2), "DELIFEQ"),
    (Level(3), "DELEX DIGEST INCREX MSETEX PUBLISH REPLICAOF SLAVEOF SPUBLISH WAITAOF XACKDEL XDELEX"),
    (Level(3), "EVAL EVAL_RO EVALSHA EVALSHA_RO FCALL FCALL_RO FUNCTION SCRIPT"),
    (Level(5), "BACKUP CLIENT|CAPA FAILOVER RESTORE-ASKING RESTORING SCRUB SENTINEL XCFGSET XIDMPRECORD XNACK"),
    (Level(5), "BF.* JSON.*"),
    (Level(6), "BACKUP|RELEASE BACKUP|TAKEOVER CLIENT|ORDERED CLUSTER|ACCEPT-LOSS CLUSTER|ADOPT CLUSTER|UNSET FT.*"),
    (Level(7), "FT.CONFIG FT.HYBRID"),
    (Level(8), "BACKUP|UNFENCE"),
];

/// From this level on, scripts know every name.
const COMPLETE: Level = ADDED[ADDED.len() - 1].0;

/// Returns whether a script of this level knows the command with this declared name.
#[inline]
pub(in crate::script) fn knows_command(level: Level, command: &str) -> bool {
    level >= COMPLETE || !is_added_after(level, &|name| matches(name, command))
}

/// Returns whether a script of this level knows a subcommand, provided that it knows the command.
#[inline]
pub(in crate::script) fn knows_subcommand(level: Level, command: &str, subcommand: &str) -> bool {
    level >= COMPLETE || !is_added_after(level, &|name| name.split_once('|') == Some((command, subcommand)))
}

fn matches(name: &str, command: &str) -> bool {
    name.strip_suffix('*').map_or(name == command, |prefix| command.starts_with(prefix))
}

#[cold]
fn is_added_after(level: Level, is_wanted: &dyn Fn(&str) -> bool) -> bool {
    ADDED.iter().filter(|(added, _)| *added > level).any(|(_, names)| names.split(' ').any(is_wanted))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{find_subcommand, table};

    #[test]
    fn the_table_is_ordered_and_names_only_declared_commands() {
        assert!(ADDED.is_sorted_by_key(|(level, _)| *level));
        for name in ADDED.iter().flat_map(|(_, names)| names.split(' ')) {
            let is_declared = table::all().any(|spec| match name.split_once('|') {
                Some((command, subcommand)) => {
                    spec.name == command
                        && find_subcommand(spec, subcommand.as_bytes()).is_some_and(|it| it.name == subcommand)
                }
                None => matches(name, spec.name),
            });
            assert!(is_declared, "{name}");
        }
    }

    #[test]
    fn released_levels_learn_no_commands() {
        let unknown = |level| table::all().filter(|spec| !knows_command(Level(level), spec.name)).count();
        let known = [1, 2, 3, 4, 5, 6, 7, 8].map(|level| table::all().count() - unknown(level));
        assert_eq!(known, [243, 244, 263, 263, 307, 321, 323, 323], "add new commands to `ADDED`");
    }

    #[test]
    fn a_subcommand_can_be_newer_than_its_command() {
        assert!(knows_command(Level(5), "BACKUP") && knows_subcommand(Level(4), "CLIENT", "ID"));
        assert!(!knows_subcommand(Level(7), "BACKUP", "UNFENCE") && knows_subcommand(Level(8), "BACKUP", "UNFENCE"));
    }
}
