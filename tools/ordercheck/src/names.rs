//! Names of groups to numbers, in one look at memory for all but long ones.

use std::hash::BuildHasher;

use hashbrown::HashTable;

use crate::hash::Seeded;

/// Names up to this long lie in the table itself.
const SHORT: usize = 22;

#[derive(Debug, Default)]
pub(crate) struct Names {
    seeded: Seeded,
    table: HashTable<Entry>,
    long: Vec<u8>,
}

#[derive(Clone, Copy, Debug)]
struct Entry {
    number: u32,
    /// Of a long name the length and the start in `long`, of a short one the bytes.
    bytes: [u8; SHORT],
    /// `LONG` for a long name.
    short: u8,
}

const LONG: u8 = u8::MAX;

impl Names {
    /// The number of a name; a new one has the number after the last.
    pub(crate) fn number(&mut self, name: &[u8]) -> Result<u32, u32> {
        let Self { seeded, table, long } = self;
        let hash = seeded.hash_one(name);
        if let Some(entry) = table.find(hash, |entry| entry.name(long) == name) {
            return Ok(entry.number);
        }
        let number = table.len() as u32;
        let mut bytes = [0; SHORT];
        let mut short = name.len() as u8;
        if name.len() <= SHORT {
            bytes[..name.len()].copy_from_slice(name);
        } else {
            short = LONG;
            bytes[..8].copy_from_slice(&(name.len() as u64).to_le_bytes());
            bytes[8..16].copy_from_slice(&(long.len() as u64).to_le_bytes());
            long.extend_from_slice(name);
        }
        let entry = Entry { number, bytes, short };
        table.insert_unique(hash, entry, |entry| seeded.hash_one(entry.name(long)));
        Err(number)
    }
}

impl Entry {
    #[inline]
    fn name<'a>(&'a self, long: &'a [u8]) -> &'a [u8] {
        if self.short != LONG {
            return &self.bytes[..usize::from(self.short)];
        }
        let [mut length, mut start] = [[0; 8]; 2];
        length.copy_from_slice(&self.bytes[..8]);
        start.copy_from_slice(&self.bytes[8..16]);
        let start = u64::from_le_bytes(start) as usize;
        &long[start..start + u64::from_le_bytes(length) as usize]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_keeps_its_number_however_long_it_is() {
        let mut names = Names::default();
        let all: Vec<Vec<u8>> = (0..300).map(|n| vec![n as u8; n / 4]).collect();
        let mut distinct = all.clone();
        distinct.sort();
        distinct.dedup();
        let first: Vec<u32> =
            all.iter().map(|name| names.number(name).unwrap_or_else(|new| new)).collect();
        for (name, number) in all.iter().zip(&first) {
            assert_eq!(names.number(name), Ok(*number));
        }
        let mut numbers = first;
        numbers.sort_unstable();
        numbers.dedup();
        assert!(numbers.into_iter().eq(0..distinct.len() as u32));
    }
}
