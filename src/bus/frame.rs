//! The wire format of the bus.
//!
//! A connection carries frames. All integers are little endian:
//!
//! ```text
//! offset
//!  0  length    u32   bytes that follow
//!  4  version   u8    = 1
//!  5  kind      u8    see `Kind`
//!  6  service   u8    selects the handler, and is echoed in the response; otherwise 0, except in `stand_in::PONG`
//!  7  reserved  u8    = 0
//!  8  group     u32   raft group, or a service-specific value
//! 12  request   u64   request ID, chosen by the caller and echoed in the response
//! 20  payload
//! ```
//!
//! The first frames of a connection are its handshake; see `greeting`. The version above covers only the frame layout.
//! The feature levels in the handshake cover the payloads.

use bytes::Bytes;

use crate::codec::{DecodeError, Reader};

pub(super) const VERSION: u8 = 1;
pub(super) const HEADER_BYTES: usize = 20;
/// The size of the length field, which is not included in the length.
pub(super) const LENGTH_BYTES: usize = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum Kind {
    /// Part of the handshake.
    Hello = 0,
    Request = 1,
    /// A successful response.
    Answer = 2,
    /// An error response. The payload is the message.
    Refusal = 3,
    /// A request without a response.
    OneWay = 4,
    Ping = 5,
    /// The response to a `Ping`. Also sent unsolicited to show that the node is alive.
    Pong = 6,
    /// The service does not exist, or is not offered to this peer. The payload is the reason.
    Unserved = 7,
}

impl Kind {
    fn from_code(code: u8) -> Option<Self> {
        Some(match code {
            0 => Kind::Hello,
            1 => Kind::Request,
            2 => Kind::Answer,
            3 => Kind::Refusal,
            4 => Kind::OneWay,
            5 => Kind::Ping,
            6 => Kind::Pong,
            7 => Kind::Unserved,
            _ => return None,
        })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Header {
    pub(super) kind: Kind,
    pub(super) service: u8,
    pub(super) group: u32,
    pub(super) request: u64,
}

impl Header {
    pub(super) fn plain(kind: Kind) -> Self {
        Self { kind, service: 0, group: 0, request: 0 }
    }

    /// Encodes the header. The caller must have checked `payload_bytes` against the frame size limit.
    pub(super) fn encode(&self, payload_bytes: usize) -> [u8; HEADER_BYTES] {
        let length = u32::try_from(HEADER_BYTES - LENGTH_BYTES + payload_bytes).expect("a frame's length fits in u32");
        let mut out = [0; HEADER_BYTES];
        out[..4].copy_from_slice(&length.to_le_bytes());
        out[4] = VERSION;
        out[5] = self.kind as u8;
        out[6] = self.service;
        out[8..12].copy_from_slice(&self.group.to_le_bytes());
        out[12..20].copy_from_slice(&self.request.to_le_bytes());
        out
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes, "bus frame");
        if reader.u8()? != VERSION {
            return Err(reader.error("unknown frame version"));
        }
        let kind = Kind::from_code(reader.u8()?).ok_or_else(|| reader.error("unknown frame type"))?;
        let service = reader.u8()?;
        if reader.u8()? != 0 {
            return Err(reader.error("the frame's reserved byte is not zero"));
        }
        Ok(Self { kind, service, group: reader.u32()?, request: reader.u64()? })
    }
}

#[derive(Debug)]
pub(super) struct OutFrame {
    pub(super) head: [u8; HEADER_BYTES],
    pub(super) body: Body,
}

impl OutFrame {
    pub(super) fn new(header: &Header, body: Body) -> Self {
        Self { head: header.encode(body.len()), body }
    }

    pub(super) fn len(&self) -> usize {
        HEADER_BYTES + self.body.len()
    }
}

/// A payload, in pieces that are written in sequence without being concatenated.
#[derive(Clone, Debug, Default)]
pub(crate) struct Body(pub(super) smallvec::SmallVec<[Bytes; 2]>);

impl Body {
    pub(crate) fn push(&mut self, piece: Bytes) {
        if !piece.is_empty() {
            self.0.push(piece);
        }
    }

    #[cfg(test)]
    pub(crate) fn pieces(&self) -> impl Iterator<Item = &Bytes> {
        self.0.iter()
    }

    pub(crate) fn len(&self) -> usize {
        self.0.iter().map(Bytes::len).sum()
    }
}

impl From<Bytes> for Body {
    fn from(piece: Bytes) -> Self {
        let mut body = Body::default();
        body.push(piece);
        body
    }
}

impl From<Vec<u8>> for Body {
    fn from(piece: Vec<u8>) -> Self {
        Bytes::from(piece).into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_round_trip_and_every_cut_is_an_error() {
        let header = Header { kind: Kind::Request, service: 9, group: 7, request: u64::MAX };
        let bytes = header.encode(5);
        assert_eq!(bytes[..4], 21u32.to_le_bytes());
        assert_eq!(Header::decode(&bytes[4..]), Ok(header));
        for cut in 4..HEADER_BYTES {
            assert!(Header::decode(&bytes[4..cut]).is_err(), "cut at {cut}");
        }
        for (at, value) in [(4, 2), (5, 99), (7, 1)] {
            let mut other = bytes;
            other[at] = value;
            assert!(Header::decode(&other[4..]).is_err(), "byte {at}");
        }
    }
}
