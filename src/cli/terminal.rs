//! The program's output. Control characters are escaped, because much of the text comes from servers and files.
//!
//! Write errors are ignored: the reader may have closed the pipe.

use std::fmt::Display;
use std::io::{self, Write};

use crate::types::text;

pub fn print(message: impl Display) {
    let _ = io::stdout().write_all(text::lines(message).to_string().as_bytes());
}

pub fn print_error(message: impl Display) {
    let _ = io::stderr().write_all(text::lines(message).to_string().as_bytes());
}
