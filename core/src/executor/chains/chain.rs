//! Chains, and the hash table that finds them by key.

use bytes::Bytes;
use siphasher::sip::SipHasher13;

use crate::executor::Hold;
use crate::random::random_u64;
use crate::types::{GroupKey, PartitionId};

use super::entries::NIL;
use super::timers::Nanos;

/// [`Chain::lag`] of a chain that was never sampled, or has finished too many records since.
const UNCOUNTED: u32 = u16::MAX as u32;
/// Set in [`Chain::lag`] while the chain is isolated.
const ISOLATED: u32 = 1 << 31;
/// Set as well if the cursor is that of its tenant. Such a chain is isolated only while it has records.
const OF_TENANT: u32 = 1 << 30;

/// One active scope: its unfinished records and the state of its head.
///
/// A chain without records or an open turn is removed, unless it has a hold, is isolated or its
/// interval has not ended.
#[derive(Debug)]
pub(super) struct Chain {
    name: ChainKey,
    /// When it entered `state`.
    pub(super) since: Nanos,
    pub(super) hash: u32,
    /// The next chain of its bucket.
    bucket_next: u32,
    /// The partition's slot in `Claims`.
    pub(super) slot: u32,
    /// The last entry of its ring, which links to the first.
    pub(super) tail: u32,
    pub(super) len: u32,
    /// The meaning depends on the state, to keep the struct small:
    /// - ready or aside: its neighbours in the queue;
    /// - timed: the two halves of the deadline;
    /// - running or shut: `link.0` is the turn's index, and `link.1` is 1 if the turn is deferred;
    /// - free: `link.0` is the next free chain.
    pub(super) link: (u32, u32),
    /// When ready, the index of its queue. When timed, the id of its timer.
    pub(super) stamp: u32,
    /// The records finished since the lag monitor sampled it, or with [`ISOLATED`] its index among the claim's cursors.
    lag: u32,
    pub(super) state: State,
    pub(super) hold: Option<Hold>,
    /// The head does not linger, because it is a retry or its group was diverted.
    pub(super) skip_linger: bool,
    kind: NameKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NameKind {
    /// A long key may share the first record's buffer.
    Shared,
    /// A long key has been copied out of that buffer.
    Detached,
    /// The scope of a single record, which has no key and is not in the hash table.
    Standalone,
}

/// What the head of a chain is doing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    /// The chain is empty or blocked.
    Waiting,
    /// In a ready queue: to be run, diverted or loaded.
    Ready,
    /// Runnable, but over the progress limit: in its claim's set-aside queue.
    Aside,
    /// Its turn is open.
    Running,
    /// A turn of a fenced claim is open.
    Shut,
    /// Waits to retry. Timed states have no timer while the chain is blocked.
    BackingOff,
    /// Waits for more records, or for the linger to end.
    Lingering,
    /// Waits for the group interval to end. The chain may be empty.
    Paced,
    /// A `Load` is pending.
    Loading,
}

impl Chain {
    const FREE: Self = Self {
        name: ChainKey::NONE,
        since: 0,
        hash: 0,
        bucket_next: NIL,
        slot: 0,
        tail: NIL,
        len: 0,
        link: (NIL, NIL),
        stamp: 0,
        lag: UNCOUNTED,
        state: State::Waiting,
        hold: None,
        skip_linger: false,
        kind: NameKind::Shared,
    };

    pub(super) fn key(&self) -> Option<GroupKey> {
        let bytes = match &self.name {
            ChainKey::Short { bytes, len } => bytes.get(..usize::from(*len))?,
            ChainKey::Long(bytes) => bytes,
        };
        Some(Bytes::copy_from_slice(bytes).into())
    }

    pub(super) const fn is_isolated(&self) -> bool {
        self.lag >= ISOLATED
    }

    /// The index of an isolated chain among the claim's cursors.
    pub(super) const fn cursor_index(&self) -> u32 {
        self.lag & !(ISOLATED | OF_TENANT)
    }

    pub(super) fn set_cursor_index(&mut self, index: Option<u32>) {
        self.lag = index.map_or(UNCOUNTED, |index| index | ISOLATED);
    }

    pub(super) const fn is_under_tenant_cursor(&self) -> bool {
        self.lag >= ISOLATED | OF_TENANT
    }

    pub(super) const fn set_tenant_cursor(&mut self, index: u32) {
        self.lag = index | ISOLATED | OF_TENANT;
    }

    pub(super) const fn leave_tenant_cursor(&mut self) {
        if self.is_under_tenant_cursor() {
            self.lag = UNCOUNTED;
        }
    }

    pub(super) const fn has_key(&self) -> bool {
        !matches!(self.name, ChainKey::Short { len: ABSENT, .. })
    }

