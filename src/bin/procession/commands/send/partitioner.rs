//! Refuses or warns if the other producers of a topic choose other partitions than `send` would.

use std::collections::HashSet;
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use procession::{Budget, GroupKey, KafkaLog, Log, Record};

use super::rows::Records;

/// How much of a pipe is checked before its first record is sent.
const AHEAD_FOR: Duration = Duration::from_secs(2);
const AHEAD_MAX: Budget = Budget::new(200_000, 64 << 20);

/// The topic has records in other partitions than this command chooses.
pub(super) struct Mismatch {
    pub(super) message: String,
    /// The keys that `send` refuses: those in the sample if the default partitioner is certainly wrong, otherwise none.
    refused: HashSet<GroupKey>,
}

impl Mismatch {
    pub(super) async fn find(log: &KafkaLog) -> Option<Self> {
        let found = log.check_partitioner().await?;
        let advice = match found.fitting {
            Some(name) => format!("pass `-X partitioner={name}`"),
            None if found.was_own => {
                "its oldest records fit this partitioner, so find the producer that uses another"
                    .to_owned()
            }
            None => "unless the topic has just grown, set `-X partitioner` as its producers do"
                .to_owned(),
        };
        let message = format!(
            "{} of {} {} records of topic {:?} are not in the partition that this command chooses for their key, \
             so its records can overtake them; {advice}",
            found.misplaced,
            found.sampled,
            if found.is_recent { "recent" } else { "old" },
            log.info().name
        );
        Some(Self { message, refused: found.endangered })
    }

    pub(super) fn can_refuse(&self) -> bool {
        !self.refused.is_empty()
    }

    pub(super) fn check(&self, (line, record): &(u64, Record)) -> Result<(), String> {
        if record.key().is_some_and(|key| self.refused.contains(key)) {
            return Err(format!(
                "cannot send line {line}, whose key is in the topic: {}",
                self.message
            ));
        }
        Ok(())
    }

    /// For input that can be read only once: checks its start now, and the rest as it arrives.
    pub(super) fn guard(self, mut rows: Records) -> Result<Records, String> {
        let (sender, receiver) = mpsc::sync_channel(16);
        let reading =
            thread::Builder::new().spawn(move || rows.all(|row| sender.send(row).is_ok()));
        reading.map_err(|e| format!("cannot start a thread: {e}"))?;
        let (mut ahead, mut left, started) = (Vec::new(), AHEAD_MAX, Instant::now());
        while !left.is_spent()
            && let Ok(row) = receiver.recv_timeout(AHEAD_FOR.saturating_sub(started.elapsed()))
        {
            row.iter().try_for_each(|it| self.check(it))?;
            left = left
                .minus(Budget::new(1, row.as_ref().map_or(0, |(_, it)| it.size_bytes() as u64)));
            ahead.push(row);
        }
        let rest =
            receiver.into_iter().map(move |row| row.and_then(|it| self.check(&it).map(|()| it)));
        Ok(Box::new(ahead.into_iter().chain(rest)))
    }
}
