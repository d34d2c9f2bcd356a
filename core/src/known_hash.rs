//! The default partitioners of Kafka's clients. A consumer recognizes them by where a topic's keys are.

use std::num::NonZeroU32;

/// A hash that is taken modulo the partition count. The numbers are stored in progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum KnownHash {
    /// The Java client's.
    Murmur2 = 1,
    /// librdkafka's.
    #[cfg(feature = "crc32")]
    Crc32 = 2,
    /// Sarama's.
    Fnv1a = 3,
}

impl KnownHash {
    pub(crate) const ALL: [Self; 2 + cfg!(feature = "crc32") as usize] = [
        Self::Murmur2,
        #[cfg(feature = "crc32")]
        Self::Crc32,
        Self::Fnv1a,
    ];

    /// The partition of `key`.
    #[must_use]
    pub fn route(self, key: &[u8], partitions: NonZeroU32) -> u32 {
        self.of(key) % partitions
    }

    pub(crate) fn of(self, key: &[u8]) -> u32 {
        match self {
            Self::Murmur2 => murmur2(key) & 0x7fff_ffff,
            #[cfg(feature = "crc32")]
            Self::Crc32 => crc32fast::hash(key),
            Self::Fnv1a => {
                let step =
                    |hash: u32, byte: &u8| (hash ^ u32::from(*byte)).wrapping_mul(0x0100_0193);
                // The absolute value, which differs from masking the sign bit.
                key.iter().fold(0x811c_9dc5, step).cast_signed().unsigned_abs()
            }
        }
    }
}

fn murmur2(data: &[u8]) -> u32 {
    const M: u32 = 0x5bd1_e995;
    let mut hash = 0x9747_b28c ^ data.len() as u32;
    let (words, rest) = data.as_chunks::<4>();
    for word in words {
        let mut k = u32::from_le_bytes(*word).wrapping_mul(M);
        k ^= k >> 24;
        hash = hash.wrapping_mul(M) ^ k.wrapping_mul(M);
    }
    for (at, byte) in rest.iter().enumerate() {
        hash ^= u32::from(*byte) << (8 * at);
    }
    if !rest.is_empty() {
        hash = hash.wrapping_mul(M);
    }
    hash ^= hash >> 13;
    hash = hash.wrapping_mul(M);
    hash ^ (hash >> 15)
}
