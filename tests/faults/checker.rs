//! The linearizability checker as a program, which reads a history from standard input.
//!
//! `recording.py` compiles it with rustc alone, so fault rounds do not wait for cargo. Its modules may therefore use only the
//! standard library. `main.rs` has their tests.

// Some items are used only by those tests.
#![allow(dead_code)]

mod explain;
mod history;
mod linear;
mod model;
mod recorded;

fn main() -> std::io::Result<()> {
    println!("{}", recorded::judge(&std::io::read_to_string(std::io::stdin())?));
    Ok(())
}
