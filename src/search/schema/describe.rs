//! The reply of FT.INFO, which client libraries read by position, and its conversion back to an FT.CREATE.

use super::definition::Definition;
use super::field::{FLAGS, Field, KINDS, Kind};
use crate::codec::{Decode, Encode};
use crate::resp::client::Value;
use crate::resp::{Protocol, Reply};
use crate::search::arguments::name_in;
use crate::search::text::{LANGUAGES, Language};
use crate::search::vectors::distance::{ELEMENTS, METRICS};

/// The fields of `gc_stats`. They are always 0, because a removal updates the inverted indexes in place.
const GC_STATS: [&str; 7] = [
    "bytes_collected",
    "total_ms_run",
    "total_cycles",
    "average_cycle_time_ms",
    "last_run_time_ms",
    "gc_numeric_trees_missed",
    "gc_blocks_denied",
];

/// The size and state of an index, on one shard or summed over several.
#[derive(Clone, Debug, Default, Encode, Decode)]
pub(crate) struct Summary {
    pub(crate) documents: u64,
    pub(crate) expiring: u64,
    pub(crate) terms: u64,
    /// The number of (document, term) and (document, number) pairs.
    pub(crate) records: u64,
    pub(crate) words: u64,
    pub(crate) document_bytes: u64,
    pub(crate) key_table_bytes: u64,
    pub(crate) bytes: u64,
    pub(crate) vector_bytes: u64,
    /// The number of vectors not yet linked into their graph, which queries must scan.
    pub(crate) unlinked: u64,
    /// The number of changed keys waiting to be indexed.
    pub(crate) backlog: u64,
    /// The number of documents that failed to index. `failure` has the key and error of one of them.
    pub(crate) failures: u64,
    pub(crate) failure: Option<(Vec<u8>, String)>,
    /// The fraction of an index build that remains, on the slowest shard.
    pub(crate) unread: f64,
}

impl std::iter::Sum for Summary {
    fn sum<I: Iterator<Item = Self>>(all: I) -> Self {
        all.fold(Self::default(), |sum, one| Self {
            documents: sum.documents + one.documents,
            expiring: sum.expiring + one.expiring,
            terms: sum.terms + one.terms,
            records: sum.records + one.records,
            words: sum.words + one.words,
            document_bytes: sum.document_bytes + one.document_bytes,
            key_table_bytes: sum.key_table_bytes + one.key_table_bytes,
            bytes: sum.bytes + one.bytes,
            vector_bytes: sum.vector_bytes + one.vector_bytes,
            unlinked: sum.unlinked + one.unlinked,
            backlog: sum.backlog + one.backlog,
            failures: sum.failures + one.failures,
            failure: sum.failure.or(one.failure),
            unread: sum.unread.max(one.unread),
        })
    }
}

enum Item<'a> {
    Text(&'a [u8]),
    Integer(u64),
    Number(f64),
    List(Vec<Item<'a>>),
    Map(Vec<(&'a str, Item<'a>)>),
}

fn word(text: &str) -> Item<'_> {
    Item::Text(text.as_bytes())
}

impl Item<'_> {
    fn write(&self, reply: &mut Reply<'_>) {
        match self {
            Self::Text(text) => reply.bulk(text),
            Self::Integer(number) => reply.integer(number.cast_signed()),
            Self::Number(number) => reply.double(*number),
            Self::List(items) => {
                reply.array(items.len());
                items.iter().for_each(|item| item.write(reply));
            }
            Self::Map(pairs) => {
                reply.map(pairs.len());
                for (name, item) in pairs {
                    reply.simple(name);
                    item.write(reply);
                }
            }
        }
    }
}

fn attribute(field: &Field, protocol: Protocol) -> Item<'_> {
    let mut pairs = vec![
        ("identifier", Item::Text(&field.path)),
        ("attribute", Item::Text(&field.name)),
        ("type", word(name_in(KINDS, &field.kind))),
    ];
    pairs.extend((field.kind == Kind::Text).then_some(("WEIGHT", Item::Number(field.weight))));
    pairs.extend((field.kind == Kind::Tag).then_some(("SEPARATOR", Item::Text(field.separator.as_slice()))));
    if let Some(vector) = &field.vector {
        pairs.extend([
            ("algorithm", word(if vector.has_graph { "HNSW" } else { "FLAT" })),
            ("data_type", word(name_in(ELEMENTS, &vector.space.element))),
            ("dim", Item::Integer(vector.space.dimensions as u64)),
            ("distance_metric", word(name_in(METRICS, &vector.space.metric))),
        ]);
        if vector.has_graph {
            let numbers =
                [("M", vector.links), ("ef_construction", vector.ef_construction), ("ef_runtime", vector.ef_runtime)];
            pairs.extend(numbers.map(|(name, number)| (name, Item::Integer(number as u64))));
            pairs.push(("epsilon", Item::Number(vector.epsilon)));
        }
    }
    let flags = FLAGS.iter().filter(|(_, flag)| field.has(*flag)).map(|(name, _)| word(name));
    if protocol == Protocol::Resp2 {
        return Item::List(pairs.into_iter().flat_map(|(name, item)| [word(name), item]).chain(flags).collect());
    }
    pairs.push(("flags", Item::List(flags.collect())));
    Item::Map(pairs)
}

