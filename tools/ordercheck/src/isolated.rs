//! The optional `isolated` field of a `commit`: progress in which some groups have a cursor.

use siphasher::sip::SipHasher13;

/// The names of records without a key start with this.
pub(crate) const NO_KEY: &str = "(no key) ";

/// The exact progress of a commit that was made while groups were isolated; see
/// [`parse_with_isolated`](crate::parse_with_isolated).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Isolated {
    /// The next offset of the groups without a cursor (`o`).
    pub next: i64,
    /// Their finished ranges above it.
    pub done: Vec<(i64, i64)>,
    /// For each isolated group: the hash of its key, and the offset below which its records are finished.
    pub cursors: Vec<(u64, i64)>,
    /// The start of the groups' names that is not part of their keys.
    pub prefix: String,
    /// The number of isolated tenants. If there are any, more records are finished than the other fields say.
    pub tenants: i64,
}

impl Isolated {
    /// The hash by which a cursor identifies the group of this name.
    pub(crate) fn hash(&self, group: &[u8]) -> u64 {
        if group.starts_with(NO_KEY.as_bytes()) {
            return SipHasher13::new_with_keys(0, 1).hash(&[]);
        }
        SipHasher13::new().hash(group.strip_prefix(self.prefix.as_bytes()).unwrap_or(group))
    }

    pub(crate) fn cursor(&self, hash: u64) -> Option<i64> {
        self.cursors.iter().find(|(group, _)| *group == hash).map(|(_, next)| *next)
    }

    /// The offset after the highest one that it can cover.
    pub(crate) fn end(&self) -> i64 {
        let others = self.done.last().map_or(self.next, |(_, to)| *to);
        self.cursors.iter().map(|(_, next)| *next).fold(others, i64::max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hash_is_that_of_the_key_without_the_prefix() {
        let isolated = Isolated { prefix: "log1/".into(), ..Isolated::default() };
        assert_eq!(isolated.hash(b"log1/hot"), 0x5f9c_4872_fea2_c7a7);
        assert_eq!(isolated.hash(b"(no key) 0/7"), procession_core::GroupCursor::hash(None));
    }
}
