//! Encodes progress in commit metadata: a few thousand characters that the broker stores with the
//! offset.
//!
//! ```text
//! "pr1" | base64( checksum: u32 | epoch: u64 | state: u8 | topic: u32, if the state says so | progress | trailer )
//! trailer: 255: u8 | length: u8 | origin: u32 | checksum of origin: u32 | 0 to 2 zeros
//! ```
//! Numbers are little-endian; the checksum covers what follows it. `topic` is the topic id: members
//! may commit once more after a topic was recreated, and that commit must not apply to its
//! successor. `progress` is [`Progress::to_bytes`]. If its `next` differs from the committed
//! offset, another client has moved the offset, and the finished ranges and cursors are ignored.
//!
//! `origin` is a hash of the cluster id and the topic name. It tells a commit that was copied to a mirror from one
//! for a deleted topic. The zeros make the length of the text 1 modulo 4, which is not valid Base64: Parallel
//! Consumer ignores such metadata, but fails on Base64 that it does not know.
//!
//! The trailer is optional. The first release wrote none; it reads one as an unknown mark, and keeps it.

use std::hash::Hasher;
use std::time::{SystemTime, UNIX_EPOCH};

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD as BASE64;
use bytes::Bytes;
use procession_core::{Claim, Epoch, Error, LogUuid, Offset, Progress};
use rdkafka::error::RDKafkaErrorCode as Code;
use siphasher::sip::SipHasher13;

use crate::native::TopicId;

const VERSION: &str = "pr1";
/// Checksum, epoch, state and topic.
const HEAD_BYTES: usize = 4 + 8 + 1 + 4;
/// State: there is progress.
const LIVE: u8 = 0;
/// State: the subscription was forgotten; only its epoch counts.
const FORGOTTEN: u8 = 1;
/// A bit of the state: the topic id follows.
const NAMED: u8 = 2;
/// The highest tag of marks, so that the trailer stays last when they are sorted.
const TRAILER_TAG: u8 = u8::MAX;
/// The tag of the mark that names the logs in which groups are parked.
const PARKED_TAG: u8 = 3;
/// Without padding.
const TRAILER_BYTES: usize = 2 + 4 + 4;
const PADDING_MAX: usize = 2;
/// No room is set aside for the trailer if that would leave progress less than this.
const PROGRESS_BYTES_MIN: usize = 128;

/// A topic name in a cluster. It stays the same when the topic is recreated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Origin(u32);

impl From<LogUuid> for Origin {
    fn from(log: LogUuid) -> Self {
        // See `log_uuid`.
        Self(log.as_u128() as u32)
    }
}

impl Origin {
    fn trailer(self, padding: usize) -> Vec<u8> {
        let (origin, length) = (self.0.to_le_bytes(), (TRAILER_BYTES - 2 + padding) as u8);
        let sum = checksum(&origin).to_le_bytes();
        [&[TRAILER_TAG, length][..], &origin, &sum, &[0; PADDING_MAX][..padding]].concat()
    }

    /// Removes the trailer from the end of `bytes`, if there is one.
    fn split_off(bytes: &mut &[u8]) -> Option<Self> {
        (0..=PADDING_MAX).find_map(|padding| {
            let start = bytes.len().checked_sub(TRAILER_BYTES + padding)?;
            let origin = Self(u32::from_le_bytes(*bytes[start + 2..].first_chunk()?));
            *bytes = bytes.strip_suffix(&origin.trailer(padding)[..])?;
            Some(origin)
        })
    }
}

/// A commit as it was read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct DecodedCommit {
    pub(crate) metadata: CommitMetadata,
    origin: Option<Origin>,
    /// The mark of parked groups, also if the offset was moved. Empty if there are none.
    parked: Bytes,
    /// Why `metadata` has less than what was committed.
    pub(crate) ignored: Option<Ignored>,
}

/// Why committed progress is not used in full.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ignored {
    Unreadable,
    Moved,
    Copied,
    Recreated,
    /// Either of the last two; treated as recreated, which loses nothing.
    CopiedOrRecreated,
    Truncated,
}

