//! A table that keeps what is new at hand, and packs what is old into a few bytes a row.
//!
//! Rows come mostly in ascending order. The lowest [`CHUNK`] of those at hand are packed when there
//! are twice as many: each column as the distance to its lowest value, in as few bits as the largest
//! distance needs. A row below what is packed already is taken in where it belongs: right, but slow
//! where most rows are so.

use std::collections::BTreeMap;

/// Rows in a full chunk.
const CHUNK: Bound = Bound { normal: 512, in_tests: 4 };

/// How much the checker keeps before it packs or forgets. Small in unit tests, so that short
/// histories reach it.
pub(crate) struct Bound {
    pub(crate) normal: usize,
    pub(crate) in_tests: usize,
}

impl Bound {
    pub(crate) fn get(&self) -> usize {
        #[cfg(test)]
        if KEEP_ALL.get() {
            return 1 << 20;
        }
        if cfg!(test) { self.in_tests } else { self.normal }
    }
}

#[cfg(test)]
thread_local! {
    /// Lifts every [`Bound`], so that a test can compare the reports with and without them.
    pub(crate) static KEEP_ALL: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
}

pub(crate) type Row<const N: usize> = [u64; N];

#[derive(Debug)]
pub(crate) struct Table<const N: usize> {
    hot: BTreeMap<i64, Row<N>>,
    /// By the first key of each; no two overlap.
    cold: BTreeMap<i64, Chunk<N>>,
}

impl<const N: usize> Default for Table<N> {
    fn default() -> Self {
        Self { hot: BTreeMap::new(), cold: BTreeMap::new() }
    }
}

impl<const N: usize> Table<N> {
    pub(crate) fn get(&self, key: i64) -> Option<Row<N>> {
        self.hot.get(&key).copied().or_else(|| {
            let (first, chunk) = self.cold.range(..=key).next_back()?;
            chunk.get(*first, key)
        })
    }

    /// A row that may still be changed, which is one that is not packed yet.
    pub(crate) fn hot(&mut self, key: i64) -> Option<&mut Row<N>> {
        self.hot.get_mut(&key)
    }

    /// Adds a row that is not in the table.
    pub(crate) fn insert(&mut self, key: i64, row: Row<N>) {
        self.hot.insert(key, row);
        if self.hot.len() >= 2 * CHUNK.get() {
            self.pack();
        }
    }

    /// The rows from a key on, ascending.
    pub(crate) fn from(&self, key: i64) -> impl Iterator<Item = (i64, Row<N>)> + '_ {
        let before = self.cold.range(..key).next_back().map_or(key, |(first, _)| *first);
        let cold = self.cold.range(before..).flat_map(|(first, chunk)| chunk.rows(*first));
        let mut cold = cold.skip_while(move |(held, _)| *held < key).peekable();
        let mut hot = self.hot.range(key..).map(|(key, row)| (*key, *row)).peekable();
        std::iter::from_fn(move || match (cold.peek(), hot.peek()) {
            (Some((a, _)), Some((b, _))) if a < b => cold.next(),
            (Some(_), None) => cold.next(),
            _ => hot.next(),
        })
    }

    pub(crate) fn rows(&self) -> impl Iterator<Item = (i64, Row<N>)> + '_ {
        self.from(i64::MIN)
    }

    /// The keys, without those of packed chunks that may be skipped as a whole, from their first
    /// key to their last. Not in order.
    pub(crate) fn keys<'a>(
        &'a self,
        skip: impl Fn(i64, i64) -> bool + 'a,
    ) -> impl Iterator<Item = i64> + 'a {
        let cold = self.cold.iter().filter(move |(first, chunk)| !skip(**first, chunk.last));
        let cold = cold.flat_map(|(first, chunk)| (0..chunk.len).map(|at| chunk.key(*first, at)));
        cold.chain(self.hot.keys().copied())
    }

    /// Packs the lowest rows at hand, together with the chunks they fall into.
    fn pack(&mut self) {
        let Some(end) = self.hot.keys().nth(CHUNK.get()).copied() else { return };
        let above = self.hot.split_off(&end);
        let mut rows: Vec<_> = std::mem::replace(&mut self.hot, above).into_iter().collect();
        let (Some((first, _)), Some((last, _))) = (rows.first().copied(), rows.last().copied())
        else {
            return;
        };
        let before = self.cold.range(..first).next_back();
        let from = before.filter(|(_, chunk)| chunk.last > first).map_or(first, |(key, _)| *key);
        let overlapped: Vec<i64> = self.cold.range(from..=last).map(|(key, _)| *key).collect();
        if !overlapped.is_empty() {
            for key in overlapped {
                rows.extend(self.cold.remove(&key).iter().flat_map(|chunk| chunk.rows(key)));
            }
            rows.sort_unstable_by_key(|(key, _)| *key);
        }
        for piece in rows.chunks(CHUNK.get()) {
            self.cold.insert(piece[0].0, Chunk::pack(piece));
        }
    }
}

