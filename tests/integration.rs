//! The tests of the crate's public interface. They are one program, because each further one compiles and links much of the
//! same code again. A module's name selects its tests, as in `cargo test --test integration golden::`.

mod client;
mod crash_image;
mod docs;
mod engine_conformance;
#[path = "faults/main.rs"]
mod faults;
mod golden;
mod own_process;
mod plans;
mod raft_group;
mod raft_log;
mod settings;
mod shard;
mod tidy;
mod walks;
