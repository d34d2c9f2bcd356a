//! Follows a dead-letter log for operator commands and the claims of other members.

use std::future::poll_fn;
use std::sync::Arc;

use futures::FutureExt;
use futures::future::{Either, select};

use super::report::back_off;
use crate::consumer::engine::Engine;
use crate::consumer::state::Unread;
use crate::dead_letter::{Spans, end_of, read_next};
use crate::log::{Log, Position, Version};
use crate::signal::Seen;
use crate::types::Partition;
use crate::{Error, ErrorKind};

/// After this many reads in a row that have not caught up with the writers, redrives stop waiting for the listener.
const READS_BEHIND_MAX: u32 = 8;

pub(super) async fn listen_loop(engine: &Engine, number: usize) {
    let log = &*engine.config.dead_letter_logs[number];
    let (version, seen, spans) = (Version::NEVER, Seen::default(), Spans::new());
    let unread = engine.locked(|state| state.dead_letters().unread(number));
    let mut listener =
        Listener { engine, number, log, version, seen, spans, unread, reads_behind: 0 };
    loop {
        match listener.read_and_wait().await {
            Ok(()) => {}
            Err(error) if error.is_transient() => {
                // An unavailable partition must not delay the redrives of the others.
                listener.ignore_unread();
                back_off(engine, number, &error).await;
            }
            Err(error) => return engine.fail(error),
        }
    }
}

struct Listener<'a> {
    engine: &'a Engine,
    number: usize,
    log: &'a dyn Log,
    version: Version,
    seen: Seen,
    /// What is left to read in each partition.
    spans: Spans,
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
        // A new claim may start before the present position.
        let claimed = Box::pin(self.engine.claimed.changed(&mut self.seen));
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
        if let Either::Left((Some(version), _)) = select(changed, claimed).await {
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
    }

    async fn read_all(&mut self) -> Result<(), Error> {
        if self.spans.is_empty() {
            return Ok(());
        }
        let ends = self.log.ends(Position::End).await?;
        // Includes the partitions that were claimed meanwhile.
        self.follow_claims();
        for (partition, span) in &mut self.spans {
            span.end = ends.get(partition.get() as usize).copied().unwrap_or_default();
        }
        apply(self.engine, self.number, &mut self.spans).await
    }

    async fn read_one(&mut self, partition: Partition) -> Result<(), Error> {
        let earliest = end_of(self.log, partition, Position::Earliest).await?;
        let end = end_of(self.log, partition, Position::End).await?;
        let mut span = [(partition, self.spans[&partition].start.max(earliest)..end)].into();
        let result = apply(self.engine, self.number, &mut span).await;
        self.spans.extend(span);
        result
    }
}

/// Passes the records in `spans` to the state.
async fn apply(engine: &Engine, log: usize, spans: &mut Spans) -> Result<(), Error> {
    while let Some(chunks) = read_next(&*engine.config.dead_letter_logs[log], spans).await? {
        for chunk in &chunks {
            engine.update(|state, effects| state.apply_control_records(log, chunk, effects));
        }
    }
    Ok(())
}
