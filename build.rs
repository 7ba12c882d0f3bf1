//! Has the linker put the functions of `src/hot-functions.txt` side by side.
//!
//! The kernel maps 64 KiB around each page of code that a process touches. A running server uses a tenth of its code, but in
//! the compiler's order that tenth makes most of the program resident. An outdated list costs memory and nothing else.

use std::path::PathBuf;
use std::{env, fs, io};

const LIST: &str = "src/hot-functions.txt";

fn main() -> io::Result<()> {
    println!("cargo::rerun-if-changed={LIST}");
    // Matching the names takes seconds, which a build without optimisation should not spend.
    if env::var("OPT_LEVEL").is_ok_and(|level| level == "0") || !has_default_linker() {
        return Ok(());
    }
    let mut script = String::from("SECTIONS { .text.serving : { *(\n");
    for name in fs::read_to_string(LIST)?.lines().filter(|line| !line.starts_with('#')) {
        // The second is the section of a function that is marked or profiled as cold.
        script += &format!(".text.{name}* .text.unlikely.{name}*\n");
    }
    script += ") *(.text.hot.*) } } INSERT BEFORE .text;\n";
    let path = PathBuf::from(env::var_os("OUT_DIR").expect("cargo sets it")).join("hot-functions.ld");
    fs::write(&path, script)?;
    println!("cargo::rustc-link-arg-bins=-T{}", path.display());
    Ok(())
}

/// LLD and GNU ld understand the script; mold and gold do not.
fn has_default_linker() -> bool {
    let flags = env::var("CARGO_ENCODED_RUSTFLAGS").unwrap_or_default();
    env::var("CARGO_CFG_TARGET_OS").is_ok_and(|os| os == "linux")
        && env::var_os("RUSTC_LINKER").is_none()
        && !["linker", "fuse-ld", "ld-path"].iter().any(|flag| flags.contains(flag))
}
