//! The Redis serialization protocol (RESP): parses requests and encodes replies. Nothing here knows about commands,
//! sockets or time.
//!
//! [`RequestParser`] finds requests in a growing input buffer. **No argument is copied:** each is a range of that
//! buffer. Only inline requests, which need unquoting, are an exception. The parser is our own because it is the hot
//! path. It resumes in the middle of a request, rejects an excessive length before the data arrives, and gives Redis's
//! exact protocol errors, for inline commands too.
//!
//! [`Reply`] appends RESP2 or RESP3 to a vector, or to a [`ReplyBuffer`], which grows in chunks and enforces a size
//! limit. Shards return encoded replies, and [`ReplyReader`] parses them where they have to be merged. It trusts its
//! input.
//!
//! [`client`] talks to other servers, whose replies are not trusted. It serves the CLI, MIGRATE and live import, and is
//! built on the `redis-protocol` crate. **The crate only sees complete replies of bounded depth**, because its decoder
//! is recursive and cannot resume.

mod buffer;
pub mod client;
pub(crate) mod error_kind;
mod parser;
mod reader;
mod reply;
pub(crate) mod samples;

pub use buffer::ReplyBuffer;
pub use parser::ProtocolError;
pub use parser::{ParseLimits, Parsed, RequestParser};
pub(crate) use reader::ReplyReader;
pub use reply::{Protocol, Reply};