impl Definition {
    /// Writes the reply of FT.INFO. `cursors` counts the node's open cursors, their limit, and this index's cursors.
    pub(crate) fn describe(&self, summary: &Summary, cursors: [usize; 3], reply: &mut Reply<'_>) {
        let megabytes = |bytes: u64| Item::Number(bytes as f64 / f64::from(1 << 20));
        let mean = |sum: u64, count: u64| Item::Number(sum as f64 / count.max(1) as f64);
        let inverted_bytes = summary.bytes - summary.vector_bytes - summary.document_bytes;
        let mut definition = vec![
            ("key_type", word(if self.is_json { "JSON" } else { "HASH" })),
            ("prefixes", Item::List(self.prefixes.iter().map(|it| Item::Text(it)).collect())),
        ];
        definition.extend(self.filter.as_ref().map(|filter| ("filter", Item::Text(&filter.text))));
        if self.language != Language::English {
            definition.push(("default_language", word(name_in(LANGUAGES, &self.language))));
        }
        definition.push(("default_score", Item::Number(self.score)));
        definition.extend(self.score_field.as_ref().map(|path| ("score_field", Item::Text(path))));
        let [open, capacity, own] = cursors.map(|count| count as u64);
        let cursors =
            [("global_idle", open), ("global_total", open), ("index_capacity", capacity), ("index_total", own)];
        let (key, error) = summary.failure.as_ref().map_or((&b"N/A"[..], "N/A"), |(key, error)| (key, error));
        let errors = vec![
            ("indexing failures", Item::Integer(summary.failures)),
            ("last indexing error", word(error)),
            ("last indexing error key", Item::Text(key)),
        ];
        let mut pairs = vec![
            ("index_name", Item::Text(self.name())),
            ("index_options", Item::List(self.options.iter().map(|it| word(it)).collect())),
            ("index_definition", Item::Map(definition)),
            ("attributes", Item::List(self.fields.iter().map(|field| attribute(field, reply.protocol())).collect())),
            ("num_docs", Item::Integer(summary.documents)),
            ("max_doc_id", Item::Integer(summary.documents)),
            ("num_terms", Item::Integer(summary.terms)),
            ("num_records", Item::Integer(summary.records)),
            ("inverted_sz_mb", megabytes(inverted_bytes)),
            ("vector_index_sz_mb", megabytes(summary.vector_bytes)),
            ("total_inverted_index_blocks", Item::Integer(summary.terms)),
            ("offset_vectors_sz_mb", megabytes(summary.words * size_of::<u32>() as u64)),
            ("doc_table_size_mb", megabytes(summary.document_bytes)),
            // Sortable values are included in `inverted_sz_mb`.
            ("sortable_values_size_mb", megabytes(0)),
            ("key_table_size_mb", megabytes(summary.key_table_bytes)),
            ("records_per_doc_avg", mean(summary.records, summary.documents)),
            ("bytes_per_record_avg", mean(inverted_bytes, summary.records)),
            ("offsets_per_term_avg", mean(summary.words, summary.records)),
            ("offset_bits_per_record_avg", mean(summary.words * u64::from(u32::BITS), summary.records)),
            ("hash_indexing_failures", Item::Integer(summary.failures)),
            ("indexing", Item::Integer((summary.unread > 0.0).into())),
            ("percent_indexed", Item::Number(1.0 - summary.unread)),
            ("gc_stats", Item::Map(GC_STATS.map(|name| (name, Item::Number(0.0))).into())),
            ("cursor_stats", Item::Map(cursors.map(|(name, count)| (name, Item::Integer(count))).into())),
        ];
        if let Some(words) = &self.stop_words {
            pairs.push(("stopwords_list", Item::List(words.iter().map(|it| Item::Text(it)).collect())));
        }
        // node-redis 4 reads the fields above by position, so further fields must come after them.
        pairs.extend([
            ("total_index_memory_sz_mb", megabytes(summary.bytes)),
            ("unlinked_vectors", Item::Integer(summary.unlinked)),
            ("Index Errors", Item::Map(errors)),
        ]);
        Item::Map(pairs).write(reply);
    }
}

