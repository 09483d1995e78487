//! Maps a key to its partition, like Kafka's default partitioner or librdkafka's.
//!
//! All protocols and clients must agree, or the records of one key lose their order. So this is
//! `org.apache.kafka.common.utils.Utils.murmur2` bit for bit, sign handling included.

const SEED: u32 = 0x9747_b28c;
const M: u32 = 0x5bd1_e995;
const R: u32 = 24;

/// Returns the partition of `key` in a topic of `partition_count` partitions.
///
/// A topic has at least one partition. For a count of 0 this returns 0, which the cluster then
/// rejects as unknown.
#[must_use]
pub fn partition_of_key(key: &[u8], partition_count: u32) -> u32 {
    // Kafka's toPositive drops the sign bit; an absolute value would choose differently.
    let positive = murmur2(key) & 0x7fff_ffff;
    positive.checked_rem(partition_count).unwrap_or(0)
}

/// As [`partition_of_key`], by the key's CRC-32: librdkafka's partitioner `consistent`.
#[must_use]
pub fn partition_of_key_crc32(key: &[u8], partition_count: u32) -> u32 {
    let mut crc = flate2::Crc::new();
    crc.update(key);
    crc.sum().checked_rem(partition_count).unwrap_or(0)
}

/// Kafka's murmur2. Kafka interprets the same bits as a signed number.
fn murmur2(data: &[u8]) -> u32 {
    // Keys fit into a batch, so they are far below 4 GiB; otherwise the low bits would do.
    let length = u32::try_from(data.len() & 0xffff_ffff).expect("masked to 32 bits");
    let mut hash = SEED ^ length;
    let (words, tail) = data.as_chunks::<4>();
    for word in words {
        let mut k = u32::from_le_bytes(*word).wrapping_mul(M);
        k ^= k >> R;
        hash = hash.wrapping_mul(M) ^ k.wrapping_mul(M);
    }
    if !tail.is_empty() {
        let mut last = [0; 4];
        last[..tail.len()].copy_from_slice(tail);
        hash = (hash ^ u32::from_le_bytes(last)).wrapping_mul(M);
    }
    hash ^= hash >> 13;
    hash = hash.wrapping_mul(M);
    hash ^ (hash >> 15)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn murmur2_gives_the_values_of_kafkas_own_test() {
        let vectors: [(&[u8], i32); 6] = [
            (b"21", -973_932_308),
            (b"foobar", -790_332_482),
            (b"a-little-bit-long-string", -985_981_536),
            (b"a-little-bit-longer-string", -1_486_304_829),
            (b"lkjh234lh9fiuh90y23oiuhsafujhadof229phr9h19h89h8", -58_897_971),
            (b"abc", 479_470_107),
        ];
        for (key, expected) in vectors {
            assert_eq!(murmur2(key).cast_signed(), expected, "{key:?}");
        }
    }

    #[test]
    fn the_sign_bit_is_dropped_before_the_remainder() {
        // -973932308 without its sign bit is 1173551340.
        assert_eq!(partition_of_key(b"21", 1000), 340);
        assert_eq!(partition_of_key(b"21", 1), 0);
        assert_eq!(partition_of_key(b"", 4), partition_of_key(b"", 4));
    }

    #[test]
    fn crc32_keeps_its_sign_bit() {
        // The check value of CRC-32 is 3421780262.
        assert_eq!(partition_of_key_crc32(b"123456789", 1000), 262);
        assert_eq!(partition_of_key_crc32(b"123456789", 0), 0);
    }

    #[test]
    fn a_topic_without_partitions_is_no_reason_to_panic() {
        assert_eq!(partition_of_key(b"21", 0), 0);
    }
}
