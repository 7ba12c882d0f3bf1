//! Isolates tests that change or measure state of the whole process, which `cargo test` shares among all tests of a binary.

use std::process::Command;
use std::{env, thread};

const IS_CHILD: &str = "KVORUM_TEST_HAS_OWN_PROCESS";

/// Runs the calling test again in a new process, and panics if it fails there. Returns false in that process.
#[must_use = "the test must return if it has run"]
pub(crate) fn ran_in_own_process() -> bool {
    if env::var_os(IS_CHILD).is_some() {
        return false;
    }
    let thread = thread::current();
    let test = thread.name().expect("the harness names a thread after its test");
    let mut command = Command::new(env::current_exe().expect("the test binary exists"));
    let done = command.args(["--exact", test]).env(IS_CHILD, "1").output().expect("the test binary starts");
    let (output, errors) = (String::from_utf8_lossy(&done.stdout), String::from_utf8_lossy(&done.stderr));
    assert!(done.status.success() && output.contains("ok. 1 passed"), "{output}{errors}");
    true
}
