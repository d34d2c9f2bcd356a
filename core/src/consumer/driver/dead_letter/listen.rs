//! Follows a dead-letter log for operator commands and the claims of other members.

use std::future::poll_fn;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::FutureExt;
use futures::future::{Either, select};

use super::report::{back_off, fail, truncated};
use crate::consumer::engine::Engine;
use crate::consumer::state::Unread;
use crate::dead_letter::{ControlRecord, Spans, end_of, for_each, read_next};
use crate::log::{Log, Position, Version};
use crate::signal::Seen;
use crate::sorted_map::SortedMap;
use crate::types::{Fingerprint, Offset, Partition, Stored};
use crate::{Error, ErrorKind};

/// After this many reads in a row that have not caught up with the writers, redrives stop waiting for the listener.
const READS_BEHIND_MAX: u32 = 8;
/// A failover or a restore interrupts the reads for longer than this, so a burst of letters needs no checks.
const CHECK_AFTER: Duration = Duration::from_secs(1);

pub(super) async fn listen_loop(engine: &Engine, number: usize) {
    let log = &*engine.config.dead_letter_logs[number];
    let (version, seen, spans) = (Version::NEVER, <[Seen; 2]>::default(), Spans::new());
    let unread = engine.locked(|state| state.dead_letters().unread(number));
    let (last_read, last_ends) = (SortedMap::new(), None);
    let mut listener = Listener {
        engine,
        number,
        log,
        version,
        seen,
        spans,
        last_read,
        last_ends,
        unread,
        reads_behind: 0,
    };
    loop {
        match listener.read_and_wait().await {
            Ok(()) => {}
            Err(error) if error.is_transient() => {
                // An unavailable partition must not delay the redrives of the others.
                listener.ignore_unread();
                back_off(engine, number, &error).await;
            }
            Err(error) => return fail(engine, number, error),
        }
    }
}

struct Listener<'a> {
    engine: &'a Engine,
    number: usize,
    log: &'a dyn Log,
    version: Version,
    /// Of the engine's signals `claimed` and `letters_written`.
    seen: [Seen; 2],
    /// What is left to read in each partition.
    spans: Spans,
    /// The newest record that was read in each of those partitions, and when.
    last_read: SortedMap<Partition, (Fingerprint, Instant)>,
    /// The latest answer about the ends of the log, with the version and the time.
    last_ends: Option<(Vec<Offset>, Version, Instant)>,
    unread: Arc<Unread>,
    reads_behind: u32,
}

