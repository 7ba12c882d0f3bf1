//! Thresholds of the compact encodings, under Redis's names.

/// The size limits of compact encodings and nodes, and a new stream's idempotency limits. The defaults are Redis's,
/// except for `hash_max_listpack_entries`, which is 512 in Redis and in `settings/table.rs`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EncodingSettings {
    pub hash_max_listpack_entries: usize,
    /// Maximum bytes of a field or value in a listpack hash.
    pub hash_max_listpack_value: usize,
    /// If positive, the maximum number of elements in a list node. If negative, a node's size limit: from -1 (4 KiB) to
    /// -5 (64 KiB), doubling at each step.
    pub list_max_listpack_size: i64,
    pub set_max_intset_entries: usize,
    pub set_max_listpack_entries: usize,
    /// Maximum bytes of a member in a listpack set.
    pub set_max_listpack_value: usize,
    pub zset_max_listpack_entries: usize,
    /// Maximum bytes of a member in a listpack sorted set.
    pub zset_max_listpack_value: usize,
    /// Maximum size of a sparse HyperLogLog, including its header.
    pub hll_sparse_max_bytes: usize,
    /// 0 means no limit.
    pub stream_node_max_bytes: usize,
    /// 0 means no limit.
    pub stream_node_max_entries: usize,
    /// `stream-idmp-duration`: how long a new stream remembers an idempotent ID.
    pub stream_idmp_duration_s: usize,
    /// `stream-idmp-maxsize`: how many idempotent IDs a new stream remembers per producer.
    pub stream_idmp_max_size: usize,
}

impl Default for EncodingSettings {
    fn default() -> Self {
        Self::DEFAULT
    }
}

impl EncodingSettings {
    pub const DEFAULT: Self = Self {
        hash_max_listpack_entries: 128,
        hash_max_listpack_value: 64,
        list_max_listpack_size: -2,
        set_max_intset_entries: 512,
        set_max_listpack_entries: 128,
        set_max_listpack_value: 64,
        zset_max_listpack_entries: 128,
        zset_max_listpack_value: 64,
        hll_sparse_max_bytes: 3000,
        stream_node_max_bytes: 4096,
        stream_node_max_entries: 100,
        stream_idmp_duration_s: 100,
        stream_idmp_max_size: 100,
    };

    /// Sets a threshold by its configuration name. Returns false if the name is unknown or the value is invalid.
    pub fn set(&mut self, name: &[u8], value: &[u8]) -> bool {
        let Some(number) = std::str::from_utf8(value).ok().and_then(|value| value.parse::<i64>().ok()) else {
            return false;
        };
        if name == b"list-max-listpack-size" {
            self.list_max_listpack_size = number;
            return true;
        }
        let Ok(value) = usize::try_from(number) else { return false };
        match name {
            b"hash-max-listpack-entries" => self.hash_max_listpack_entries = value,
            b"hash-max-listpack-value" => self.hash_max_listpack_value = value,
            b"set-max-intset-entries" => self.set_max_intset_entries = value,
            b"set-max-listpack-entries" => self.set_max_listpack_entries = value,
            b"set-max-listpack-value" => self.set_max_listpack_value = value,
            b"zset-max-listpack-entries" => self.zset_max_listpack_entries = value,
            b"zset-max-listpack-value" => self.zset_max_listpack_value = value,
            b"hll-sparse-max-bytes" => self.hll_sparse_max_bytes = value,
            b"stream-node-max-bytes" => self.stream_node_max_bytes = value,
            b"stream-node-max-entries" => self.stream_node_max_entries = value,
            b"stream-idmp-duration" => self.stream_idmp_duration_s = value,
            b"stream-idmp-maxsize" => self.stream_idmp_max_size = value,
            _ => return false,
        }
        true
    }
}

impl EncodingSettings {
    pub(crate) fn all(&self) -> [(&'static str, i64); 13] {
        let number = |value: usize| i64::try_from(value).unwrap_or(i64::MAX);
        [
            ("hash-max-listpack-entries", number(self.hash_max_listpack_entries)),
            ("hash-max-listpack-value", number(self.hash_max_listpack_value)),
            ("list-max-listpack-size", self.list_max_listpack_size),
            ("set-max-intset-entries", number(self.set_max_intset_entries)),
            ("set-max-listpack-entries", number(self.set_max_listpack_entries)),
            ("set-max-listpack-value", number(self.set_max_listpack_value)),
            ("zset-max-listpack-entries", number(self.zset_max_listpack_entries)),
            ("zset-max-listpack-value", number(self.zset_max_listpack_value)),
            ("hll-sparse-max-bytes", number(self.hll_sparse_max_bytes)),
            ("stream-node-max-bytes", number(self.stream_node_max_bytes)),
            ("stream-node-max-entries", number(self.stream_node_max_entries)),
            ("stream-idmp-duration", number(self.stream_idmp_duration_s)),
            ("stream-idmp-maxsize", number(self.stream_idmp_max_size)),
        ]
    }

    pub fn changed(&self) -> impl Iterator<Item = (&'static str, i64)> {
        let pairs = self.all().into_iter().zip(Self::DEFAULT.all());
        pairs.filter(|(own, default)| own != default).map(|(own, _)| own)
    }
}

/// Longest string, in bytes, that reports the `embstr` encoding. From Redis's object.c.
pub const EMBSTR_MAX_BYTES: usize = 44;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_changed_makes_the_same_settings() {
        assert_eq!(EncodingSettings::DEFAULT.changed().count(), 0);
        for (name, value) in EncodingSettings::DEFAULT.all() {
            let mut settings = EncodingSettings::DEFAULT;
            assert!(settings.set(name.as_bytes(), (value + 1).to_string().as_bytes()), "{name}");
            assert_eq!(settings.changed().collect::<Vec<_>>(), [(name, value + 1)]);
        }
    }
}
