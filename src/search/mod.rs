//! The search engine behind `FT.*`: definitions, indexes, queries and their results. It knows no store, lock or shard.
//!
//! | folder | purpose |
//! |---|---|
//! | `schema/` | definitions of indexes, their catalog, and FT.INFO |
//! | `index/` | one replica's index: documents, terms and numbers |
//! | `vectors/` | distances, exact scans and the HNSW graph |
//! | `query/` | the query language, matching and scores |
//! | `aggregate/` | expressions, reducers and the steps of FT.AGGREGATE |
//! | `request/` | FT.SEARCH, FT.AGGREGATE and FT.HYBRID: options, one shard's part, and the merged reply |
//!
//! # Invariants
//! - An index is derived from the stored documents. Nothing in it reaches the log, a snapshot or a migration.
//! - Apart from the approximate results of a graph, no result depends on the order of writes or on the number of shards.
//! - A query charges its time and memory to a budget, and its recursion is bounded.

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

/// Whether an index defined by an FT.CREATE can run an FT.SEARCH or FT.AGGREGATE. For fuzzing.
pub fn accepts(create: &[&[u8]], request: &[&[u8]]) -> bool {
    let run = || {
        let index = Index::new(Definition::parse(0, create)?.into());
        Request::parse(&index.definition, request, crate::level::Level::OF_BUILD)?.statistics(
            &index,
            None,
            &Budget::new(TIME_MAX),
        )
    };
    run().is_ok()
}