#[derive(Debug)]
struct Chunk<const N: usize> {
    last: i64,
    len: usize,
    /// How far each key is above the first, beyond its index: nothing where none is missing.
    keys: Column,
    columns: [Column; N],
}

impl<const N: usize> Chunk<N> {
    fn pack(rows: &[(i64, Row<N>)]) -> Self {
        let (first, last) = (rows[0].0, rows[rows.len() - 1].0);
        let keys = rows.iter().enumerate().map(|(at, (key, _))| distance(first, *key) - at as u64);
        Self {
            last,
            len: rows.len(),
            keys: Column::pack(keys),
            columns: std::array::from_fn(|n| Column::pack(rows.iter().map(|(_, row)| row[n]))),
        }
    }

    fn key(&self, first: i64, at: usize) -> i64 {
        first.wrapping_add((self.keys.get(at) + at as u64) as i64)
    }

    fn get(&self, first: i64, key: i64) -> Option<Row<N>> {
        if key > self.last {
            return None;
        }
        let (mut low, mut high) = (0, self.len.min(distance(first, key) as usize + 1));
        if self.keys.width == 0 {
            low = high - 1;
        }
        while high - low > 1 {
            let middle = usize::midpoint(low, high);
            if self.key(first, middle) <= key {
                low = middle;
            } else {
                high = middle;
            }
        }
        (self.key(first, low) == key).then(|| self.row(low))
    }

    fn row(&self, at: usize) -> Row<N> {
        std::array::from_fn(|n| self.columns[n].get(at))
    }

    fn rows(&self, first: i64) -> impl Iterator<Item = (i64, Row<N>)> + '_ {
        (0..self.len).map(move |at| (self.key(first, at), self.row(at)))
    }
}

/// How far the second is above the first, which is not above it.
const fn distance(low: i64, high: i64) -> u64 {
    high.wrapping_sub(low) as u64
}

#[derive(Debug)]
struct Column {
    lowest: u64,
    width: u32,
    words: Box<[u64]>,
}

impl Column {
    fn pack(values: impl Iterator<Item = u64> + Clone) -> Self {
        let lowest = values.clone().min().unwrap_or(0);
        let widest = values.clone().max().unwrap_or(0) - lowest;
        let width = u64::BITS - widest.leading_zeros();
        let mut words = Vec::new();
        let mut at = 0;
        for value in values {
            let (word, shift) = (at / 64, at % 64);
            if width > 0 {
                words.resize(((at + width as usize).div_ceil(64)).max(words.len()), 0);
                words[word] |= (value - lowest) << shift;
                if shift + width as usize > 64 {
                    words[word + 1] |= (value - lowest) >> (64 - shift);
                }
            }
            at += width as usize;
        }
        Self { lowest, width, words: words.into() }
    }

    fn get(&self, index: usize) -> u64 {
        if self.width == 0 {
            return self.lowest;
        }
        let at = index * self.width as usize;
        let (word, shift) = (at / 64, at % 64);
        let mut value = self.words[word] >> shift;
        if shift + self.width as usize > 64 {
            value |= self.words[word + 1] << (64 - shift);
        }
        let unused = u64::BITS - self.width;
        self.lowest + (value << unused >> unused)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_packed_table_holds_what_a_plain_map_holds() {
        let seed = fastrand::u64(..);
        println!("seed {seed}");
        let mut rng = fastrand::Rng::with_seed(seed);
        for round in 0..400 {
            let mut table = Table::default();
            let mut plain = BTreeMap::new();
            let spread = [1, 3, 40][round % 3];
            let mut next = [0, i64::MIN, i64::MAX - 4000, -50][round / 3 % 4];
            for _ in 0..rng.usize(1..80) {
                next = next.saturating_add(rng.i64(1..=spread));
                let late = rng.u8(..6) == 0;
                let key = if late { next.saturating_sub(rng.i64(..60)) } else { next };
                let wide = [0, 1, 300, u64::MAX];
                let row = [rng.u64(..3), wide[rng.usize(..4)], rng.u64(..)];
                if plain.insert(key, row).is_none() {
                    table.insert(key, row);
                } else {
                    plain.insert(key, table.get(key).unwrap());
                }
            }
            assert!(table.rows().eq(plain.clone()));
            let from = *plain.keys().nth(rng.usize(..plain.len())).unwrap();
            assert!(table.from(from).eq(plain.range(from..).map(|(key, row)| (*key, *row))));
            for key in plain.keys() {
                for near in [key.saturating_sub(1), *key, key.saturating_add(1)] {
                    assert_eq!(table.get(near), plain.get(&near).copied(), "{near}");
                }
            }
            let mut keys: Vec<i64> = table.keys(|_, _| false).collect();
            keys.sort_unstable();
            assert!(keys.iter().eq(plain.keys()));
            assert!(table.keys(|_, _| true).count() < 2 * CHUNK.get());
        }
    }
}
