//! The state of one script call that lives outside the Lua heap.

use std::cell::{Cell, RefCell};

use smallvec::{SmallVec, smallvec};

use super::commands::Commands;
use super::header::Declaration;
use super::host::{Abort, IsLate};
use super::memory::Claim;

/// The maximum JSON nesting depth, whatever the `cjson` settings, because each level uses a native stack frame.
pub(super) const JSON_DEPTH_MAX: usize = 1000;

pub(crate) struct Context<'c> {
    /// `None` while compiling a script or loading a library.
    pub(super) commands: Option<RefCell<Commands<'c>>>,
    /// The functions that a library has registered.
    pub(super) declared: RefCell<Vec<Declaration>>,
    /// Polled instead of the host while `commands` is `None`.
    pub(super) is_late: IsLate<'c>,
    /// The state of `math.random`.
    pub(super) random_state: Cell<u64>,
    /// The settings of `cjson`, followed by those of each instance created by `cjson.new`.
    pub(super) json: RefCell<SmallVec<[JsonOptions; 1]>>,
    pub(super) memory_bytes: usize,
    /// The call's share of a script memory pool.
    pub(super) claim: Claim,
    /// The source position of the error that ended the script, formatted for the error message.
    pub(super) error_position: Cell<String>,
    buffered_bytes: Cell<usize>,
}

#[derive(Clone, Copy)]
pub(super) struct JsonOptions {
    pub(super) encode_depth: usize,
    pub(super) decode_depth: usize,
    pub(super) precision: usize,
    pub(super) encodes_invalid: bool,
    pub(super) invalid_is_null: bool,
    pub(super) decodes_invalid: bool,
    pub(super) keeps_buffer: bool,
    pub(super) marks_arrays: bool,
    pub(super) converts_sparse: bool,
    pub(super) sparse_ratio: usize,
    pub(super) sparse_safe: usize,
}

impl JsonOptions {
    pub(super) const DEFAULT: Self = Self {
        encode_depth: JSON_DEPTH_MAX,
        decode_depth: JSON_DEPTH_MAX,
        precision: 14,
        encodes_invalid: false,
        invalid_is_null: false,
        decodes_invalid: true,
        keeps_buffer: true,
        marks_arrays: false,
        converts_sparse: false,
        sparse_ratio: 2,
        sparse_safe: 10,
    };
}

impl<'c> Context<'c> {
    pub(super) fn new(commands: Option<Commands<'c>>, seed: u64, memory_bytes: usize, claim: Claim) -> Self {
        let json = RefCell::new(smallvec![JsonOptions::DEFAULT]);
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

/// A buffer that a native function holds while it calls back into the script. The script may re-enter the function, so
/// the sizes of all such buffers are summed.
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