impl Listener<'_> {
    async fn read_and_wait(&mut self) -> Result<(), Error> {
        self.follow_claims();
        if let Err(mut error) = self.read_all().await {
            // An unavailable or trimmed partition must not delay the others.
            for partition in self.spans.keys().copied().collect::<Vec<_>>() {
                if !error.is_transient() && error.kind() != ErrorKind::Trimmed {
                    break;
                }
                error = self.read_one(partition).await.err().unwrap_or(error);
            }
            return if error.kind() == ErrorKind::Trimmed { Ok(()) } else { Err(error) };
        }
        // A new claim may start before the present position, and a log that polls announces new letters late.
        let [claimed, written] = &mut self.seen;
        let due = select(
            Box::pin(self.engine.claimed.changed(claimed)),
            Box::pin(self.engine.letters_written.changed(written)),
        );
        let mut changed = self.log.changed(self.version);
        self.reads_behind = self.reads_behind.saturating_add(1);
        let changed = poll_fn(|cx| {
            let (was_behind, polled) = self.unread.poll(cx, |cx| changed.poll_unpin(cx));
            if polled.is_pending() {
                self.reads_behind = 0;
                if was_behind {
                    self.engine.update(|state, effects| state.commands_applied(effects));
                }
            }
            polled
        });
        if let Either::Left((Some(version), _)) = select(changed, due).await {
            self.version = version?;
        }
        self.unread.begin_read();
        if self.reads_behind >= READS_BEHIND_MAX {
            self.ignore_unread();
        }
        Ok(())
    }

    fn ignore_unread(&self) {
        self.unread.ignore();
        self.engine.update(|state, effects| state.commands_applied(effects));
    }

    fn follow_claims(&mut self) {
        self.spans =
            self.engine.locked(|it| it.dead_letters().listen_from(self.number, &self.spans));
        self.last_read.retain(|partition, _| self.spans.contains_key(partition));
    }

    async fn read_all(&mut self) -> Result<(), Error> {
        if self.spans.is_empty() {
            return Ok(());
        }
        let ends = self.log.ends(Position::End).await?;
        // Includes the partitions that were claimed meanwhile.
        self.follow_claims();
        for (partition, span) in self.spans.iter_mut() {
            span.end = ends.get(partition.get() as usize).copied().unwrap_or_default();
        }
        let now = self.engine.runtime.now();
        // A change that moves no end may have replaced the last records.
        if self.last_ends.as_ref().is_some_and(|(before, version, at)| {
            *before == ends && *version != self.version && *at + CHECK_AFTER <= now
        }) {
            for partition in self.last_read.keys() {
                self.check_last_read(*partition, &[]).await?;
            }
        }
        self.last_ends = Some((ends, self.version, now));
        self.apply(self.spans.clone()).await
    }

    async fn read_one(&mut self, partition: Partition) -> Result<(), Error> {
        let earliest = end_of(self.log, partition, Position::Earliest).await?;
        let end = end_of(self.log, partition, Position::End).await?;
        let span = self.spans[&partition].start.max(earliest)..end;
        self.spans.insert(partition, span.clone());
        self.apply([(partition, span)].into()).await
    }

    /// Passes the records in `spans` to the state. Fails if the log has lost records that were read before.
    async fn apply(&mut self, mut spans: Spans) -> Result<(), Error> {
        for (partition, span) in &spans {
            if self.last_read.get(partition).is_some_and(|(last, _)| span.end <= last.offset) {
                return Err(truncated(self.engine, self.log, *partition));
            }
        }
        while let Some(chunks) = read_next(self.log, &mut spans).await? {
            for chunk in &chunks {
                self.check_last_read(chunk.partition, &chunk.records).await?;
                self.engine.update(|state, effects| {
                    state.apply_control_records(self.number, chunk, effects);
                });
                self.engine.loaders[self.number]
                    .note_heard(self.spans[&chunk.partition].start, chunk);
                self.spans.insert(chunk.partition, spans[&chunk.partition].clone());
                let before = self.last_read.get(&chunk.partition).map(|(last, _)| last.offset);
                if let Some(last) = chunk.records.last().filter(|it| Some(it.offset) > before) {
                    let now = self.engine.runtime.now();
                    self.last_read.insert(chunk.partition, (Fingerprint::of(last), now));
                }
            }
        }
        Ok(())
    }

    /// Other writers can fill a truncated log up to its former end before this member asks for the end.
    async fn check_last_read(&self, partition: Partition, new: &[Stored]) -> Result<(), Error> {
        let Some(&(last, read_at)) = self.last_read.get(&partition) else { return Ok(()) };
        let mut controls = new.iter().filter_map(ControlRecord::read);
        if self.engine.runtime.now() < read_at + CHECK_AFTER
            && !controls.any(|(_, control)| control.is_command())
        {
            return Ok(());
        }
        let mut found = None;
        let note = |stored| found = Some(Fingerprint::of(&stored));
        match for_each(self.log, partition, last.offset, last.offset.after(), note).await {
            Err(error) if error.kind() == ErrorKind::Trimmed => return Ok(()),
            result => result?,
        }
        match found {
            Some(found) if found == last => Ok(()),
            None if self.engine.options().history.is_some() => {
                self.check_gap(partition, last.offset)
            }
            _ => Err(truncated(self.engine, self.log, partition)),
        }
    }

    /// A database leaves a gap after a failover. If it also has the progress, it ends the claims that have read the
    /// `lost` record, and the next ones load the log again. Until then, this fails with a transient error.
    fn check_gap(&self, partition: Partition, lost: Offset) -> Result<(), Error> {
        let claimed =
            self.engine.locked(|it| it.dead_letters().oldest_claim(self.number, partition));
        if claimed.is_none_or(|at| lost < at) {
            return Ok(());
        }
        Err(self.engine.config.error(ErrorKind::Unavailable).with_hint(
            "the log has lost its newest records in a failover or a restore; if this repeats, restart the consumer",
        ))
    }
}
