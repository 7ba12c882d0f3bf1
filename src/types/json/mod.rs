//! JSON documents: values, their text and stored forms, paths and edits.
//!
//! - A [`Document`] is within the [`limits`], and knows its size without walking its value.
//! - Clones share their contents, and an edit copies at most the containers on its path.
//! - An edit that fails has changed nothing.
//! - No result depends on hashes, spare capacity, packing or sharing, so all replicas and engines agree.

mod array;
mod cbor;
mod codec;
mod document;
mod journal;
pub mod limits;
mod node;
mod object;
mod parse;
pub mod path;
mod precision;
mod print;
mod text;
mod value;

pub use array::Array;
pub use document::Document;
pub use node::Node;
pub use object::Object;
pub use parse::{ParseError, parse, parse_with_precision};
pub use precision::Precision;
pub use print::Style;
pub use text::Text;
pub use value::Value;

#[cfg(test)]
mod tests;
