//! The progress writer: serves claims, commits and retention decisions.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;

use procession_core::{Committed, Epoch, Error, ErrorKind, Key, Offset, Progress};

use super::context::{self, RetentionContext};
use super::file::{Contents, Files, ProgressEntry};
use super::staged::Staged;
use crate::errors::{is_full, poisoned, system};
use crate::requests::mailbox::{Mailbox, Reply};
use crate::requests::progress::{OnDecision, ProgressRequest};
use crate::retention::policy::Decision;
use crate::segment::file::Segment;
use crate::segment::folder::Folder;
use crate::segment::trims::Trims;
use crate::worker::{Parker, StepOutcome, Worker};

/// Takes all queued requests, applies them, writes and syncs once, then replies.
pub(crate) struct ProgressWriter {
    mailbox: Arc<Mailbox<ProgressRequest>>,
    files: Files,
    contents: Contents,
    context: RetentionContext,
    failure: Option<Error>,
}

/// A reply that waits for the sync.
enum PendingReply {
    Claim(Reply<Option<(Epoch, Progress)>>, Option<(Epoch, Progress)>),
    Commit(Reply<Vec<Committed>>, Vec<Committed>),
    Forget(Reply<()>),
    Trim(OnDecision, Decision, Vec<Arc<str>>),
}

impl ProgressWriter {
    /// Opens the store of a log.
    pub(crate) fn open(
        folder: &Folder,
        log: u128,
        begun: bool,
        skip_corruption: bool,
        bytes_min: usize,
        mailbox: Arc<Mailbox<ProgressRequest>>,
        context: RetentionContext,
    ) -> Result<Self, Error> {
        let (files, mut contents) = Files::open(folder, log, begun, skip_corruption, bytes_min)?;
        // Version 1 stored no times. Count such entries as just used, so that they do not expire
        // early.
        let now = context.clock.wall().as_millis();
        contents.entries.values_mut().filter(|k| k.moved == 0).for_each(|k| k.moved = now);
        Ok(Self { mailbox, files, contents, context, failure: None })
    }

    /// Durably replaces the list of removed segments.
    pub(crate) fn adopt(&mut self, trims: Trims) -> Result<(), Error> {
        if trims == self.contents.trims {
            return Ok(());
        }
        self.write(&Staged { trims: Some(trims.clone()), ..Staged::default() })?;
        self.contents.trims = trims;
        Ok(())
    }

    /// For each partition, one past the highest offset that any progress in this log covers.
    pub(crate) fn floors(&self, log: u128, partitions: usize) -> Result<Vec<u64>, Error> {
        let mut floors = vec![0; partitions];
        for (key, entry) in &self.contents.entries {
            let Some(bytes) = &entry.progress else { continue };
            if key.log.as_u128() == log
                && let Some(floor) = floors.get_mut(key.partition.get() as usize)
            {
                let progress = Progress::from_bytes(bytes)?;
                *floor = (*floor).max(progress.end().get());
            }
        }
        Ok(floors)
    }