impl Ignored {
    pub(crate) const fn cause(self) -> &'static str {
        match self {
            Self::Unreadable => {
                "the commit metadata cannot be decoded: another client wrote it, or it is damaged"
            }
            Self::Moved => "the committed offset was moved by another client",
            Self::Copied => "the commit was copied from another topic or cluster",
            Self::Recreated => {
                "the topic was deleted and recreated, so its old commit is discarded"
            }
            Self::CopiedOrRecreated => {
                "the commit names another topic id and is discarded, because the topic may have been recreated; \
                 if it is a mirror, set the offset with `kafka-consumer-groups --reset-offsets`"
            }
            Self::Truncated => "the log was truncated below records that were already finished",
        }
    }

    /// Logs it, for a partition that resumes at `next`.
    pub(crate) fn log(self, subscription: &str, topic: &str, partition: i32, next: Offset) {
        let why = self.cause();
        tracing::warn!(
            target: "procession::kafka",
            subscription,
            topic,
            partition,
            "delivering every record from offset {next}: {why}"
        );
    }
}

/// The decoded metadata of one partition's commit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct CommitMetadata {
    /// The latest claim; `None` if this library never claimed the partition.
    pub(crate) epoch: Option<Epoch>,
    /// `None` once it was forgotten.
    pub(crate) progress: Option<Progress>,
    /// The topic id, if it was known.
    pub(crate) topic: Option<TopicId>,
}

impl CommitMetadata {
    pub(crate) const fn new(epoch: Epoch, progress: Progress, topic: Option<TopicId>) -> Self {
        Self { epoch: Some(epoch), progress: Some(progress), topic }
    }

    /// Converts to Kafka's signed offset, saturating.
    pub(crate) fn kafka_offset(next: Offset) -> i64 {
        i64::try_from(next.get()).unwrap_or(i64::MAX)
    }

    /// The metadata to commit with `offset`. The trailer is left out if the text would exceed
    /// `characters_max` with it, as progress that the first release wrote can.
    pub(crate) fn encode(&self, offset: Offset, origin: Origin, characters_max: usize) -> String {
        let state = if self.progress.is_some() { LIVE } else { FORGOTTEN };
        let mut bytes = vec![0; 4];
        bytes.extend_from_slice(&self.epoch.map_or(0, Epoch::get).to_le_bytes());
        match self.topic {
            Some(TopicId(topic)) => {
                bytes.push(state | NAMED);
                bytes.extend_from_slice(&topic.to_le_bytes());
            }
            None => bytes.push(state),
        }
        match &self.progress {
            Some(progress) => bytes.extend_from_slice(&progress.to_bytes()),
            None => bytes.extend_from_slice(&Progress::at(offset).to_bytes()),
        }
        // 3n + 1 bytes take 4n + 2 characters, and the version three more.
        let trailer = origin.trailer((4 - (bytes.len() + TRAILER_BYTES) % 3) % 3);
        if bytes.len() + trailer.len() <= bytes_max(characters_max) {
            bytes.extend_from_slice(&trailer);
        }
        let sum = checksum(&bytes[4..]);
        bytes[..4].copy_from_slice(&sum.to_le_bytes());
        format!("{VERSION}{}", BASE64.encode(bytes))
    }
}

