//! Maps keys to partitions.

use std::fmt;
use std::hash::Hasher;
use std::num::NonZeroU32;
use std::sync::Arc;

use siphasher::sip::SipHasher13;

use crate::Error;
use crate::runtime::BoxFuture;

/// A pure function from a key to a partition, like a Kafka partitioner.
///
/// For the life of a log, the same key and partition count must give the same partition in every
/// process and version. A file log stores the [`id`](Self::id) and checks it whenever it is opened,
/// so change the id when the function changes. Kafka stores none, so its log infers it from the records.
///
/// ```
/// use procession_core::{Router, router};
/// use std::num::NonZeroU32;
/// let by_first_byte = router("first-byte", |key, partitions| {
///     u32::from(key.first().copied().unwrap_or(0)) % partitions.get()
/// });
/// assert_eq!(by_first_byte.route(b"a", NonZeroU32::new(8).unwrap()), 1);
/// ```
///
/// # For implementors
/// Run `router_suite!` from `procession-conformance`. It checks each of these rules:
/// - `every_key_has_a_partition_below_the_count`: a log refuses the record otherwise. Accept any bytes; records
///   without a key may be routed as the empty one
/// - `a_key_always_gets_the_same_partition`: do not use a clock, randomness or mutable state
/// - `the_id_is_stable_and_can_be_stored`
pub trait Router: Send + Sync {
    /// The identity that is stored in the log.
    fn id(&self) -> RouterId;

    /// The partition of `key`, below `partitions`.
    fn route(&self, key: &[u8], partitions: NonZeroU32) -> u32;

    /// Waits until the log's [`info`](crate::Log::info) has its final router. By default that is this one, but a Kafka
    /// log adopts the partitioner of its topic. Call this before you route records yourself, and then get the router
    /// again. A [`Producer`](crate::Producer) does not need it.
    ///
    /// # Cancel safety
    /// Cancel safe: it writes nothing.
    ///
    /// # Errors
    /// [`Mismatch`](crate::ErrorKind::Mismatch) or [`Denied`](crate::ErrorKind::Denied) if the log cannot choose a
    /// router, and a retryable error during an outage.
    fn settle(&self) -> BoxFuture<'static, Result<(), Error>> {
        Box::pin(std::future::ready(Ok(())))
    }
}

#[deny(clippy::missing_trait_methods)]
impl<R: Router + ?Sized> Router for Arc<R> {
    fn id(&self) -> RouterId {
        (**self).id()
    }

    fn route(&self, key: &[u8], partitions: NonZeroU32) -> u32 {
        (**self).route(key, partitions)
    }

    fn settle(&self) -> BoxFuture<'static, Result<(), Error>> {
        (**self).settle()
    }
}

/// The identity of a routing function: its name and seed.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct RouterId {
    /// The name, at most 255 bytes.
    pub name: String,
    /// The seed, or 0 if the router has none.
    pub seed: u64,
}

impl fmt::Display for RouterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{}\" seed {}", self.name, self.seed)
    }
}

/// The default router of the file and memory logs: the seeded SipHash-1-3 of the key, modulo the
/// partition count.
///
/// Sequential keys spread evenly, and a sender that does not know the seed cannot target a
/// partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SipRouter {
    seed: u64,
}

impl SipRouter {
    /// Creates a router. The seed is part of its identity.
    #[must_use]
    pub const fn new(seed: u64) -> Self {
        Self { seed }
    }
}

impl Router for SipRouter {
    fn id(&self) -> RouterId {
        RouterId { name: "siphash-1-3".to_owned(), seed: self.seed }
    }

    fn route(&self, key: &[u8], partitions: NonZeroU32) -> u32 {
        let mut hasher = SipHasher13::new_with_keys(self.seed, 0x7072_6f63_6573_7369);
        hasher.write(key);
        // Below `partitions`, so it fits.
        (hasher.finish() % u64::from(partitions.get())) as u32
    }
}

/// Creates a [`Router`] from a function. Change `name` whenever the function changes.
pub fn router<F>(name: &str, route: F) -> impl Router + use<F>
where
    F: Fn(&[u8], NonZeroU32) -> u32 + Send + Sync,
{
    struct Named<F>(String, F);

    impl<F: Fn(&[u8], NonZeroU32) -> u32 + Send + Sync> Router for Named<F> {
        fn id(&self) -> RouterId {
            RouterId { name: self.0.clone(), seed: 0 }
        }

        fn route(&self, key: &[u8], partitions: NonZeroU32) -> u32 {
            (self.1)(key, partitions)
        }
    }

    Named(name.to_owned(), route)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn partitions(n: u32) -> NonZeroU32 {
        NonZeroU32::new(n).unwrap()
    }

    /// Golden vectors: existing logs depend on these results.
    #[test]
    fn routes_the_same_in_every_version() {
        let router = SipRouter::new(0);
        let routed: Vec<u32> = [&b""[..], b"case-7", b"case-891", b"\xff\xfe"]
            .iter()
            .map(|key| router.route(key, partitions(1000)))
            .collect();
        assert_eq!(routed, [816, 304, 873, 99]);
    }

    #[test]
    fn serial_keys_spread_evenly() {
        let (router, n, keys) = (SipRouter::new(7), 64_usize, 64_000_u32);
        let mut counts = vec![0_f64; n];
        for key in 0..keys {
            counts[router.route(&key.to_be_bytes(), partitions(n as u32)) as usize] += 1.0;
        }
        let expected = f64::from(keys) / n as f64;
        let chi_square: f64 = counts.iter().map(|c| (c - expected).powi(2) / expected).sum();
        // 63 degrees of freedom: 103 is exceeded by chance once in a thousand seeds; ours is fixed.
        assert!(chi_square < 103.0, "chi square {chi_square}");
    }
}