    fn serve(&mut self, mut requests: VecDeque<ProgressRequest>) {
        let mut staged = Staged::default();
        let mut replies = Vec::new();
        let now = self.context.clock.wall().as_millis();
        while let Some(request) = requests.pop_front() {
            if let Err(error) = self.check_retained(&staged, &request) {
                request.fail(&error);
                continue;
            }
            match request {
                ProgressRequest::WithoutMembers(request) => {
                    match self.context.check_no_members(&request.keys()) {
                        Ok(()) => requests.push_front(*request),
                        Err(error) => request.fail(&error),
                    }
                }
                ProgressRequest::Read(key, reply) => {
                    let bytes =
                        self.contents.entries.get(&key).and_then(|entry| entry.progress.as_deref());
                    let _ = reply.send(bytes.map(Progress::from_bytes).transpose());
                }
                ProgressRequest::List(reply) => {
                    let entries = self.contents.entries.iter();
                    let keys = entries.filter(|(_, entry)| entry.progress.is_some());
                    let _ = reply.send(Ok(keys.map(|(key, _)| key.clone()).collect()));
                }
                ProgressRequest::Image(reply) => {
                    let image = self.files.image(&self.contents);
                    drop(reply.send(Ok((image, self.contents.trims.clone()))));
                }
                ProgressRequest::Claim(key, floor, start, reply) => {
                    let earliest = staged.earliest.as_deref().unwrap_or(&self.context.earliest);
                    let start = start.map(|start| self.context.raise(&key, start, earliest));
                    match claim(self.entry(&staged, &key), floor, start, now) {
                        Err(error) => drop(reply.send(Err(error))),
                        Ok(None) => drop(reply.send(Ok(None))),
                        Ok(Some((entry, epoch, progress))) => {
                            staged.entries.insert(key, entry);
                            replies.push(PendingReply::Claim(reply, Some((epoch, progress))));
                        }
                    }
                }
                ProgressRequest::Commit(items, reply) => {
                    let outcomes = items
                        .into_iter()
                        .map(|(key, epoch, bytes)| {
                            let outcome = check_commit(self.entry(&staged, &key), &key, epoch);
                            if matches!(outcome, Committed::Done) {
                                let (epoch, progress) = (epoch.get(), Some(bytes));
                                let entry = ProgressEntry { epoch, progress, moved: now };
                                staged.entries.insert(key, entry);
                                staged.moved = true;
                            }
                            outcome
                        })
                        .collect();
                    replies.push(PendingReply::Commit(reply, outcomes));
                }
                ProgressRequest::Forget(key, reply) => {
                    self.forget(&mut staged, key);
                    replies.push(PendingReply::Forget(reply));
                }
                ProgressRequest::Remove { name, force, reply } => {
                    let keys = self.context.keys_of(&self.contents, &staged, &name);
                    match self.context.may_remove(&name, force, keys.is_empty()) {
                        Err(error) => drop(reply.send(Err(error))),
                        Ok(()) => {
                            keys.into_iter().for_each(|key| self.forget(&mut staged, key));
                            replies.push(PendingReply::Forget(reply));
                        }
                    }
                }
                ProgressRequest::Trim(segments, then) => {
                    let (decision, expired) = self.decide(&segments, &mut staged);
                    replies.push(PendingReply::Trim(then, decision, expired));
                }
                ProgressRequest::Subscriptions(segments, ends, reply) => {
                    let subscriptions =
                        self.context.subscriptions(&self.contents, &staged, ends.len());
                    let _ = reply.send(Ok(context::describe(&subscriptions, &segments, &ends)));
                }
            }
        }
        match self.write(&staged) {
            Ok(()) => {
                let moved = staged.moved;
                self.accept(staged);
                replies.into_iter().for_each(PendingReply::send);
                if moved {
                    self.context.maintenance.progress_moved();
                }
            }
            Err(error) => {
                let in_doubt = error.kind() == ErrorKind::Poisoned;
                replies.into_iter().for_each(|reply| reply.fail(&error, in_doubt));
                if in_doubt {
                    tracing::error!("{error}");
                    self.failure = Some(error);
                }
            }
        }
    }

    /// Refuses a commit that moves back to records which retention has removed since the operator looked them up.
    fn check_retained(&self, staged: &Staged, request: &ProgressRequest) -> Result<(), Error> {
        let ProgressRequest::Commit(items, _) = request else { return Ok(()) };
        let earliest = staged.earliest.as_deref().unwrap_or(&self.context.earliest);
        for (key, epoch, new) in items {
            let (next, entry) = (Progress::from_bytes(new)?.next, self.entry(staged, key));
            let old = entry.and_then(|entry| entry.progress.as_deref());
            if self.context.raise(key, next, earliest) > next
                && matches!(check_commit(entry, key, *epoch), Committed::Done)
                && old.map(Progress::from_bytes).transpose()?.is_some_and(|old| next < old.next)
            {
                let error = Error::new(ErrorKind::Trimmed, format!("move the progress of {key}"));
                let hint = "retention has just removed this record, and nothing was moved; repeat the seek";
                return Err(error.at_offset(next).with_hint(hint));
            }
        }
        Ok(())
    }

