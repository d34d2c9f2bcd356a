//! How far the others are, for a run to the end.

use std::future::poll_fn;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use procession_core::{Bare, Offset, PartitionId, Runtime};

use super::Member;
use crate::store::committed_at;

/// The interval for polling other members' commits, which Kafka does not announce.
const ASK_EVERY: Duration = Duration::from_secs(1);

/// The other members of the group, known by what they commit.
pub(super) struct Others {
    pub(super) member: Member,
    pub(super) group: String,
    pub(super) topics: Vec<String>,
}

impl Others {
    /// Resolves once the other members have committed `ends`, or have made no progress for two
    /// sessions. A killed member keeps its partitions for one session, and they may then be
    /// assigned here; a member that stalls for longer is alive and blocked by something else.
    pub(super) async fn end(&self, ends: &[(PartitionId, Offset)]) {
        if !self.member.0.keeps_progress.load(Ordering::SeqCst) {
            // A user's store shows progress only to the partition's owner.
            return;
        }
        let partitions: Vec<_> = ends.iter().map(|(partition, _)| self.place(*partition)).collect();
        let log = &self.member.0.log;
        let patience = 2 * log.0.known.options.settings.session();
        let (mut timer, mut last, mut moved) = (Bare.timer(), Vec::new(), Instant::now());
        loop {
            let now = committed_at(log, &self.group, partitions.clone()).await.unwrap_or_default();
            let are_there = now.iter().zip(ends).filter(|(at, (_, end))| *at >= end).count();
            if are_there == ends.len() {
                return;
            }
            if !now.is_empty() && now != last {
                (last, moved) = (now, Instant::now());
            } else if moved.elapsed() > patience {
                return;
            }
            let again = Instant::now() + ASK_EVERY;
            poll_fn(|cx| timer.poll_at(again, cx)).await;
        }
    }

    fn place(&self, partition: PartitionId) -> (String, i32) {
        let topic = self.topics[partition.log.get() as usize].clone();
        (topic, partition.partition.get().cast_signed())
    }
}
