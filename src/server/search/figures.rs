//! Search statistics for INFO and the metrics.

use std::sync::atomic::Ordering::Relaxed;

use crate::search::Summary;
use crate::server::Server;

impl Server {
    /// Returns the name, help text and value of each statistic.
    pub(in crate::server) fn search_figures(&self) -> [(&'static str, &'static str, u64); 9] {
        let all: Summary = self.replicas().iter().map(|replica| replica.search.summary()).sum();
        [
            ("search_number_of_indexes", "Search indexes.", self.catalog().indexes().len() as u64),
            ("search_documents", "Documents in the indexes of this node's replicas.", all.documents),
            ("search_memory_bytes", "Estimated memory of those indexes, in bytes.", all.bytes),
            ("search_indexing", "1 while an index is being built on this node.", (all.unread > 0.0).into()),
            ("search_backlog", "Changed keys that wait to be indexed.", all.backlog),
            ("search_unlinked_vectors", "Vectors that wait to be added to an HNSW graph.", all.unlinked),
            ("search_indexing_failures", "Documents that are not indexed because of an invalid value.", all.failures),
            ("search_cursors", "Open cursors of aggregations.", self.search.cursors.lock().len() as u64),
            (
                "search_locked_queries_total",
                "Searches that locked slots because transactions across shards kept changing their index.",
                self.search.locked_queries.load(Relaxed),
            ),
        ]
    }
}