fn elements(value: &Value) -> &[Value] {
    if let Value::Array(elements) = value { elements } else { &[] }
}

fn bytes(value: &Value) -> Vec<u8> {
    if let Value::Bytes(bytes) = value { bytes.clone() } else { Vec::new() }
}

fn push_counted(command: &mut Vec<Vec<u8>>, name: impl Into<Vec<u8>>, words: Vec<Vec<u8>>) {
    command.extend([name.into(), words.len().to_string().into()]);
    command.extend(words);
}

/// The entries that Valkey's FT.INFO adds to a field's options: statistics, and the nested list `index`.
const VALKEY_FIGURES: [&str; 4] = ["user_indexed_memory", "size", "capacity", "index"];

/// Converts a field of Valkey's FT.INFO, which has nested lists and gives each flag a value.
fn in_redis_layout(field: &Value) -> Option<Vec<Vec<u8>>> {
    let (mut head, mut options, mut flags) = (Vec::new(), Vec::new(), Vec::new());
    let mut lists = vec![elements(field)];
    while let Some(list) = lists.pop() {
        for entry in list.chunks(2) {
            let (name, Some(value)) = (entry[0].text(), entry.get(1)) else {
                flags.push(bytes(&entry[0]));
                continue;
            };
            match name.to_ascii_lowercase().as_str() {
                "index" | "algorithm" => lists.push(elements(value)),
                "identifier" | "attribute" | "type" | "name" => head.extend([name.into(), bytes(value)]),
                "sortable" if value.text() == "UNF" => flags.extend(["SORTABLE".into(), "UNF".into()]),
                "casesensitive" | "no_stem" | "with_suffix_trie" | "sortable" | "unf" => {
                    flags.extend((value.text() == "1").then(|| name.replace('_', "").to_ascii_uppercase().into()));
                }
                "dimensions" => options.extend(["DIM".into(), bytes(value)]),
                figure if VALKEY_FIGURES.contains(&figure) => {}
                _ => options.extend([name.into(), bytes(value)]),
            }
        }
    }
    (head.len() >= 6).then(|| [head, options, flags].concat())
}

/// Rebuilds FT.CREATE from a RESP2 reply to FT.INFO. Keeps unsupported options other than `indexes_all`, so that
/// FT.CREATE rejects them by name.
pub(crate) fn command_from_info(info: &Value) -> Option<Vec<Vec<u8>>> {
    let part = |name: &str| elements(info).chunks_exact(2).find(|pair| pair[0].text() == name).map(|pair| &pair[1]);
    let words = |list: &Value| Vec::from_iter(elements(list).iter().map(bytes));
    let mut command = vec!["FT.CREATE".into(), bytes(part("index_name")?)];
    for pair in elements(part("index_definition")?).chunks_exact(2) {
        match pair[0].text().to_ascii_uppercase().trim_start_matches("DEFAULT_") {
            "KEY_TYPE" => command.extend(["ON".into(), bytes(&pair[1])]),
            "PREFIXES" => push_counted(&mut command, "PREFIX", words(&pair[1])),
            "INDEXES_ALL" => {}
            option => command.extend([option.into(), bytes(&pair[1])]),
        }
    }
    command.extend(part("index_options").map(words).unwrap_or_default());
    part("stopwords_list").inspect(|list| push_counted(&mut command, "STOPWORDS", words(list)));
    command.push("SCHEMA".into());
    for attribute in elements(part("attributes")?) {
        // Only Valkey reports sizes with a field.
        let is_valkey =
            elements(attribute).iter().step_by(2).any(|name| VALKEY_FIGURES.contains(&name.text().as_str()));
        let attribute = if is_valkey { in_redis_layout(attribute)? } else { words(attribute) };
        let [_, path, _, name, _, kind, options @ ..] = &attribute[..] else { return None };
        command.extend([path.clone(), "AS".into(), name.clone(), kind.clone()]);
        match options {
            [_, algorithm, rest @ ..] if kind == b"VECTOR" => {
                let (parameters, flags) = rest.split_at(rest.len() / 2 * 2);
                let renamed = parameters.iter().map(|it| if it == b"data_type" { "TYPE".into() } else { it.clone() });
                push_counted(&mut command, algorithm.clone(), renamed.collect());
                command.extend_from_slice(flags);
            }
            [_, separator, flags @ ..] if separator.is_empty() => command.extend_from_slice(flags),
            _ => command.extend_from_slice(options),
        }
    }
    Some(command)
}
