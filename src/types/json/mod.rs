//! JSON documents: values, their text and stored encodings, paths and edits.
//!
//! - A [`Document`] is always within the [`limits`], and tracks its size so that it need not traverse its value.
//! - Clones share their contents, and an edit copies at most the containers on its path and the edited string.
//! - A failed edit changes nothing.
//! - No result depends on hashes, spare capacity, packing or sharing, so all replicas and engines agree. The
//!   exception is memory accounting, which subtracts the bytes that packing saves.

mod array;
mod cbor;
mod codec;
mod digits;
mod document;
mod journal;
pub(crate) mod limits;
mod node;
mod object;
mod parse;
pub mod path;
mod precision;
mod print;
mod text;
mod value;

pub use array::Array;
pub(crate) use digits::rounded_number;
pub use document::Document;
pub(crate) use node::Node;
pub use object::Object;
pub use parse::parse;
pub(crate) use parse::{ParseError, parse_with_precision};
pub(crate) use precision::Precision;
pub use print::Style;
pub use text::Text;
pub use value::Value;

#[cfg(test)]
mod tests;