    fn accept(&mut self, staged: Staged) {
        self.contents.entries.extend(staged.entries);
        if let Some(trims) = staged.trims {
            self.contents.trims = trims;
        }
        if let Some(earliest) = staged.earliest {
            self.context.earliest = earliest;
        }
    }

    /// Decides retention, including the earlier changes of this batch. All of it becomes durable in
    /// order, with one sync.
    fn decide(&self, segments: &[Arc<Segment>], staged: &mut Staged) -> (Decision, Vec<Arc<str>>) {
        let now = self.context.clock.wall().as_millis();
        let (expired, stale) = self.context.expired_and_stale(&self.contents, staged, now);
        let keys_of = |names: &[Arc<str>], staged: &Staged| -> Vec<Key> {
            names.iter().flat_map(|n| self.context.keys_of(&self.contents, staged, n)).collect()
        };
        for key in keys_of(&expired, staged) {
            self.forget(staged, key);
        }
        for key in keys_of(&stale, staged) {
            if let Some(entry) = self.entry(staged, &key) {
                let entry = ProgressEntry { moved: now, ..entry.clone() };
                staged.entries.insert(key, entry);
            }
        }
        let trims = staged.trims.as_ref().unwrap_or(&self.contents.trims);
        let decision = self.context.decide(&self.contents, staged, segments, trims, now);
        self.context.maintenance.set_pinned(!decision.pins.is_empty());
        if !decision.segments.is_empty() {
            staged.trims = Some(decision.trims.clone());
            staged.earliest = Some(decision.earliest.clone());
        }
        (decision, expired)
    }

    /// Deletes the progress but keeps the epoch, for fencing.
    fn forget(&self, staged: &mut Staged, key: Key) {
        if let Some(entry) = self.entry(staged, &key) {
            let entry = ProgressEntry { progress: None, ..entry.clone() };
            staged.entries.insert(key, entry);
            staged.moved = true;
        }
    }

    fn entry<'a>(&'a self, staged: &'a Staged, key: &Key) -> Option<&'a ProgressEntry> {
        staged.entries.get(key).or_else(|| self.contents.entries.get(key))
    }

    fn write(&mut self, staged: &Staged) -> Result<(), Error> {
        const OPERATION: &str = "write to the progress store";
        let Staged { entries, trims, .. } = staged;
        if entries.is_empty() && trims.is_none() {
            return Ok(());
        }
        let bytes: usize = entries.iter().map(|(key, entry)| Files::length(key, entry)).sum();
        let bytes = bytes + trims.as_ref().map_or(0, Files::trims_length);
        if let Err(e) = self.files.room(&self.contents, bytes) {
            let path = self.files.path();
            return Err(if is_full(&e) {
                system(OPERATION, path, e)
            } else {
                poisoned(OPERATION, path, e)
            });
        }
        // Removed segments come last, so that recovery reads the commits that allowed the removal
        // first.
        let written = self.files.append(entries.iter(), trims.as_ref());
        written.map_err(|e| poisoned(OPERATION, self.files.path(), e))
    }
}

/// The entry after a claim, or `None` for a new key without a start.
fn claim(
    entry: Option<&ProgressEntry>,
    floor: Epoch,
    start: Option<Offset>,
    now: i64,
) -> Result<Option<(ProgressEntry, Epoch, Progress)>, Error> {
    let progress = match entry.and_then(|entry| entry.progress.as_ref()) {
        Some(bytes) => Progress::from_bytes(bytes)?,
        None => match start {
            Some(start) => Progress::at(start),
            None => return Ok(None),
        },
    };
    let stored = entry.and_then(|entry| Epoch::new(entry.epoch.min(Epoch::LAST.get())));
    let epoch = Epoch::for_claim(stored, floor)?;
    let bytes = progress.to_bytes().into();
    let entry = ProgressEntry { epoch: epoch.get(), progress: Some(bytes), moved: now };
    Ok(Some((entry, epoch, progress)))
}

