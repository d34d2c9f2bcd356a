//! Samples keys to detect nearly unique keys and a dominant group.
//!
//! It reads one window in every million records, starting with the first. Each warning is given once.

use crate::consumer::report::Warning;
use crate::log::Chunk;
use crate::types::GroupKey;

/// The records in a window.
const WINDOW: u64 = 16_384;
/// Records from the start of one window to the start of the next.
const EVERY: u64 = 1 << 20;
/// Bits for linear counting. A window of distinct keys sets a quarter of them.
const BITS: usize = 1 << 16;
/// The percentage of distinct keys that counts as nearly unique.
const UNIQUE_PERCENT: u64 = 95;

#[derive(Debug, Default)]
pub(crate) struct KeySampler {
    records: u64,
    /// Empty outside a window.
    seen: Vec<u64>,
    set: u64,
    /// The Boyer-Moore majority candidate, and its lead.
    candidate: Option<GroupKey>,
    lead: u64,
    warned_unique: bool,
    warned_dominates: bool,
}

impl KeySampler {
    /// Samples a chunk, and returns the warnings if a window ends in it.
    pub(crate) fn sample(&mut self, chunk: &Chunk) -> [Option<Warning>; 2] {
        let count = chunk.records.len() as u64;
        let at = self.records % EVERY;
        if at >= WINDOW && at + count < EVERY {
            self.records += count;
            return [None, None];
        }
        let mut found = [None, None];
        for stored in &chunk.records {
            let at = self.records % EVERY;
            self.records += 1;
            if at >= WINDOW {
                continue;
            }
            if let Some(key) = stored.record.key() {
                self.count(key);
            }
            if at == WINDOW - 1 {
                found = self.finish_window();
            }
        }
        found
    }

    fn count(&mut self, key: &GroupKey) {
        if self.seen.is_empty() {
            self.seen = vec![0; BITS / 64];
        }
        let bit = (hash(key.as_ref()) >> 48) as usize;
        let word = &mut self.seen[bit / 64];
        self.set += u64::from(*word >> (bit % 64) & 1 == 0);
        *word |= 1 << (bit % 64);
        match &self.candidate {
            Some(candidate) if candidate == key => self.lead += 1,
            _ if self.lead == 0 => {
                self.candidate = Some(key.clone());
                self.lead = 1;
            }
            _ => self.lead -= 1,
        }
    }

    /// The window is full.
    fn finish_window(&mut self) -> [Option<Warning>; 2] {
        self.seen = Vec::new();
        let (set, lead) = (std::mem::take(&mut self.set), std::mem::take(&mut self.lead));
        let candidate = self.candidate.take();
        // Linear counting estimates the distinct keys from the bits that are still zero.
        let zero = (BITS as u64 - set).max(1) as f64 / BITS as f64;
        let keys = ((-(BITS as f64) * zero.ln()).round() as u64).min(WINDOW);
        let unique = keys * 100 >= WINDOW * UNIQUE_PERCENT && !self.warned_unique;
        self.warned_unique |= unique;
        // The lead is a lower bound for the records of the group.
        let dominates = lead >= WINDOW / 4 && !self.warned_dominates;
        self.warned_dominates |= dominates;
        [
            unique.then_some(Warning::KeysNearlyUnique { records: WINDOW, keys }),
            candidate.filter(|_| dominates).map(|group| Warning::GroupDominates {
                group,
                records: WINDOW,
                of_group: lead,
            }),
        ]
    }
}

/// FNV-1a with a final mix. It is only used for warnings, so collisions do no harm.
pub(super) fn hash(bytes: &[u8]) -> u64 {
    let mut hash = bytes.iter().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
    });
    hash ^= hash >> 32;
    hash.wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consumer::state::fixtures::chunk;

    #[test]
    fn keys_that_are_nearly_unique_are_noticed_once() {
        let mut sampler = KeySampler::default();
        let [unique, dominates] = sampler.sample(&chunk(0, 0..20_000));
        let Some(Warning::KeysNearlyUnique { records, keys }) = unique else {
            panic!("not noticed: {unique:?}")
        };
        assert!((records * 95 / 100..=records).contains(&keys), "{keys}");
        assert_eq!(dominates, None);
        for _ in 0..120 {
            assert_eq!(sampler.sample(&chunk(0, 0..20_000)), [None, None], "reported twice");
        }
    }

    #[test]
    fn a_group_that_dominates_is_noticed_and_ten_equal_ones_are_not() {
        let mut sampler = KeySampler::default();
        let mostly = |n: u64| if n.is_multiple_of(4) { n } else { 7 };
        let [unique, dominates] = sampler.sample(&chunk(0, (0..16_384).map(mostly)));
        assert_eq!(unique, None);
        let Some(Warning::GroupDominates { group, of_group, records }) = dominates else {
            panic!("not noticed: {dominates:?}")
        };
        assert_eq!(group.to_string(), "7");
        assert!((records / 4..=records * 3 / 4).contains(&of_group), "{of_group}");
        let equal = KeySampler::default().sample(&chunk(0, (0..16_384).map(|n| n % 10)));
        assert_eq!(equal, [None, None]);
    }

    #[test]
    fn two_records_a_key_are_not_nearly_unique() {
        let mut sampler = KeySampler::default();
        assert_eq!(sampler.sample(&chunk(0, (0..16_384).map(|n| n / 2))), [None, None]);
    }
}
