//! Budgets of records and bytes, and permits that release bytes when dropped.

use std::fmt;
use std::sync::Arc;

/// A number of records and of bytes (keys, payloads and headers). As a limit, it is reached when
/// either number is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct Budget {
    /// Number of records.
    pub records: u64,
    /// Bytes of their keys, payloads and headers.
    pub bytes: u64,
}

impl Budget {
    /// No records and no bytes.
    pub const ZERO: Self = Self { records: 0, bytes: 0 };
    /// No limit.
    pub const MAX: Self = Self { records: u64::MAX, bytes: u64::MAX };

    /// Creates a budget of `records` records and `bytes` bytes.
    #[must_use]
    pub const fn new(records: u64, bytes: u64) -> Self {
        Self { records, bytes }
    }

    /// Adds both numbers, saturating.
    #[must_use]
    pub const fn plus(self, other: Self) -> Self {
        Self {
            records: self.records.saturating_add(other.records),
            bytes: self.bytes.saturating_add(other.bytes),
        }
    }

    /// Subtracts both numbers, saturating at zero.
    #[must_use]
    pub const fn minus(self, other: Self) -> Self {
        Self {
            records: self.records.saturating_sub(other.records),
            bytes: self.bytes.saturating_sub(other.bytes),
        }
    }

    /// Subtracts from a total that must include `other`.
    #[inline]
    pub(crate) const fn minus_exact(self, other: Self) -> Self {
        debug_assert!(self.records >= other.records && self.bytes >= other.bytes);
        self.minus(other)
    }

    /// Combines the records of both, and their bytes.
    #[inline]
    pub(crate) fn each(self, other: Self, combine: impl Fn(u64, u64) -> u64) -> Self {
        Self::new(combine(self.records, other.records), combine(self.bytes, other.bytes))
    }

    /// Whether either number is zero.
    #[must_use]
    pub const fn is_spent(self) -> bool {
        self.records == 0 || self.bytes == 0
    }
}

/// Receives the bytes of a dropped [`Permit`].
///
/// # For implementors
/// [`give_back`](Self::give_back) is called on the thread that drops the permit and must not block.
pub trait Credit: Send + Sync {
    /// Releases `bytes`.
    fn give_back(&self, bytes: u64);
}

/// Bytes reserved from a limit. Dropping the permit releases them.
#[must_use = "dropping a permit releases its bytes at once"]
pub struct Permit {
    source: Arc<dyn Credit>,
    bytes: u64,
}

impl Permit {
    /// Creates a permit for bytes that the caller has already reserved from `source`.
    pub fn new(source: Arc<dyn Credit>, bytes: u64) -> Self {
        Self { source, bytes }
    }

    /// Adds the bytes of `other` if both permits have the same source; otherwise returns `other`.
    /// This lets a log keep one permit per producer instead of one per batch.
    #[must_use = "a permit from another source is returned"]
    pub fn merge(&mut self, mut other: Self) -> Option<Self> {
        if !Arc::ptr_eq(&self.source, &other.source) {
            return Some(other);
        }
        self.bytes += std::mem::take(&mut other.bytes);
        None
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        if self.bytes > 0 {
            self.source.give_back(self.bytes);
        }
    }
}

impl fmt::Debug for Permit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Permit").field("bytes", &self.bytes).finish_non_exhaustive()
    }
}