impl DecodedCommit {
    /// Decodes the commit at `offset`. Foreign, newer or damaged metadata is ignored: records that
    /// finished above the offset run again, and none is lost.
    pub(crate) fn new(offset: Offset, text: &str) -> Self {
        let metadata =
            CommitMetadata { progress: Some(Progress::at(offset)), ..CommitMetadata::default() };
        let ignored = (!text.is_empty()).then_some(Ignored::Unreadable);
        let foreign = Self { metadata, origin: None, parked: Bytes::new(), ignored };
        let Some(bytes) = text.strip_prefix(VERSION).and_then(|text| BASE64.decode(text).ok())
        else {
            return foreign;
        };
        let Some((sum, rest)) = bytes.split_first_chunk::<4>() else { return foreign };
        if u32::from_le_bytes(*sum) != checksum(rest) {
            return foreign;
        }
        let Some((epoch, [state, rest @ ..])) = rest.split_first_chunk::<8>() else {
            return foreign;
        };
        let epoch = Epoch::new(u64::from_le_bytes(*epoch));
        let (topic, mut progress) = match rest.split_first_chunk::<4>() {
            Some((topic, rest)) if state & NAMED != 0 => {
                (Some(TopicId(u32::from_le_bytes(*topic))), rest)
            }
            _ => (None, rest),
        };
        let origin = Origin::split_off(&mut progress);
        let progress = Progress::from_bytes(progress);
        let parked = progress.iter().find_map(|it| parked_mark(&it.marks)).unwrap_or_default();
        let (progress, ignored) = match (progress, state & !NAMED) {
            (Ok(progress), _)
                if CommitMetadata::kafka_offset(progress.next)
                    != CommitMetadata::kafka_offset(offset) =>
            {
                (foreign.metadata.progress, Some(Ignored::Moved))
            }
            (Ok(progress), LIVE) => (Some(progress), None),
            (Ok(_), FORGOTTEN) => (None, None),
            _ => (foreign.metadata.progress, foreign.ignored),
        };
        Self { metadata: CommitMetadata { epoch, progress, topic }, origin, parked, ignored }
    }

    /// Interprets the commit for the topic `here`, whose current id is `now`.
    ///
    /// Of a commit that was copied from another topic only the offset counts: a mirror may number the records above
    /// it differently. The mark of parked groups stays too, so that a consumer refuses to run their newer records.
    /// A commit for a deleted topic of this name does not count at all. Where it has no origin to
    /// tell the two apart, `is_source` says whether the topic that it names is known to be a mirror's source.
    ///
    /// # Errors
    /// If `now` is unknown and the commit names a topic that the log is not connected to. The
    /// caller should retry.
    pub(crate) fn in_topic(
        mut self,
        (here, now): (Origin, Option<TopicId>),
        is_connected: impl Fn(TopicId) -> bool,
        is_source: impl Fn(TopicId) -> bool,
    ) -> Result<Self, Code> {
        let CommitMetadata { topic, progress, .. } = &mut self.metadata;
        let ignored = match (*topic, now) {
            (Some(then), Some(now)) if then == now => None,
            (Some(then), None) if !is_connected(then) => return Err(Code::OperationTimedOut),
            _ if progress.is_none() => None,
            _ if self.origin.is_some_and(|origin| origin != here) => Some(Ignored::Copied),
            (None, _) | (_, None) => None,
            // A member never commits an offset that differs from its progress: it was translated.
            _ if self.ignored == Some(Ignored::Moved) => Some(Ignored::Copied),
            _ if self.origin.is_some() => Some(Ignored::Recreated),
            (Some(then), _) if is_source(then) => Some(Ignored::Copied),
            _ => Some(Ignored::CopiedOrRecreated),
        };
        match ignored {
            Some(Ignored::Copied) => {
                if let Some(progress) = progress {
                    *progress = Progress::at(progress.next);
                    progress.marks = self.parked.clone();
                }
            }
            Some(_) => *progress = None,
            None => {}
        }
        *topic = now.or(*topic);
        self.ignored = ignored.or(self.ignored);
        Ok(self)
    }
}

/// A partition's progress at the time it was lost.
#[derive(Clone, Debug)]
pub(crate) struct UncommittedProgress {
    /// The epoch of the lost claim.
    pub(crate) epoch: Epoch,
    /// Covers nothing above `last`.
    pub(crate) progress: Progress,
    /// The offset and leader epoch of the last fetched record.
    pub(crate) last: Offset,
    pub(crate) leader_epoch: i32,
}

