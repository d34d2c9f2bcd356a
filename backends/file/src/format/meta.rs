//! The metadata of a log. Only a resize changes it, by replacing the file.
//!
//! ```text
//!  0          8      10     12       16         32       36         44       48
//!  +----------+------+------+--------+----------+--------+----------+--------+
//!  | PRCNMETA | vers.| 0    | partit.| log UUID | routing| seed     | name n |
//!  +----------+------+------+--------+----------+--------+----------+--------+
//!  48  n bytes: the router's name
//!  ..  in version 2, for each resize: the new count (u32), then the end offset (u64) of every
//!      partition that existed before it
//!  ..  the crc of all before it
//! ```
//!
//! The count and the routing epoch in the header are those of the new log. A log that was never
//! resized has version 1, so that older builds open it.

use std::num::NonZeroU32;

use procession_core::{Offset, Resize, RouterId, RoutingEpoch};

use super::{COUNTER_MAX, array, put, u16_at, u32_at, u64_at};

/// The name of the file.
pub(crate) const META: &str = "meta";
const MAGIC: [u8; 8] = *b"PRCNMETA";
const FIXED: usize = 48;
/// The version of a log that was resized. Its frames may link to other partitions, and its segment
/// headers differ in length.
pub(crate) const VERSION: u16 = 2;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Meta {
    pub(crate) log: u128,
    /// The count that the log was created with.
    pub(crate) partitions: u32,
    /// The routing epoch that the log was created with.
    pub(crate) routing: u32,
    pub(crate) router: RouterId,
    /// Oldest first.
    pub(crate) resizes: Vec<Resize>,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum BadMeta {
    /// It does not begin like one.
    Foreign,
    Newer(u16),
    Damaged,
}

impl Meta {
    /// The partition count of every routing epoch, oldest first.
    pub(crate) fn counts(&self) -> impl Iterator<Item = NonZeroU32> {
        std::iter::once(self.first_count()).chain(self.resizes.iter().map(|resize| resize.to))
    }

    /// The number of partitions that are written now.
    pub(crate) fn count(&self) -> NonZeroU32 {
        self.resizes.last().map_or_else(|| self.first_count(), |resize| resize.to)
    }

    /// The number of partitions that can be read: the highest count so far.
    pub(crate) fn width(&self) -> NonZeroU32 {
        let before = self.resizes.last().map_or(0, |resize| resize.ends.len() as u32);
        NonZeroU32::new(before).map_or_else(|| self.count(), |before| before.max(self.count()))
    }

    /// The current routing epoch.
    pub(crate) fn epoch(&self) -> RoutingEpoch {
        RoutingEpoch::new(self.routing.saturating_add(self.resizes.len() as u32))
    }

    /// Starts the next routing epoch. `ends` has one offset for each readable partition.
    pub(crate) fn push(&mut self, to: NonZeroU32, ends: &[u64]) {
        let routing = RoutingEpoch::new(self.epoch().get().saturating_add(1));
        let ends = ends.iter().copied().map(Offset::new).collect();
        self.resizes.push(Resize::new(routing, self.count(), to, ends));
    }

    /// The length of the file.
    pub(crate) fn size(&self) -> usize {
        let resizes: usize = self.resizes.iter().map(|resize| 4 + 8 * resize.ends.len()).sum();
        FIXED + self.router.name.len() + resizes + 4
    }

    /// The length of the file after another resize.
    pub(crate) fn next_size(&self) -> usize {
        self.size() + 4 + 8 * self.width().get() as usize
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let name = self.router.name.as_bytes();
        let version = if self.resizes.is_empty() { super::VERSION } else { VERSION };
        let mut out = vec![0; FIXED];
        put(&mut out, 0, &MAGIC);
        put(&mut out, 8, &version.to_le_bytes());
        put(&mut out, 12, &self.partitions.to_le_bytes());
        put(&mut out, 16, &self.log.to_le_bytes());
        put(&mut out, 32, &self.routing.to_le_bytes());
        put(&mut out, 36, &self.router.seed.to_le_bytes());
        put(&mut out, 44, &(name.len() as u32).to_le_bytes());
        out.extend_from_slice(name);
        for resize in &self.resizes {
            out.extend_from_slice(&resize.to.get().to_le_bytes());
            out.extend(resize.ends.iter().flat_map(|end| end.get().to_le_bytes()));
        }
        let crc = crc32c::crc32c(&out);
        out.extend_from_slice(&crc.to_le_bytes());
        out
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, BadMeta> {
        if bytes.len() < 10 && MAGIC.starts_with(&bytes[..bytes.len().min(8)]) {
            return Err(BadMeta::Damaged);
        }
        if bytes.len() < 10 || bytes[..8] != MAGIC {
            return Err(BadMeta::Foreign);
        }
        match u16_at(bytes, 8) {
            version if version > VERSION => Err(BadMeta::Newer(version)),
            version => Self::parse(bytes, version).ok_or(BadMeta::Damaged),
        }
    }

    fn parse(bytes: &[u8], version: u16) -> Option<Self> {
        let (body, crc) = bytes.split_last_chunk::<4>()?;
        let (head, rest) = body.split_at_checked(FIXED)?;
        let (name, mut rest) = rest.split_at_checked(u32_at(head, 44) as usize)?;
        let sound = crc32c::crc32c(body) == u32::from_le_bytes(*crc)
            && u32_at(head, 12) > 0
            && rest.is_empty() == (version < VERSION);
        let name = std::str::from_utf8(name).ok().filter(|_| sound)?;
        let mut meta = Self {
            log: u128::from_le_bytes(array(head, 16)),
            partitions: u32_at(head, 12),
            routing: u32_at(head, 32),
            router: RouterId { name: name.to_owned(), seed: u64_at(head, 36) },
            resizes: Vec::new(),
        };
        while !rest.is_empty() {
            let entry;
            let length = (meta.width().get() as usize).checked_mul(8)?.checked_add(4)?;
            (entry, rest) = rest.split_at_checked(length)?;
            let ends: Vec<u64> =
                entry[4..].as_chunks().0.iter().copied().map(u64::from_le_bytes).collect();
            let before = meta.resizes.last().map_or(&[][..], |resize| &resize.ends);
            let falls = before.iter().zip(&ends).any(|(before, end)| *end < before.get());
            if falls || ends.iter().any(|end| *end > COUNTER_MAX) {
                return None;
            }
            meta.push(NonZeroU32::new(u32_at(entry, 0))?, &ends);
        }
        Some(meta)
    }

    fn first_count(&self) -> NonZeroU32 {
        NonZeroU32::new(self.partitions).unwrap_or(NonZeroU32::MIN)
    }
}
