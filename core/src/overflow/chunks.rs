//! Cuts bytes at positions that depend on their content, so that an insertion changes only the chunks around it.

const BYTES_MIN: usize = 2 << 10;
const BYTES_MAX: usize = 8 << 10;
/// A cut follows one in 2^11 positions, so a chunk has about 4 KiB.
const CUT_BITS: u32 = 11;

pub(super) fn split(mut rest: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        // A rolling hash: each byte is shifted out after 64 more.
        let mut hash = 0_u64;
        let is_cut = |byte: &u8| {
            hash = (hash << 1).wrapping_add(u64::from(*byte) + 1);
            hash.wrapping_mul(0x9e37_79b9_7f4a_7c15).leading_zeros() >= CUT_BITS
        };
        let longest = rest.len().min(BYTES_MAX);
        let cut = rest[..longest].iter().skip(BYTES_MIN).position(is_cut);
        rest.split_off(..cut.map_or(longest, |at| BYTES_MIN + at + 1)).filter(|it| !it.is_empty())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_insertion_changes_few_chunks_and_none_is_too_long() {
        let mut random = fastrand::Rng::with_seed(1);
        let mut before: Vec<_> = (0..500_000).map(|_| random.u8(..)).collect();
        before.extend([0; 3 * BYTES_MAX]);
        let old: Vec<_> = split(&before).collect();
        let changed = |at: usize| {
            let after = [&before[..at], b"inserted", &before[at..]].concat();
            let new: Vec<_> = split(&after).collect();
            assert_eq!(new.concat(), after);
            assert!(new.len() > 100 && new.iter().all(|chunk| chunk.len() <= BYTES_MAX));
            new.iter().filter(|chunk| !old.contains(chunk)).count()
        };
        // It takes a random number of chunks until the cuts agree again.
        assert!((1..=20).map(|n| changed(n * 9_000)).sum::<usize>() <= 20 * 3);
    }
}
