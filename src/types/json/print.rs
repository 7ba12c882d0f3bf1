//! Prints JSON text as Redis does.

use std::borrow::Borrow;
use std::io::{self, Cursor};

use serde_json::ser::{CompactFormatter, Formatter};

use super::limits::LimitError;
use super::{Array, Precision, Text, Value};

/// Longer output is measured in a first pass, so that output above the limit is never allocated.
const UNMEASURED_MAX_BYTES: usize = 16 << 20;

const INITIAL_BYTES: usize = 256;

/// Formatting options. The default has no whitespace.
#[derive(Clone, Copy, Debug, Default)]
pub struct Style<'a> {
    /// Written at the start of a line, once per nesting level.
    pub(crate) indent: &'a [u8],
    /// Written at the end of a line.
    pub(crate) newline: &'a [u8],
    /// Written after a colon.
    pub space: &'a [u8],
    /// Print floats with full `f64` precision, regardless of their array's [`Precision`].
    pub(crate) is_exact: bool,
}

impl Style<'_> {
    /// Fails if the output would exceed `max_bytes`.
    pub fn print(self, value: &Value, max_bytes: usize) -> Result<Vec<u8>, LimitError> {
        self.run(max_bytes, |printer| printer.value(value))
    }

    /// Prints `values` as a JSON array. Fails if the output would exceed `max_bytes`.
    pub(crate) fn print_all(self, values: &[impl Borrow<Value>], max_bytes: usize) -> Result<Vec<u8>, LimitError> {
        self.run(max_bytes, |printer| printer.list(b"[]", values.iter().map(Borrow::borrow), Printer::value))
    }

    fn run(self, max_bytes: usize, print: impl Fn(&mut Printer<'_>) -> Printed) -> Result<Vec<u8>, LimitError> {
        let (out, kept_bytes) = (Vec::with_capacity(INITIAL_BYTES), max_bytes.min(UNMEASURED_MAX_BYTES));
        let mut printer = Printer { style: self, out, len: 0, kept_bytes, max_bytes, depth: 0 };
        print(&mut printer)?;
        if printer.len > kept_bytes {
            printer = Printer { out: Vec::with_capacity(printer.len), len: 0, kept_bytes: printer.len, ..printer };
            print(&mut printer)?;
        }
        Ok(printer.out)
    }
}

type Printed = Result<(), LimitError>;

struct Printer<'a> {
    style: Style<'a>,
    out: Vec<u8>,
    /// The output length so far. Output beyond `kept_bytes` is counted but not stored.
    len: usize,
    kept_bytes: usize,
    max_bytes: usize,
    depth: usize,
}

impl Printer<'_> {
    #[inline]
    fn put(&mut self, bytes: &[u8]) -> Printed {
        self.len += bytes.len();
        if self.len <= self.kept_bytes {
            self.out.extend_from_slice(bytes);
        } else if self.len > self.max_bytes {
            return Err(LimitError::Reply);
        }
        Ok(())
    }

    fn value(&mut self, value: &Value) -> Printed {
        match value {
            Value::Null => self.put(b"null"),
            Value::Bool(true) => self.put(b"true"),
            Value::Bool(false) => self.put(b"false"),
            Value::Int(number) => self.put(itoa::Buffer::new().format(*number).as_bytes()),
            Value::UInt(number) => self.put(itoa::Buffer::new().format(*number).as_bytes()),
            Value::Float(number) => self.float(|out| CompactFormatter.write_f64(out, *number)),
            Value::String(text) => self.string(text),
            Value::Array(array) => self.array(array),
            Value::Object(object) => self.list(b"{}", object.iter(), |printer, (name, value)| {
                printer.string(name)?;
                printer.put(b":")?;
                if !printer.style.space.is_empty() {
                    printer.put(printer.style.space)?;
                }
                printer.value(value)
            }),
        }
    }

    fn array(&mut self, array: &Array) -> Printed {
        let precision = array.precision();
        let fits =
            |element: &Value| matches!(*element, Value::Float(number) if precision.round(number) == Some(number));
        if self.style.is_exact || precision == Precision::F64 || !array.iter().all(|element| fits(&element)) {
            return self.list(b"[]", array.iter(), |printer, element| printer.value(&element));
        }
        self.list(b"[]", array.iter().filter_map(|element| element.as_f64()), |printer, number| {
            printer.float(|out| match precision {
                Precision::F32 => CompactFormatter.write_f32(out, number as f32),
                _ => CompactFormatter.write_f64(out, precision.shortest(number)),
            })
        })
    }

    fn list<T>(
        &mut self,
        brackets: &[u8; 2],
        items: impl Iterator<Item = T>,
        print: impl Fn(&mut Self, T) -> Printed,
    ) -> Printed {
        self.put(&brackets[..1])?;
        self.depth += 1;
        let mut has_items = false;
        for item in items {
            if has_items {
                self.put(b",")?;
            }
            has_items = true;
            self.line_break()?;
            print(self, item)?;
        }
        self.depth -= 1;
        if has_items {
            self.line_break()?;
        }
        self.put(&brackets[1..])
    }

    #[inline]
    fn line_break(&mut self) -> Printed {
        if !self.style.newline.is_empty() {
            self.put(self.style.newline)?;
        }
        if !self.style.indent.is_empty() {
            (0..self.depth).try_for_each(|_| self.put(self.style.indent))?;
        }
        Ok(())
    }

    fn float(&mut self, write: impl FnOnce(&mut Cursor<[u8; 32]>) -> io::Result<()>) -> Printed {
        let mut text = Cursor::new([0; 32]);
        write(&mut text).expect("a float has at most 24 characters");
        // Redis writes a positive exponent without its sign.
        text.get_ref()[..text.position() as usize].split(|&byte| byte == b'+').try_for_each(|part| self.put(part))
    }

    fn string(&mut self, text: &Text) -> Printed {
        self.put(b"\"")?;
        let mut rest = text.as_bytes();
        while let Some(at) = find_escape(rest) {
            self.put(&rest[..at])?;
            match rest[at] {
                b'"' | b'\\' => self.put(&[b'\\', rest[at]]),
                0x08 => self.put(b"\\b"),
                0x0c => self.put(b"\\f"),
                b'\n' => self.put(b"\\n"),
                b'\r' => self.put(b"\\r"),
                b'\t' => self.put(b"\\t"),
                byte => self.put(&[b'\\', b'u', b'0', b'0', hex_digit(byte >> 4), hex_digit(byte & 0xf)]),
            }?;
            rest = &rest[at + 1..];
        }
        self.put(rest)?;
        self.put(b"\"")
    }
}

fn hex_digit(value: u8) -> u8 {
    b"0123456789abcdef"[usize::from(value)]
}

#[inline]
fn find_escape(text: &[u8]) -> Option<usize> {
    let needs_escape = |&byte: &u8| (byte < 0x20) | (byte == b'"') | (byte == b'\\');
    // Without an early exit, the compiler vectorizes the test of a chunk.
    let is_plain = |chunk: &&[u8; 16]| !chunk.iter().fold(false, |found, byte| found | needs_escape(byte));
    let plain = 16 * text.as_chunks().0.iter().take_while(is_plain).count();
    text[plain..].iter().position(needs_escape).map(|at| plain + at)
}
