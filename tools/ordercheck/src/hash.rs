//! A quick hash for short keys that strangers may have chosen.
//!
//! Each checker draws its seed, so nobody can prepare keys that collide in it.

use std::hash::{BuildHasher, Hasher, RandomState};

pub(crate) type Map<K, V> = std::collections::HashMap<K, V, Seeded>;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Seeded(u64, u64);

impl Default for Seeded {
    fn default() -> Self {
        let random = RandomState::new();
        Self(random.hash_one(1), random.hash_one(2) | 1)
    }
}

impl BuildHasher for Seeded {
    type Hasher = Folded;

    fn build_hasher(&self) -> Folded {
        Folded { state: self.0, factor: self.1 }
    }
}

/// Multiplies word by word and folds the two halves of each product.
#[derive(Debug)]
pub(crate) struct Folded {
    state: u64,
    factor: u64,
}

impl Folded {
    #[inline]
    const fn mix(&mut self, word: u64) {
        let product = (self.state ^ word) as u128 * (self.factor as u128);
        self.state = (product as u64) ^ ((product >> 64) as u64).rotate_left(29);
    }
}

impl Hasher for Folded {
    #[inline]
    fn write(&mut self, bytes: &[u8]) {
        let (words, rest) = bytes.as_chunks();
        for word in words {
            self.mix(u64::from_le_bytes(*word));
        }
        let last = rest.iter().fold(0, |word, byte| word << 8 | u64::from(*byte));
        self.mix(last);
        // Zeros at the end are part of a key.
        self.mix(bytes.len() as u64 ^ 0x9e37_79b9_7f4a_7c15);
    }

    #[inline]
    fn write_u8(&mut self, value: u8) {
        self.mix(u64::from(value));
    }

    #[inline]
    fn write_u32(&mut self, value: u32) {
        self.mix(u64::from(value));
    }

    #[inline]
    fn write_u64(&mut self, value: u64) {
        self.mix(value);
    }

    #[inline]
    fn write_i64(&mut self, value: i64) {
        self.mix(value as u64);
    }

    #[inline]
    fn write_usize(&mut self, value: usize) {
        self.mix(value as u64);
    }

    #[inline]
    fn finish(&self) -> u64 {
        // One more fold, so that every bit of the state reaches every bit that a table looks at.
        let product = self.state as u128 * 0xa076_1d64_78bd_642f_u128;
        (product as u64) ^ ((product >> 64) as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_that_differ_a_little_spread_over_a_table() {
        let seeded = Seeded::default();
        let mut slots = [0_u32; 1 << 12];
        for n in 0..1_u32 << 16 {
            slots[seeded.hash_one(format!("case-{n}")) as usize % (1 << 12)] += 1;
        }
        let most = slots.iter().max().copied();
        assert!(most < Some(64), "16 a slot on average, {most:?} in the fullest");
        assert_ne!(seeded.hash_one(&b"a"[..]), seeded.hash_one(&b"a\0"[..]));
        assert_ne!(seeded.hash_one(1_i64), Seeded::default().hash_one(1_i64));
    }
}
