//! Compares letters with their source and its progress, to find out whether the next claim would redrive them.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::try_join_all;

use super::admin::{GroupLetters, Letters};
use super::letter::Letter;
use super::load::{LoadRequest, Loader, read_offsets};
use super::passed::Passed;
use super::reconcile::{Loss, Reconciler};
use super::renames::Renames;
use super::scan::end_of;
use crate::log::{Log, Position};
use crate::store::Key;
use crate::types::{Partition, Progress, Stored};
use crate::{Error, ErrorKind, Remedy};

impl Letters {
    /// Checks that a stopped consumer would carry out a [redrive](Self::redrive) when it starts. Writes nothing.
    ///
    /// `groups` are entries of [`list`](Self::list) of one subscription and source. `source` is the log that it will
    /// consume, and `progress` reads its committed progress.
    ///
    /// ```
    /// # use procession_core::*;
    /// # async fn f(letters: Letters, log: impl Log, offsets: SubscriptionOffsets) -> Result<(), Error> {
    /// let groups = letters.list().await?;
    /// letters.check_redrive(&groups, &log, |partition| offsets.progress(partition)).await?;
    /// letters.redrive_all().await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Fails with [`Mismatch`](ErrorKind::Mismatch) and a remedy if the source was replaced or has lost their records,
    /// if parked records of the subscription are missing, or if another client has committed an offset beyond them.
    /// Fails with [`Config`](ErrorKind::Config) for groups of several subscriptions, or with the error of a read.
    pub async fn check_redrive<F: Future<Output = Result<Option<Progress>, Error>>>(
        &self,
        groups: &[GroupLetters],
        source: &dyn Log,
        progress: impl Fn(Partition) -> F,
    ) -> Result<(), Error> {
        let Some(first) = groups.first() else { return Ok(()) };
        let log = source.info().uuid;
        for GroupLetters { origin, .. } in groups {
            if origin.subscription != first.origin.subscription {
                let hint = "the keys belong to several subscriptions; check one at a time";
                return Err(self.error(ErrorKind::Config).with_hint(hint));
            }
            if origin.log != log && Some(origin.log) != source.former_uuid() {
                return Err(self.source_replaced());
            }
        }
        self.check_order(groups)?;
        self.check_source(groups, source).await?;
        // A loss in any partition stops the consumer.
        let mut committed = Vec::new();
        for partition in (0..source.readable_partitions().get()).map(Partition::new) {
            if let Some(progress) = progress(partition).await? {
                committed.push((Key { log, partition, ..Key::clone(&first.origin) }, progress));
            }
        }
        let renames = Renames::default();
        renames.note_source(source);
        let loader = Loader::new(renames.apply_to(Arc::clone(&self.log)));
        let checks = committed.into_iter().map(|(key, it)| compare(&loader, groups, key, it));
        let findings = try_join_all(checks).await?;
        let mut hints = Vec::new();
        for finding in findings.into_iter().flatten() {
            match finding {
                Finding::Outdated => return Ok(()),
                Finding::Refused(hint) => hints.push(hint),
            }
        }
        if hints.is_empty() { Ok(()) } else { Err(self.refused_redrive(hints.join("\n"))) }
    }

    crate::internal! {
        /// Fails if a consumer has found that another client committed past one of these groups. Call it before a series of
        /// redrives, so that a refusal comes before the first write.
        pub fn check_order<'a>(
            &self,
            groups: impl IntoIterator<Item = &'a GroupLetters>,
        ) -> Result<(), Error> {
            self.refuse_passed(groups.into_iter().filter_map(|it| it.passed))
        }
    }

    pub(super) fn refuse_passed(
        &self,
        passed: impl IntoIterator<Item = Passed>,
    ) -> Result<(), Error> {
        let mut firsts = Vec::from_iter(passed);
        firsts.sort_unstable();
        firsts.dedup_by_key(|it| it.partition);
        let hints: Vec<_> = firsts.into_iter().map(Passed::hint).collect();
        if hints.is_empty() { Ok(()) } else { Err(self.refused_redrive(hints.join("\n"))) }
    }

    /// Fails if a partition of the source has gone back to before the newest letter of these groups.
    async fn check_source(&self, groups: &[GroupLetters], source: &dyn Log) -> Result<(), Error> {
        let mut newest = BTreeMap::new();
        for group in groups {
            let last = newest.entry((group.origin.partition, group.first.0)).or_insert(group.last);
            *last = group.last.max(*last);
        }
        let time = |it: &Stored| it.log_time.as_millis();
        for ((partition, stored_in), at) in newest {
            let (mut letters, _) =
                read_offsets(&*self.log, stored_in, &[at].into(), Letter::read).await?;
            let Some(Letter { stored, .. }) = letters.remove(&at).flatten() else { continue };
            let offset = stored.offset;
            let (times, end) = read_offsets(source, partition, &[offset].into(), time).await?;
            if end <= offset || times.get(&offset).is_some_and(|it| *it != time(&stored)) {
                return Err(self.refused_redrive(format!(
                    "the source log was restored or truncated, and has lost the record at {partition}:{offset}; save \
                     the letters with `procession parked show`, run the consumer once with \
                     {}, redrive those that remain, and send the others again",
                    Remedy::AbandonLetters
                )));
            }
        }
        Ok(())
    }
}

enum Finding {
    /// A consumer has run without updating this progress, so the subscription uses another store.
    Outdated,
    Refused(String),
}

/// Loads the letters of one source partition as its next claim would.
async fn compare(
    loader: &Loader,
    groups: &[GroupLetters],
    key: Key,
    progress: Progress,
) -> Result<Option<Finding>, Error> {
    let (log, partition, key) = (loader.log(), key.partition, Arc::new(key));
    let groups: Vec<_> = groups.iter().filter(|it| it.origin.partition == partition).collect();
    let progress = progress.with_renamed_log(log.former_uuid(), log.info().uuid);
    let reconciler = Reconciler::new(&progress, log.info().uuid.into())?;
    let expects_letters = reconciler.expects_letters();
    if groups.is_empty() && !expects_letters {
        return Ok(None);
    }
    let has_newer = groups.iter().any(|it| reconciler.precedes(it.head.epoch));
    let stored_in = match reconciler.partition() {
        Some(partition) => partition,
        None => loader.locate(&key).await?,
    };
    let end = end_of(log, stored_in, Position::End).await?;
    let loaded = loader.load(&LoadRequest::unclaimed(&key, (stored_in, end), reconciler)).await?;
    if has_newer || loaded.is_ahead {
        return Ok(Some(Finding::Outdated));
    }
    if loaded.loss == Some(Loss::HeldRecords) {
        return Ok(Some(Finding::Refused(format!(
            "partition {partition}: parked records are missing, so the consumer does not start; seek to an earlier \
             offset (`procession seek`) to replay them, and then run once with {}; without the \
             seek, that accepts the loss",
            Remedy::AbandonLetters
        ))));
    }
    let entries = groups.iter().filter_map(|it| loaded.index.group(&it.group));
    let first = entries.filter(|it| it.kind().holds()).map(|it| it.source).min();
    Ok(first
        .filter(|first| !expects_letters && *first < progress.next)
        .map(|offset| Finding::Refused(Passed { partition, offset }.hint())))
}
