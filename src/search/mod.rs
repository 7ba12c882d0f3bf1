//! The search engine behind `FT.*`: index definitions, indexes, queries and results.
//!
//! This module has no access to stores, locks or shards, and reads documents only through the `Source` trait.
//! `shard/search/` keeps the indexes up to date, and `server/search/` fans a query out to all shards.
//! `docs/internals/search.md` describes both.
//!
//! # Indexes
//! `schema` parses FT.CREATE into a `Definition`, and keeps the catalog of definitions and aliases, which is stored in
//! the metadata. From a definition, each replica builds an `Index` with one column per field: an inverted index for
//! TEXT and TAG, sorted numbers for NUMERIC and GEO, and `vectors`, optionally with an HNSW graph, for VECTOR. An index
//! is copy-on-write, so a slow query can keep its version while writes continue.
//!
//! # Queries
//! `request` parses FT.SEARCH, FT.AGGREGATE and FT.HYBRID into a `Request`: a query and a pipeline of steps. On each
//! shard, `query` evaluates the query to a bitmap of documents and scores them, and the `aggregate` steps that need no
//! other shard produce a `Part`. The client's node merges the parts, runs the remaining steps and writes the reply.
//!
//! # Invariants
//! - Only definitions are replicated. Each replica derives its indexes from its store, and no index data reaches the
//!   log, a snapshot or a migration.
//! - The state machine never takes an index's lock, and no search runs in the log, because graphs differ between
//!   replicas.
//! - Apart from graph searches, random samples and floating-point rounding, no result depends on the order of writes or
//!   the number of shards. Replicas number their documents differently, so ties are broken by key.
//! - A query charges its time and memory to a `Budget`, and its recursion is bounded.

mod aggregate;
mod arguments;
mod budget;
mod content;
mod error;
mod index;
mod limits;
mod number;
mod query;
mod request;
mod schema;
#[cfg(test)]
mod tests;
mod text;
mod value;
mod vectors;

pub(crate) use arguments::Arguments;
pub(crate) use budget::{Budget, TIME_MAX};
pub(crate) use content::{Content, Record, Source, Visit};
pub(crate) use error::{Result, SearchError, invalid, quoted};
pub(crate) use index::Index;
pub(crate) use limits::Limits;
pub(crate) use query::scoring::Statistics;
pub(crate) use request::Request;
pub(crate) use request::portion::{Part, Portion, Scale};
pub(crate) use request::results::Results;
pub(crate) use schema::catalog::{Catalog, RECORDS};
pub(crate) use schema::definition::Definition;
pub(crate) use schema::describe::{Summary, command_from_info};

/// Returns whether an FT.SEARCH or FT.AGGREGATE is valid for the index that `create` defines. Used for fuzzing.
pub fn accepts(create: &[&[u8]], request: &[&[u8]]) -> bool {
    let run = || {
        let index = Index::new(Definition::parse(0, create)?.into());
        Request::parse(&index.definition, request)?.statistics(&index, None, &Budget::new(TIME_MAX))
    };
    run().is_ok()
}
