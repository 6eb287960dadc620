//! The sizes up to which a collection keeps its packed form, with Redis's names and defaults.

/// The encoding thresholds of Redis 7.2, such as `hash-max-listpack-entries`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EncodingLimits {
    pub hash_max_listpack_entries: usize,
    /// Longest field or value, in bytes.
    pub hash_max_listpack_value: usize,
    /// Longest HyperLogLog in the sparse form.
    pub hll_sparse_max_bytes: usize,
    pub set_max_intset_entries: usize,
    pub set_max_listpack_entries: usize,
    pub set_max_listpack_value: usize,
    pub zset_max_listpack_entries: usize,
    pub zset_max_listpack_value: usize,
    /// Above 0: items per node. -1 to -5: 4, 8, 16, 32 or 64 KiB per node.
    pub list_max_listpack_size: i64,
    /// Nodes at each end of a list that stay uncompressed; 0: all.
    pub list_compress_depth: usize,
    /// List items of this size get their own node (DEBUG QUICKLIST-PACKED-THRESHOLD).
    pub list_packed_threshold_bytes: usize,
    /// Bounds of a node of a stream; 0 for none.
    pub stream_node_max_entries: usize,
    pub stream_node_max_bytes: usize,
}

impl Default for EncodingLimits {
    fn default() -> Self {
        Self {
            hash_max_listpack_entries: 512,
            hash_max_listpack_value: 64,
            hll_sparse_max_bytes: 3000,
            set_max_intset_entries: 512,
            set_max_listpack_entries: 128,
            set_max_listpack_value: 64,
            zset_max_listpack_entries: 128,
            zset_max_listpack_value: 64,
            list_max_listpack_size: -2,
            list_compress_depth: 0,
            list_packed_threshold_bytes: LIST_PACKED_THRESHOLD_BYTES,
            stream_node_max_entries: 100,
            stream_node_max_bytes: 4096,
        }
    }
}

/// Redis's default: larger than any item can be by default.
pub const LIST_PACKED_THRESHOLD_BYTES: usize = 1 << 30;

/// A node limited by the number of its items holds no more bytes than this, as in Redis.
const NODE_BYTES_SAFETY_MAX: usize = 8192;

/// The size limits of a list node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct NodeLimit {
    pub(super) bytes_max: usize,
    pub(super) len_max: usize,
}

impl EncodingLimits {
    pub(super) fn list_node(&self) -> NodeLimit {
        let limit = self.list_listpack();
        NodeLimit { bytes_max: limit.bytes_max.min(self.list_packed_threshold_bytes), ..limit }
    }

    /// The limits of a list stored as a single listpack.
    pub(super) fn list_listpack(&self) -> NodeLimit {
        match self.list_max_listpack_size {
            size @ 0.. => NodeLimit {
                bytes_max: NODE_BYTES_SAFETY_MAX,
                len_max: usize::try_from(size).unwrap_or(usize::MAX).max(1),
            },
            size => {
                let level = size.unsigned_abs().min(5);
                NodeLimit { bytes_max: 2048 << level, len_max: usize::MAX }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_sizes_match_redis() {
        let node = |size| {
            EncodingLimits { list_max_listpack_size: size, ..Default::default() }.list_node()
        };
        assert_eq!(node(-1).bytes_max, 4096);
        assert_eq!(node(-2).bytes_max, 8192);
        assert_eq!(node(-5).bytes_max, 65_536);
        assert_eq!(node(-9), node(-5));
        assert_eq!(node(0).len_max, 1);
        assert_eq!(node(7), NodeLimit { bytes_max: 8192, len_max: 7 });
    }
}
