//! The payload of FUNCTION DUMP and FUNCTION RESTORE.
//!
//! ```text
//! payload := (245 | code: string)* | version: u16 | CRC-64 of all preceding bytes: u64
//! ```

use super::file::OP_FUNCTION;
use super::input::Input;
use super::output::Output;
use super::{RestoreError, VERSION, crc64, split};
use crate::limits::LIBRARIES_MAX_BYTES;

pub(crate) fn dump<'t>(texts: impl Iterator<Item = &'t [u8]>) -> Vec<u8> {
    let mut payload = Vec::new();
    for text in texts {
        payload.push(OP_FUNCTION);
        Output::new(&mut payload, true).string(text);
    }
    payload.extend(VERSION.to_le_bytes());
    payload.extend(crc64(0, &payload).to_le_bytes());
    payload
}

/// Returns the source code of the libraries in a payload.
pub(crate) fn restore(payload: &[u8]) -> Result<Vec<Vec<u8>>, RestoreError> {
    /// Fixed overhead per library, counted against the size limit.
    const TEXT_BYTES: usize = 512;
    let (mut input, mut texts, mut bytes) = (Input::new(split(payload, false)?.0, "functions"), Vec::new(), 0);
    while input.end().is_err() {
        if input.u8()? != OP_FUNCTION {
            return Err(input.error("not a function library").into());
        }
        let text = input.string()?;
        bytes += TEXT_BYTES + text.len();
        if bytes > LIBRARIES_MAX_BYTES {
            return Err(input.error("the libraries exceed the total code size limit").into());
        }
        texts.push(text.into_owned());
    }
    Ok(texts)
}
