//! A long sequence that shows a difference, made short.

use super::compare::{Difference, compare};
use super::connection::Server;
use super::grammar::{Command, Round};
use super::known::Known;

/// Leaves out whatever can be left out such that a difference is still seen, larger parts first (Zeller and Hildebrandt:
/// "Simplifying and isolating failure-inducing input", 2002).
pub(crate) fn shrink(
    servers: &mut Vec<Server>,
    mut round: Round,
    known: &mut Known,
    difference: Box<Difference>,
) -> (Round, Box<Difference>) {
    // The reference and the server that differs are enough.
    let other = servers.swap_remove(difference.server);
    servers.truncate(1);
    servers.push(other);
    round.commands.truncate(difference.index + 1);
    let mut last = difference;
    let mut size = round.commands.len() / 2;
    while size > 0 {
        let mut start = 0;
        let mut shorter = false;
        while start < round.commands.len() {
            let end = (start + size).min(round.commands.len());
            let kept = |index: usize, command: &Command| command.fixed || !(start..end).contains(&index);
            let fewer: Vec<Command> = round
                .commands
                .iter()
                .enumerate()
                .filter(|(index, command)| kept(*index, command))
                .map(|(_, c)| c.clone())
                .collect();
            if fewer.len() == round.commands.len() {
                start = end;
                continue;
            }
            let fewer = Round { commands: fewer, ..round };
            match compare(servers, &fewer, known) {
                Err(difference) => {
                    round = fewer;
                    round.commands.truncate(difference.index + 1);
                    last = difference;
                    shorter = true;
                }
                Ok(_) => start = end,
            }
        }
        if !(shorter && size == 1) {
            size /= 2;
        }
    }
    (round, last)
}