fn check_commit(entry: Option<&ProgressEntry>, key: &Key, epoch: Epoch) -> Committed {
    match entry {
        Some(entry) if epoch.get() < entry.epoch => match Epoch::new(entry.epoch) {
            Some(newer) => Committed::Fenced(newer),
            None => Committed::Fenced(Epoch::LAST),
        },
        Some(entry) if epoch.get() == entry.epoch && entry.progress.is_some() => Committed::Done,
        Some(entry) if epoch.get() == entry.epoch => Committed::Unknown(
            Error::new(ErrorKind::NotFound, format!("commit progress of {key}")).with_hint(
                "the subscription was removed or its progress deleted while this member was \
                 running; restart the consumer to begin from its start position",
            ),
        ),
        _ => Committed::Unknown(
            Error::new(ErrorKind::NotFound, format!("commit progress of {key}")).with_hint(
                format!(
                    "the partition was never claimed with epoch {epoch}; claim it before \
                     committing"
                ),
            ),
        ),
    }
}

impl PendingReply {
    fn send(self) {
        // The caller may have dropped its future.
        match self {
            Self::Claim(reply, claimed) => drop(reply.send(Ok(claimed))),
            Self::Commit(reply, outcomes) => drop(reply.send(Ok(outcomes))),
            Self::Forget(reply) => drop(reply.send(Ok(()))),
            Self::Trim(then, decision, expired) => then(Ok((decision, expired))),
        }
    }

    fn fail(self, error: &Error, in_doubt: bool) {
        match self {
            Self::Claim(reply, _) => drop(reply.send(Err(error.clone()))),
            Self::Forget(reply) => drop(reply.send(Err(error.clone()))),
            Self::Trim(then, ..) => then(Err(error.clone())),
            Self::Commit(reply, outcomes) if in_doubt => {
                let each = outcomes.into_iter().map(|outcome| match outcome {
                    Committed::Done => Committed::Unknown(error.clone()),
                    other => other,
                });
                drop(reply.send(Ok(each.collect())));
            }
            Self::Commit(reply, _) => drop(reply.send(Err(error.clone()))),
        }
    }
}

impl Worker for ProgressWriter {
    fn parker(&self) -> &Arc<Parker> {
        self.mailbox.parker()
    }

    fn step(&mut self) -> StepOutcome {
        let (requests, closed) = self.mailbox.take_all();
        if !requests.is_empty() {
            match &self.failure {
                Some(error) => requests.into_iter().for_each(|request| request.fail(error)),
                None => self.serve(requests),
            }
            return StepOutcome::More;
        }
        if closed {
            if self.failure.is_none() {
                // The mark is optional: without it, the next open can verify less.
                let _ = self.files.close(&self.contents);
            }
            return StepOutcome::Stop;
        }
        StepOutcome::Idle(None)
    }
}

impl fmt::Debug for ProgressWriter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ProgressWriter")
            .field("entries", &self.contents.entries.len())
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use procession_core::{LogUuid, Partition};

    use super::*;

    #[test]
    fn each_claim_raises_the_epoch_and_fences_earlier_claims() {
        let (log, partition) = (LogUuid::from_u128(1), Partition::new(0));
        let key = Key { subscription: "s".into(), log, partition };
        assert!(claim(None, Epoch::FIRST, None, 0).unwrap().is_none());
        let claim = |entry, start| claim(entry, Epoch::FIRST, start, 0).unwrap().unwrap();
        let (entry, first, _) = claim(None, Some(Offset::new(5)));
        let (entry, second, progress) = claim(Some(&entry), None);
        assert_eq!((second.get(), progress.next.get()), (first.get() + 1, 5));
        assert!(matches!(check_commit(Some(&entry), &key, second), Committed::Done));
        assert!(
            matches!(check_commit(Some(&entry), &key, first), Committed::Fenced(e) if e == second)
        );
        assert!(matches!(check_commit(None, &key, first), Committed::Unknown(_)));
    }
}
