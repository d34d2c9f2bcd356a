//! Lets the retention of a dead-letter log remove finished letters. A failure only keeps them for longer.

use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::{join_all, select, try_join_all};

use super::claim::claim_record;
use super::summarize::{Purpose, summarize};
use crate::consumer::driver::wait::{sleep, until_stopping};
use crate::consumer::engine::Engine;
use crate::consumer::state::SummaryJob;
use crate::dead_letter::{
    LETTERS_SUBSCRIPTION, Needed, append_one, end_of, for_each, retention_store,
};
use crate::log::{Log, Position};
use crate::sorted_map::SortedMap;
use crate::store::{Commit, Committed, Key, OffsetStore};
use crate::types::{Epoch, Offset, Partition, Progress, Timestamp};
use crate::{Error, ErrorKind};

/// The bounds of the pause between two rounds, which otherwise is an eighth of `retain_for`.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(60);
const WARN_EVERY: Duration = Duration::from_secs(3600);

/// Runs until the consumer begins to stop.
pub(super) async fn expiry_loop(engine: &Arc<Engine>) {
    let loops = join_all(Expiry::of_each_log(engine).map(Expiry::run));
    select(pin!(until_stopping(engine)), loops).await;
}

/// Call it after the last commit. A short run may have had no other round since its letters finished.
pub(super) async fn last_round(engine: &Arc<Engine>) {
    join_all(Expiry::of_each_log(engine).map(|mut it| async move { it.round(true).await })).await;
}

struct Expiry<'a> {
    engine: &'a Arc<Engine>,
    number: usize,
    log: &'a dyn Log,
    store: Arc<dyn OffsetStore>,
    needed: SortedMap<Partition, Needed>,
    warned: Option<Instant>,
}

impl<'a> Expiry<'a> {
    fn of_each_log(engine: &'a Arc<Engine>) -> impl Iterator<Item = Self> {
        engine.config.dead_letter_logs.iter().enumerate().filter_map(move |(number, log)| {
            let (log, store) = (&**log, retention_store(&**log)?);
            Some(Self { engine, number, log, store, needed: SortedMap::new(), warned: None })
        })
    }

    async fn run(mut self) {
        let age = self.log.cleanup_policy().retain_for;
        let pause = age.map_or(PAUSE_MAX, |age| (age / 8).clamp(PAUSE_MIN, PAUSE_MAX));
        // No partition is claimed yet, so there is nothing to report. The next round repeats a failure.
        _ = self.advance(false).await;
        loop {
            sleep(self.engine, pause).await;
            self.round(false).await;
        }
    }

    async fn round(&mut self, is_last: bool) {
        let problem = match self.advance(is_last).await {
            Ok(()) => self.overdue().await.unwrap_or_default(),
            // Retention has overtaken the read.
            Err(error) if error.kind() == ErrorKind::Trimmed => None,
            Err(error) => Some(error.to_string()),
        };
        let now = self.engine.runtime.now();
        if let Some(problem) = problem
            && self.warned.is_none_or(|at| now - at >= WARN_EVERY)
        {
            self.warned = Some(now);
            tracing::warn!(
                subscription = &*self.engine.config.subscription,
                "finished letters in log \"{}\" cannot expire yet: {problem}",
                self.log.info().name
            );
        }
    }

    async fn advance(&mut self, is_last: bool) -> Result<(), Error> {
        self.read().await?;
        let mut jobs =
            self.engine.locked(|it| it.dead_letters().due_releases(self.number, &self.needed));
        if !jobs.is_empty() {
            summarize(self.engine, &mut jobs, Purpose::Release, is_last).await?;
            self.read().await?;
        }
        if !is_last {
            self.renew_claims().await?;
        }
        for (partition, needed) in &self.needed {
            self.retain_from(*partition, needed.first()).await?;
        }
        Ok(())
    }

    /// Writes the claims again that retention has removed. They do not hold it back, because the finished letters of
    /// a stopped subscription would stay with them.
    async fn renew_claims(&self) -> Result<(), Error> {
        let claims =
            self.engine.locked(|it| it.dead_letters().removed_claims(self.number, &self.needed));
        let writes = claims.iter().map(|SummaryJob { claim, key, partition, .. }| {
            append_one(self.log, *partition, claim_record(self.engine, self.log, *claim, key))
        });
        try_join_all(writes).await.map(drop)
    }

    /// Reads the records that are new since the last call.
    async fn read(&mut self) -> Result<(), Error> {
        let starts = self.log.ends(Position::Earliest).await?;
        let ends = self.log.ends(Position::End).await?;
        for ((start, end), partition) in starts.into_iter().zip(ends).zip((0..).map(Partition::new))
        {
            let needed = self.needed.get_or_insert_default(partition);
            let from = needed.resume(start);
            for_each(self.log, partition, from, end, |it| needed.see(&it)).await?;
        }
        Ok(())
    }

    /// Every member does this. Whichever commit wins is safe, so a fenced one is not repeated.
    async fn retain_from(&self, partition: Partition, first: Offset) -> Result<(), Error> {
        let subscription = LETTERS_SUBSCRIPTION.into();
        let key = &Key { subscription, log: self.log.info().uuid, partition };
        if self.store.read(key).await?.is_some_and(|stored| first <= stored.next) {
            return Ok(());
        }
        let Some((epoch, _)) = self.store.claim(key, Epoch::FIRST, Some(first)).await? else {
            return Ok(());
        };
        let results =
            self.store.commit(&[Commit { key, epoch, progress: &Progress::at(first) }]).await?;
        results.into_iter().find_map(Committed::into_error).map_or(Ok(()), Err)
    }

    /// Describes a letter that keeps records beyond the log's time limit.
    async fn overdue(&self) -> Result<Option<String>, Error> {
        let age = self.log.cleanup_policy().retain_for;
        let Some(expired) = age.and_then(|age| self.engine.runtime.wall().checked_sub(age)) else {
            return Ok(None);
        };
        for (partition, needed) in &self.needed {
            let Some((origin, from)) = needed.holder() else { continue };
            if from < end_of(self.log, *partition, Position::Time(Timestamp::from(expired))).await?
            {
                return Ok(Some(format!(
                    "subscription \"{}\" needs the records from {partition}:{from} on; redrive or discard its \
                     oldest keys in `procession parked list` and `procession dead list`, and let it run",
                    origin.subscription
                )));
            }
        }
        Ok(None)
    }
}