impl UncommittedProgress {
    /// `None` if the progress has a finished range or a cursor above the last record. Those offsets
    /// were a gap or were not fetched, and after truncation they may hold new records.
    pub(crate) fn new(
        (claim, mut progress): (Claim, Progress),
        (last, leader_epoch): (Offset, i32),
    ) -> Option<Self> {
        // Changing `next` would invalidate the cursors of isolated groups.
        if progress.done.is_empty() && progress.isolated().is_none() {
            progress.next = progress.next.min(last.after());
        }
        let is_known = progress.end() <= last.after();
        is_known.then_some(Self { epoch: claim.epoch, progress, last, leader_epoch })
    }
}

impl CommitMetadata {
    /// Restores uncommitted progress, unless the partition has been claimed since or its log was
    /// truncated. `leader_epoch` is that of the record now at `finished.last`.
    pub(crate) fn with_uncommitted(
        mut self,
        finished: &UncommittedProgress,
        leader_epoch: i32,
    ) -> Self {
        let UncommittedProgress { epoch, progress, leader_epoch: then, .. } = finished;
        // The same leader epoch at the same offset means that the log is unchanged up to there.
        let is_there = *then == leader_epoch;
        if let Some(committed) = self.progress.as_mut()
            && self.epoch == Some(*epoch)
            && committed.next <= progress.next
            && is_there
        {
            committed.clone_from(progress);
        }
        self
    }

    /// Whether anything above the committed offset is finished. While groups are isolated, only the
    /// marks say so.
    pub(crate) fn has_finished_ranges(&self) -> bool {
        self.progress.as_ref().is_some_and(|progress| progress.end() > progress.next)
    }

    /// Drops the finished ranges and cursors if any extends beyond `end`, since truncated offsets are
    /// reused.
    ///
    /// Fails if the end is unknown: dropping them anyway would repeat records and move commits
    /// backwards.
    pub(crate) fn within<E>(mut self, end: Result<Offset, E>) -> Result<Self, E> {
        let end = end?;
        if let Some(progress) = self.progress.as_mut().filter(|progress| progress.end() > end) {
            *progress = Progress::at(progress.next);
        }
        Ok(self)
    }
}

/// The epoch and progress of the next claim, or `None` if there is neither progress nor a start.
/// The epoch is at least the wall clock in milliseconds, so that it grows even if the group's
/// offsets were deleted.
pub(crate) fn next_claim(
    found: CommitMetadata,
    floor: Epoch,
    start: Option<Offset>,
) -> Result<Option<(Epoch, Progress)>, Error> {
    let CommitMetadata { epoch, progress, .. } = found;
    let Some(progress) = progress.or_else(|| start.map(Progress::at)) else { return Ok(None) };
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let now = u64::try_from(since.as_millis()).ok().and_then(Epoch::new).unwrap_or(floor);
    Ok(Some((Epoch::for_claim(epoch, floor.max(now))?, progress)))
}

/// How many bytes of progress fit in this many characters of metadata.
pub(crate) const fn progress_bytes_max(characters: usize) -> usize {
    let all = bytes_max(characters).saturating_sub(HEAD_BYTES);
    let left = all.saturating_sub(TRAILER_BYTES + PADDING_MAX);
    if left < PROGRESS_BYTES_MIN { all } else { left }
}

/// The entry of `marks` that says where groups are parked. Each entry is a tag, a varint length and a value.
fn parked_mark(marks: &Bytes) -> Option<Bytes> {
    let mut rest = &marks[..];
    loop {
        let (tag, after) = rest.split_first()?;
        let digits = after.iter().take(4).position(|byte| *byte < 0x80)? + 1;
        let length =
            after[..digits].iter().rfold(0, |sum, byte| sum << 7 | usize::from(byte & 0x7f));
        let (entry, after) = rest.split_at_checked(1 + digits + length)?;
        if *tag == PARKED_TAG {
            return Some(marks.slice_ref(entry));
        }
        rest = after;
    }
}

const fn bytes_max(characters: usize) -> usize {
    characters.saturating_sub(VERSION.len()) / 4 * 3
}

fn checksum(bytes: &[u8]) -> u32 {
    let mut hasher = SipHasher13::new();
    hasher.write(bytes);
    // 32 bits are enough to detect accidental damage.
    hasher.finish() as u32
}

#[cfg(test)]
pub(crate) mod tests;