    /// Counts a finished record for the lag monitor, unless the chain is isolated.
    #[inline]
    pub(super) const fn count_finished(&mut self) {
        self.lag += (self.lag < UNCOUNTED) as u32;
    }

    /// The records that a chain that is not isolated has finished since the last call, if they were counted.
    pub(super) fn take_finished(&mut self) -> Option<u16> {
        let finished = std::mem::take(&mut self.lag);
        (finished < UNCOUNTED).then_some(finished as u16)
    }

    /// Whether it stays in the table without records.
    pub(super) const fn is_kept(&self) -> bool {
        self.hold.is_some() || self.is_isolated()
    }

    pub(super) const fn is_blocked(&self) -> bool {
        matches!(self.hold, Some(Hold::Blocked))
    }

    /// Whether all its records are diverted, because the group is parked or cascading.
    pub(super) const fn is_diverted(&self) -> bool {
        matches!(self.hold, Some(Hold::Parked | Hold::Cascading))
    }

    /// Whether it waits for a deadline.
    pub(super) const fn is_timed(&self) -> bool {
        matches!(self.state, State::BackingOff | State::Lingering | State::Paced)
    }

    pub(super) const fn has_open_turn(&self) -> bool {
        matches!(self.state, State::Running | State::Shut)
    }

    /// Whether its turn is open, and will come back without having run.
    pub(super) const fn is_deferred(&self) -> bool {
        matches!(self.state, State::Running) && self.link.1 == 1
    }

    /// Whether its turn is open, and can add ranges to the window.
    #[inline]
    pub(super) const fn runs_in_window(&self) -> bool {
        matches!(self.state, State::Running) && !self.is_deferred() && !self.is_isolated()
    }

    pub(super) const fn is_standalone(&self) -> bool {
        matches!(self.kind, NameKind::Standalone)
    }

    /// Copies a long key once the chain outlives the record whose buffer the key may share.
    #[inline]
    pub(super) fn detach_name(&mut self) {
        if let ChainKey::Long(name) = &mut self.name
            && std::mem::replace(&mut self.kind, NameKind::Detached) == NameKind::Shared
        {
            *name = Bytes::copy_from_slice(name);
        }
    }

    /// The deadline of a timed chain.
    pub(super) const fn until(&self) -> Nanos {
        (self.link.0 as u64) << 32 | self.link.1 as u64
    }

    pub(super) const fn set_until(&mut self, at: Nanos) {
        self.link = ((at >> 32) as u32, at as u32);
    }
}

/// A chain's key. A short one is stored inline, so a lookup follows no pointer and no buffer is
/// kept alive.
#[derive(Debug)]
enum ChainKey {
    /// The first `len` bytes are the key, unless `len` is `ABSENT`.
    Short {
        bytes: [u8; SHORT],
        len: u8,
    },
    Long(Bytes),
}

const SHORT: usize = 23;
const ABSENT: u8 = u8::MAX;

impl ChainKey {
    const NONE: Self = Self::Short { bytes: [0; SHORT], len: ABSENT };

    /// Overwrites the key in place.
    #[inline]
    fn set(&mut self, key: Option<&GroupKey>) {
        if let Self::Long(_) = self {
            *self = Self::NONE;
        }
        let Self::Short { bytes, len } = self else { return };
        match key {
            None => *len = ABSENT,
            Some(key) => match bytes.get_mut(..key.as_ref().len()) {
                None => *self = Self::Long(key.as_bytes().clone()),
                Some(start) => {
                    start.copy_from_slice(key.as_ref());
                    *len = start.len() as u8;
                }
            },
        }
    }

    #[inline(always)]
    fn is(&self, key: Option<&GroupKey>) -> bool {
        match (self, key) {
            (Self::Short { len, .. }, None) => *len == ABSENT,
            (Self::Short { bytes, len }, Some(key)) => {
                bytes.get(..usize::from(*len)).is_some_and(|name| name == key.as_ref())
            }
            (Self::Long(name), Some(key)) => name == key.as_bytes(),
            (Self::Long(_), None) => false,
        }
    }
}

/// A slab of all chains, and a hash table with separate chaining over it.
///
/// The bucket lists are intrusive because most chains live for one record: insertion and removal
/// then cost two writes to memory that is touched anyway.
#[derive(Debug)]
pub(super) struct ChainTable {
    chains: Vec<Chain>,
    free: u32,
    live: usize,
    /// The first chain of each bucket; a power of two of them.
    buckets: Vec<u32>,
    /// The number of chains in the buckets.
    in_buckets: usize,
    hasher: SipHasher13,
}

impl ChainTable {
    pub(super) fn new(seed: Option<(u64, u64)>) -> Self {
        let (k0, k1) = seed.unwrap_or_else(|| (random_u64(), random_u64()));
        Self {
            chains: Vec::new(),
            free: NIL,
            live: 0,
            buckets: vec![NIL; 64],
            in_buckets: 0,
            hasher: SipHasher13::new_with_keys(k0, k1),
        }
    }

