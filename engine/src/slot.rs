//! The slot of a key, one of 16384, and the shard of a slot. Source: the Redis Cluster
//! specification (CRC16-XMODEM of the key or of its hash tag).

pub const SLOT_COUNT: u32 = 16_384;

/// Hashes the key's tag (between the first `{` and the next `}`) if non-empty, or else the key.
#[inline]
pub fn slot_of(key: &[u8]) -> u16 {
    let hashed = if has_brace(key) { hash_tag(key) } else { key };
    crc16(hashed) & (SLOT_COUNT as u16 - 1)
}

/// Whether a `{` is in the key: eight bytes at a time, as keys are short.
fn has_brace(key: &[u8]) -> bool {
    const ONES: u64 = u64::from_ne_bytes([1; 8]);
    let (words, rest) = key.as_chunks();
    let in_words = words.iter().fold(0, |found, word| {
        let differences = u64::from_le_bytes(*word) ^ (ONES * b'{' as u64);
        found | (differences.wrapping_sub(ONES) & !differences & (ONES << 7))
    });
    in_words != 0 || rest.contains(&b'{')
}

/// Whether the slot is decided by a tag, so that no suffix changes it.
pub(crate) fn has_tag(key: &[u8]) -> bool {
    hash_tag(key).len() < key.len()
}

fn hash_tag(key: &[u8]) -> &[u8] {
    let Some(open) = memchr::memchr(b'{', key) else { return key };
    let rest = &key[open + 1..];
    match memchr::memchr(b'}', rest) {
        Some(close) if close > 0 => &rest[..close],
        _ => key,
    }
}

/// The shard of a slot when the slots are cut into `shard_count` contiguous ranges.
pub fn shard_of_slot(slot: u16, shard_count: usize) -> usize {
    debug_assert!((1..=SLOT_COUNT as usize).contains(&shard_count));
    slot as usize * shard_count / SLOT_COUNT as usize
}

/// The lowest slot of a shard, or [`SLOT_COUNT`] if `shard == shard_count`.
pub fn first_slot_of(shard: usize, shard_count: usize) -> u16 {
    (shard * SLOT_COUNT as usize).div_ceil(shard_count) as u16
}

/// The least number that hashes to a slot. The first call takes about 2 ms.
pub(crate) fn tag_of_slot(slot: u16) -> u32 {
    static TAGS: std::sync::LazyLock<Vec<u32>> = std::sync::LazyLock::new(|| {
        let mut tags = vec![0; SLOT_COUNT as usize];
        // Every slot has a number in this range.
        for number in (0..110_000).rev() {
            tags[usize::from(slot_of(itoa::Buffer::new().format(number).as_bytes()))] = number;
        }
        tags
    });
    TAGS[usize::from(slot)]
}

/// `CRC16[n][b]` is the remainder of byte `b` followed by `n` zero bytes, so that eight bytes take
/// eight independent lookups ("slicing by 8", Kounavis and Berry 2005).
static CRC16: [[u16; 256]; 8] = crc16_tables();

const fn crc16_tables() -> [[u16; 256]; 8] {
    let mut tables = [[0u16; 256]; 8];
    let mut byte = 0;
    while byte < 256 {
        let mut crc = (byte as u16) << 8;
        let mut step = 0;
        while step < 64 {
            crc = if crc & 0x8000 != 0 { (crc << 1) ^ 0x1021 } else { crc << 1 };
            step += 1;
            if step % 8 == 0 {
                tables[step / 8 - 1][byte] = crc;
            }
        }
        byte += 1;
    }
    tables
}

fn crc16(bytes: &[u8]) -> u16 {
    let (words, tail) = bytes.as_chunks::<8>();
    let crc = words.iter().fold(0u16, |crc, word| {
        let lead = [word[0] ^ (crc >> 8) as u8, word[1] ^ crc as u8];
        let rest = (2..8).fold(0, |sum, at| sum ^ CRC16[7 - at][usize::from(word[at])]);
        CRC16[7][usize::from(lead[0])] ^ CRC16[6][usize::from(lead[1])] ^ rest
    });
    tail.iter().fold(crc, |crc, &b| (crc << 8) ^ CRC16[0][usize::from((crc >> 8) as u8 ^ b)])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shard_begins_at_its_first_slot() {
        for count in [1, 2, 3, 7, 100, 4096] {
            assert_eq!([0, count].map(|shard| first_slot_of(shard, count)), [0, 16_384]);
            for shard in 1..count {
                let first = first_slot_of(shard, count);
                assert_eq!(
                    [first - 1, first].map(|at| shard_of_slot(at, count)),
                    [shard - 1, shard]
                );
            }
        }
    }

    #[test]
    fn published_check_value() {
        assert_eq!(crc16(b"123456789"), 0x31C3);
    }

    #[test]
    fn eight_bytes_at_a_time_is_the_same_as_one() {
        let bytes: Vec<u8> = (0..100u32).map(|i| (i * 37 % 251) as u8).collect();
        for end in 0..bytes.len() {
            let plain = bytes[..end].iter().fold(0u16, |crc, &b| {
                (0..8).fold(crc ^ u16::from(b) << 8, |crc, _| {
                    if crc & 0x8000 != 0 { (crc << 1) ^ 0x1021 } else { crc << 1 }
                })
            });
            assert_eq!(crc16(&bytes[..end]), plain, "{end} bytes");
            let mut braced = bytes[..end].to_vec();
            assert_eq!(has_brace(&braced), braced.contains(&b'{'));
            braced.push(b'{');
            assert!(has_brace(&braced));
        }
    }

    #[test]
    fn hash_tags_follow_the_specification() {
        assert_eq!(slot_of(b"{user1000}.following"), slot_of(b"{user1000}.followers"));
        assert_eq!(slot_of(b"foo{}{bar}"), crc16(b"foo{}{bar}") & 16383);
        assert_eq!(hash_tag(b"foo{{bar}}zap"), b"{bar");
        assert_eq!(hash_tag(b"foo{bar}{zap}"), b"bar");
        assert_eq!(hash_tag(b"foo{bar"), b"foo{bar");
    }

    #[test]
    fn shards_are_contiguous_and_all_used() {
        for count in [1, 2, 3, 7, 16, 64] {
            let shards: Vec<usize> =
                (0..SLOT_COUNT as u16).map(|s| shard_of_slot(s, count)).collect();
            assert!(shards.is_sorted());
            assert_eq!((shards[0], shards[shards.len() - 1]), (0, count - 1));
        }
    }
}
