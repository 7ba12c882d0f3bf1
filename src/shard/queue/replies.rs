//! The replies to a batch.

use crate::command::{CommandError, CommandOutcome};
use crate::resp::{Protocol, ReplyBuffer, ReplyReader};

#[derive(Debug, Default)]
pub struct Replies {
    pub bytes: ReplyBuffer,
    /// The end offset of each reply. Requests beyond the last reply had no effect, and the sender must run them again.
    pub(crate) ends: Vec<usize>,
    /// The outcome of the last command or transaction.
    pub(crate) outcome: CommandOutcome,
}

impl Replies {
    pub(crate) fn single(bytes: ReplyBuffer, outcome: CommandOutcome) -> Self {
        Self { ends: vec![bytes.len()], bytes, outcome }
    }

    pub(crate) fn outcome_of(reply: &[u8]) -> CommandOutcome {
        let reader = ReplyReader::new(reply);
        match reader.error() {
            Some(text) => failed(&String::from_utf8_lossy(text.trim_ascii_end())),
            None if reader.is_nil() => CommandOutcome::Nothing,
            None => CommandOutcome::Done,
        }
    }

    pub(crate) fn error(text: &str, commands: usize, protocol: Protocol) -> Self {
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
