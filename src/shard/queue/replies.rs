//! The replies to a batch.

use crate::command::{CommandError, CommandOutcome};
use crate::resp::{Protocol, ReplyBuffer, ReplyReader};

/// The replies to a batch.
#[derive(Debug, Default)]
pub struct Replies {
    /// As the client is sent them.
    pub bytes: ReplyBuffer,
    /// Where each ends. If there are fewer than requests, the others are handed back: nothing of them was executed.
    pub ends: Vec<usize>,
    /// What became of the last command, or of the transaction that is the last.
    pub outcome: CommandOutcome,
}

impl Replies {
    /// The reply to a single command.
    pub(crate) fn single(bytes: ReplyBuffer, outcome: CommandOutcome) -> Self {
        Self { ends: vec![bytes.len()], bytes, outcome }
    }

    /// What became of a command of which only the reply is known.
    pub fn outcome_of(reply: &[u8]) -> CommandOutcome {
        let reader = ReplyReader::new(reply);
        match reader.error() {
            Some(text) => failed(&String::from_utf8_lossy(text.trim_ascii_end())),
            None if reader.is_nil() => CommandOutcome::Nothing,
            None => CommandOutcome::Done,
        }
    }

    /// The same error for every command.
    pub fn error(text: &str, commands: usize, protocol: Protocol) -> Self {
        let mut replies = Self { outcome: failed(text), ..Self::default() };
        for _ in 0..commands {
            replies.bytes.reply(protocol).error(text);
            replies.ends.push(replies.bytes.len());
        }
        replies
    }
}

pub(super) fn failed(text: &str) -> CommandOutcome {
    CommandOutcome::Failed(CommandError::Text(text.to_owned()))
}