    /// The hash of a scope. The only place where a key is hashed: once per admitted record.
    #[inline]
    pub(super) fn hash(&self, id: PartitionId, key: Option<&GroupKey>) -> u32 {
        let key = self.hasher.hash(key.map_or(&[], |key| key.as_ref()));
        let partition = u64::from(id.log.get()) << 32 | u64::from(id.partition.get());
        // The key's hash is seeded, so adding a known value per partition reveals nothing.
        let hash = key.wrapping_add(partition.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        (hash ^ hash >> 32) as u32
    }

    #[inline(always)]
    pub(super) fn find(&self, hash: u32, slot: u32, key: Option<&GroupKey>) -> Option<u32> {
        let mut index = self.buckets[self.bucket(hash)];
        while index != NIL {
            let chain = &self.chains[index as usize];
            if chain.hash == hash && chain.slot == slot && chain.name.is(key) {
                return Some(index);
            }
            index = chain.bucket_next;
        }
        None
    }

    /// Adds a chain to the table. The key must not be present.
    pub(super) fn add(&mut self, hash: u32, slot: u32, key: Option<&GroupKey>, now: Nanos) -> u32 {
        self.in_buckets += 1;
        if self.in_buckets > self.buckets.len() / 4 * 3 {
            self.grow();
        }
        let bucket = self.bucket(hash);
        let bucket_next = self.buckets[bucket];
        let index = self.allocate(slot, now);
        let chain = &mut self.chains[index as usize];
        chain.name.set(key);
        (chain.hash, chain.bucket_next, chain.kind) = (hash, bucket_next, NameKind::Shared);
        self.buckets[bucket] = index;
        index
    }

    /// Adds a chain for a record that is a scope of its own.
    pub(super) fn add_standalone(&mut self, slot: u32, now: Nanos) -> u32 {
        let index = self.allocate(slot, now);
        let chain = &mut self.chains[index as usize];
        chain.name.set(None);
        chain.kind = NameKind::Standalone;
        index
    }

    pub(super) fn remove(&mut self, index: u32) {
        let chain = &mut self.chains[index as usize];
        if let ChainKey::Long(_) = chain.name {
            chain.name = ChainKey::NONE;
        }
        chain.link = (self.free, NIL);
        chain.state = State::Waiting;
        let (hash, bucket_next, standalone) =
            (chain.hash, chain.bucket_next, chain.is_standalone());
        self.free = index;
        self.live -= 1;
        if !standalone {
            self.in_buckets -= 1;
            let bucket = self.bucket(hash);
            let mut before = self.buckets[bucket];
            if before == index {
                self.buckets[bucket] = bucket_next;
                return;
            }
            while self.chains[before as usize].bucket_next != index {
                before = self.chains[before as usize].bucket_next;
            }
            self.chains[before as usize].bucket_next = bucket_next;
        }
    }

    /// A 32-bit hash suffices: a million keys have about a hundred colliding pairs, each costing
    /// one comparison.
    const fn bucket(&self, hash: u32) -> usize {
        hash as usize & (self.buckets.len() - 1)
    }

    /// Doubles the number of buckets.
    #[cold]
    fn grow(&mut self) {
        let twice = vec![NIL; self.buckets.len() * 2];
        for first in std::mem::replace(&mut self.buckets, twice) {
            let mut index = first;
            while index != NIL {
                let bucket = self.bucket(self.chains[index as usize].hash);
                let bucket_next = std::mem::replace(&mut self.buckets[bucket], index);
                index =
                    std::mem::replace(&mut self.chains[index as usize].bucket_next, bucket_next);
            }
        }
    }

    #[inline]
    pub(super) fn get(&self, chain: u32) -> &Chain {
        &self.chains[chain as usize]
    }

    #[inline]
    pub(super) fn get_mut(&mut self, chain: u32) -> &mut Chain {
        &mut self.chains[chain as usize]
    }

    pub(super) const fn len(&self) -> usize {
        self.live
    }

    /// Allocates a chain. The caller sets its key and hash links.
    #[inline]
    fn allocate(&mut self, slot: u32, now: Nanos) -> u32 {
        self.live += 1;
        let index = self.free;
        let Some(chain) = self.chains.get_mut(index as usize) else {
            self.chains.push(Chain { slot, since: now, ..Chain::FREE });
            return self.chains.len() as u32 - 1;
        };
        self.free = chain.link.0;
        chain.since = now;
        chain.slot = slot;
        (chain.tail, chain.len) = (NIL, 0);
        chain.hold = None;
        chain.lag = UNCOUNTED;
        index
    }
}
