//! The state of one call outside of Lua's memory.

use std::cell::{Cell, RefCell};

use super::commands::Commands;
use super::header::Declaration;
use super::host::{Abort, IsLate};
use super::memory::Claim;

/// Deepest nesting of JSON, whatever a script asks for: each level takes a frame of the thread's stack.
pub(super) const JSON_DEPTH_MAX: usize = 1000;

pub(crate) struct Context<'c> {
    /// `None` while a text is compiled or a library is loaded.
    pub(super) commands: Option<RefCell<Commands<'c>>>,
    /// The functions that a library has registered.
    pub(super) declared: RefCell<Vec<Declaration>>,
    /// Takes the host's place while there are no commands.
    pub(super) is_late: IsLate<'c>,
    /// The state of `math.random`.
    pub(super) random_state: Cell<u64>,
    pub(super) json: JsonOptions,
    /// The budget of memory.
    pub(super) memory_bytes: usize,
    /// The call's share of the memory of all scripts.
    pub(super) claim: Claim,
    /// Where the error was raised that ends the script, in words.
    pub(super) error_position: Cell<String>,
    buffered_bytes: Cell<usize>,
}

/// The settings of `cjson`.
pub(super) struct JsonOptions {
    pub(super) encode_depth: Cell<usize>,
    pub(super) decode_depth: Cell<usize>,
    pub(super) precision: Cell<usize>,
    pub(super) encodes_invalid: Cell<bool>,
    pub(super) invalid_is_null: Cell<bool>,
    pub(super) decodes_invalid: Cell<bool>,
    pub(super) converts_sparse: Cell<bool>,
    pub(super) sparse_ratio: Cell<usize>,
    pub(super) sparse_safe: Cell<usize>,
}

impl<'c> Context<'c> {
    pub(super) fn new(commands: Option<Commands<'c>>, seed: u64, memory_bytes: usize, claim: Claim) -> Self {
        let json = JsonOptions {
            encode_depth: JSON_DEPTH_MAX.into(),
            decode_depth: JSON_DEPTH_MAX.into(),
            precision: 14.into(),
            encodes_invalid: false.into(),
            invalid_is_null: false.into(),
            decodes_invalid: true.into(),
            converts_sparse: false.into(),
            sparse_ratio: 2.into(),
            sparse_safe: 10.into(),
        };
        let (commands, random_state) = (commands.map(RefCell::new), seed.into());
        let (declared, error_position, buffered_bytes) = Default::default();
        Self {
            commands,
            declared,
            is_late: &|| false,
            random_state,
            json,
            memory_bytes,
            claim,
            error_position,
            buffered_bytes,
        }
    }

    /// Asks the host whether the call may go on.
    pub(super) fn poll(&self) -> Result<(), Abort> {
        match &self.commands {
            Some(commands) => commands.try_borrow_mut().map_or(Ok(()), |mut commands| commands.host.poll()),
            None if (self.is_late)() => Err(Abort::Steps),
            None => Ok(()),
        }
    }

    pub(super) fn buffer(&self) -> Buffer<'_> {
        Buffer { bytes: Vec::new(), all_bytes: &self.buffered_bytes }
    }
}

/// Bytes that a native keeps while code of the script runs. That code may call the native again, so all are counted together.
pub(super) struct Buffer<'c> {
    bytes: Vec<u8>,
    all_bytes: &'c Cell<usize>,
}

impl Buffer<'_> {
    pub(super) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub(super) fn all_bytes(&self) -> usize {
        self.all_bytes.get()
    }

    pub(super) fn extend(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
        self.all_bytes.update(|all| all + bytes.len());
    }
}

impl Drop for Buffer<'_> {
    fn drop(&mut self) {
        self.all_bytes.update(|all| all - self.bytes.len());
    }
}
