//! Reads the commands of an append-only file, a whole transaction at a time.

use std::io::{self, BufRead, Read};

use crate::disk::text::without_byte_order_mark;
use crate::limits::{BULK_MAX_BYTES_MAX, MULTIBULK_MAX_ARGS};
use crate::types::number::parse_i64;

/// Maximum length of an annotation, count or length line, including the line ending.
const LINE_MAX_BYTES: u64 = 64 * 1024;
/// Maximum bytes allocated for an argument before its data has been read.
const RESERVED_MAX_BYTES: u64 = 64 * 1024;

#[derive(Debug, thiserror::Error)]
pub enum AofError {
    #[error("{0}")]
    Io(#[from] io::Error),
    /// The file ends early. Everything before the offset is complete.
    #[error("it ends in the middle of the command or transaction that begins at byte {0}")]
    Truncated(u64),
    #[error("it is damaged at byte {offset}: {reason}. 'redis-check-aof --fix' cuts a copy of it off there")]
    Damaged {
        reason: &'static str,
        /// The offset at which the command or line begins.
        offset: u64,
    },
}

#[derive(Debug, PartialEq, Eq)]
pub struct Command {
    /// The command's offset in the file.
    pub offset: u64,
    /// The command name in upper case, followed by its arguments.
    pub args: Vec<Vec<u8>>,
}

pub struct CommandReader<R> {
    input: R,
    offset: u64,
    /// The offset at which the current command or transaction begins.
    unit_offset: u64,
    line: Vec<u8>,
}

impl<R: BufRead> CommandReader<R> {
    /// Creates a reader for `input`, which is positioned at `offset` in its file.
    pub fn new(input: R, offset: u64) -> Self {
        Self { input, offset, unit_offset: offset, line: Vec::new() }
    }

    pub fn offset(&self) -> u64 {
        self.offset
    }

    /// Returns the next command, or those of the next transaction (none after DISCARD); `None` at the end of the file.
    pub fn next_unit(&mut self) -> Result<Option<Vec<Command>>, AofError> {
        let mut transaction: Option<Vec<Command>> = None;
        self.unit_offset = self.offset;
        while let Some(command) = self.command()? {
            match (&command.args[0][..], &mut transaction) {
                (b"MULTI", _) => transaction = transaction.or(Some(Vec::new())),
                (b"EXEC", _) => return Ok(Some(transaction.unwrap_or_default())),
                (b"DISCARD", _) => return Ok(Some(Vec::new())),
                (_, Some(commands)) => commands.push(command),
                (_, None) => return Ok(Some(vec![command])),
            }
        }
        if transaction.is_some() { Err(AofError::Truncated(self.unit_offset)) } else { Ok(None) }
    }

    fn command(&mut self) -> Result<Option<Command>, AofError> {
        let offset = loop {
            let offset = self.offset;
            self.read_line()?;
            match self.line.first() {
                None => return Ok(None),
                Some(b'#') => {}
                Some(_) => break offset,
            }
        };
        let damaged = |reason| AofError::Damaged { reason, offset };
        let count = self.number(b'*')?.filter(|count| (1..=MULTIBULK_MAX_ARGS).contains(count));
        let count = count.ok_or(damaged("expected '*' and a number of arguments from 1 to 2147483647"))?;
        let mut args = Vec::new();
        for _ in 0..count {
            self.read_line()?;
            let length = self.number(b'$')?.filter(|length| (0..=BULK_MAX_BYTES_MAX).contains(length));
            let length = length.ok_or(damaged("expected '$' and a length of at most 4095 MiB"))?.unsigned_abs() + 2;
            let mut arg = Vec::with_capacity(length.min(RESERVED_MAX_BYTES) as usize);
            self.offset += (&mut self.input).take(length).read_to_end(&mut arg)? as u64;
            if (arg.len() as u64) < length {
                return Err(AofError::Truncated(self.unit_offset));
            }
            if !arg.ends_with(b"\r\n") {
                return Err(damaged("an argument is not followed by CRLF"));
            }
            arg.truncate(arg.len() - 2);
            args.push(arg);
        }
        args[0].make_ascii_uppercase();
        Ok(Some(Command { offset, args }))
    }

    /// Reads a line, including its line ending unless the file ends first.
    fn read_line(&mut self) -> Result<(), AofError> {
        self.line.clear();
        let (offset, read) = (self.offset, (&mut self.input).take(LINE_MAX_BYTES).read_until(b'\n', &mut self.line)?);
        self.offset += read as u64;
        if read as u64 == LINE_MAX_BYTES && !self.line.ends_with(b"\n") {
            return Err(AofError::Damaged { reason: "a line is longer than 64 KiB", offset });
        }
        if offset == 0 {
            self.line = without_byte_order_mark(&self.line).to_vec();
        }
        Ok(())
    }

    /// Parses the number after `sign` in the current line. Returns `None` for another first byte or an invalid number.
    fn number(&self, sign: u8) -> Result<Option<i64>, AofError> {
        match &self.line[..] {
            [first, ..] if *first != sign => Ok(None),
            [_, digits @ .., b'\n'] => Ok(parse_i64(digits.trim_ascii_end())),
            _ => Err(AofError::Truncated(self.unit_offset)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(bytes: &[u8]) -> (Vec<String>, Result<(), AofError>) {
        let (mut reader, mut seen) = (CommandReader::new(bytes, 0), Vec::new());
        loop {
            match reader.next_unit() {
                Ok(Some(unit)) => seen.extend(unit.iter().map(|it| it.args.join(&b' ').escape_ascii().to_string())),
                other => return (seen, other.map(drop)),
            }
        }
    }

    #[test]
    fn a_file_that_is_cut_anywhere_gives_whole_transactions() {
        const FIRST: &[u8] = b"*2\r\n$3\r\ndel\r\n$0\r\n\r\n";
        const REST: &[u8] = b"*1\r\n$5\r\nmulti\r\n*1\r\n$1\r\na\r\n#TS:5\r\n*1\r\n$1\r\nb\r\n*1\r\n$4\r\nEXEC\r\n";
        let bytes = [FIRST, REST].concat();
        for cut in (1..bytes.len()).filter(|&cut| cut != FIRST.len()) {
            let (seen, end) = read(&bytes[..cut]);
            let complete = if cut < FIRST.len() { 0 } else { FIRST.len() as u64 };
            assert_eq!(seen.len(), usize::from(complete > 0), "cut at {cut}");
            assert!(matches!(end, Err(AofError::Truncated(at)) if at == complete), "cut at {cut}");
        }
        let (seen, end) = read(&[b"\xef\xbb\xbf#TS:1\r\n", &bytes[..]].concat());
        assert!(seen == ["DEL ", "A", "B"] && end.is_ok());
    }

    #[test]
    fn damage_is_not_taken_for_an_early_end() {
        let long = vec![b'#'; 100_000];
        for bytes in [
            &b"\0\0\0"[..],
            b"SET a b\r\n",
            b"*0\r\n",
            b"*2147483648\r\n",
            b"*1\r\n:1\r\n",
            b"*1\r\n$-1\r\n",
            b"*1\r\n$9999999999\r\n",
            b"*1\r\n$1\r\nabc",
            &long,
        ] {
            assert!(matches!(read(bytes).1, Err(AofError::Damaged { offset: 0, .. })), "{}", bytes.escape_ascii());
        }
    }
}
