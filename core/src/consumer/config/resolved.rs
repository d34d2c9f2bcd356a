//! The facts that all parts of a running consumer share.

use std::borrow::Cow;
use std::sync::{Arc, PoisonError, RwLock};

use super::options::Options;
use super::policy::Action;
use crate::dead_letter::{ControlRecord, Renames};
use crate::failure::Class;
use crate::log::Log;
use crate::store::Key;
use crate::types::{
    AbsentKey, Budget, Filter, GroupKey, KeyExtractor, LETTER_HEADER, LogId, LogUuid, Partition,
    PartitionId, Record, Stored,
};
use crate::{Error, ErrorKind, wording};

/// The options of a consumer, with the identities of its logs.
pub(crate) struct Config {
    pub(crate) subscription: Arc<str>,
    pub(crate) options: Options,
    /// The logs of all policies. [`Action::Divert`] holds an index into this list.
    pub(crate) dead_letter_logs: Vec<Arc<dyn Log>>,
    /// Applies to what those logs return.
    pub(crate) renames: Renames,
    /// [`Emitted::log`](crate::Emitted::log) is an index into this list.
    pub(crate) output_logs: Vec<Arc<dyn Log>>,
    pub(crate) output_names: Vec<String>,
    /// Whether a setting needs a look at each turn before it starts.
    pub(crate) checks_turns: bool,
    logs: SourceLogs,
}

/// Only a consumer that can gain logs pays for a lock.
enum SourceLogs {
    Fixed(Identities),
    Changing(RwLock<Identities>),
}

/// Indexed by [`LogId`].
struct Identities {
    names: Arc<[String]>,
    uuids: Vec<LogUuid>,
}

/// How [`Config::rekey`] has changed the size of a chunk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Rekeyed {
    pub(crate) added_bytes: u64,
    pub(crate) removed: Budget,
}

impl Config {
    /// `logs` has the name and identity of each source log, in the order of their ids.
    pub(crate) fn new(
        subscription: Arc<str>,
        logs: impl IntoIterator<Item = (String, LogUuid)>,
        options: Options,
    ) -> Self {
        let (names, uuids): (Vec<_>, _) = logs.into_iter().unzip();
        let identities = Identities { names: names.into(), uuids };
        let logs = match options.adds_logs {
            true => SourceLogs::Changing(RwLock::new(identities)),
            false => SourceLogs::Fixed(identities),
        };
        let renames = Renames::default();
        let fence = |log| match &options.history {
            Some(history) => history.fence_log(log),
            None => log,
        };
        let dead_letter_logs =
            options.policies.logs().into_iter().map(|log| renames.apply_to(fence(log))).collect();
        let checks_turns = options.checks_keys()
            || options.filter.is_some()
            || options.keeps_newest
            || options.delay.is_some();
        let output_logs = options.output_logs().into_iter().map(fence).collect();
        let output_names = options.outputs.iter().map(|log| log.info().name.clone()).collect();
        Self {
            subscription,
            options,
            dead_letter_logs,
            renames,
            output_logs,
            output_names,
            checks_turns,
            logs,
        }
    }

    /// The name of this member.
    pub(crate) fn member(&self) -> &str {
        self.options.member_name.as_deref().unwrap_or_default()
    }

    /// The key of a partition's progress.
    pub(crate) fn store_key(&self, partition: PartitionId) -> Key {
        let (subscription, log) = (Arc::clone(&self.subscription), self.log_uuid(partition));
        Key { subscription, log, partition: partition.partition }
    }

    /// Whether the circuit breaker counts a panic like an error, because a poisoned lock or an unwrapped error affects
    /// every record. A run that is meant to end at bad records would then never end.
    pub(crate) fn counts_panics(&self) -> bool {
        !self.options.until_end && self.action(Class::Transient) != Action::Stop
    }

    /// What happens to a record whose failure of this class is not retried.
    pub(crate) fn action(&self, class: Class) -> Action {
        self.options.policies.act(class, &self.dead_letter_logs)
    }

    /// The dead-letter log of `park_when_full`.
    pub(crate) fn overflow_log(&self) -> Option<usize> {
        match self.options.policies.full(&self.dead_letter_logs)? {
            Action::Divert(_, log) => Some(log),
            _ => None,
        }
    }

    /// Gives records from a source log their ordering keys, marks those that the filter rejects, and removes the control
    /// records of a dead-letter log. It calls the user's functions, so the engine must not be locked.
    pub(crate) fn rekey(&self, records: &mut Vec<Stored>) -> Rekeyed {
        let mut rekeyed = Rekeyed::default();
        // Every record of a dead-letter log has the header, so other logs pay for one record of a chunk.
        if records.first().is_some_and(|first| first.headers().get(LETTER_HEADER).is_some()) {
            for Stored { record, .. } in
                records.extract_if(.., |it| ControlRecord::read(it).is_some())
            {
                rekeyed.removed = rekeyed.removed.plus(Budget::new(1, record.size_bytes() as u64));
            }
        }
        if self.options.extractor.is_some() || self.options.filter.is_some() {
            for Stored { record, .. } in records {
                let size = record.size_bytes();
                if let Some(filter) = &self.options.filter {
                    filter.apply(record);
                }
                if self.options.extractor.is_some() {
                    *record = self.rekeyed(record);
                }
                rekeyed.added_bytes += (record.size_bytes() - size) as u64;
            }
        }
        rekeyed
    }

    /// Like [`rekey`](Self::rekey), for one record.
    pub(crate) fn rekeyed(&self, record: &Record) -> Record {
        match &self.options.extractor {
            Some(it) => it.rekey(record, self.options.absent_key != AbsentKey::Fail),
            None => record.clone(),
        }
    }

    /// The ordering key under which a record of the log would run. `None` if it has none, or the filter rejects it.
    pub(crate) fn ordering_key_of(&self, stored: &Stored) -> Option<GroupKey> {
        if self.options.filter.as_ref().is_some_and(|filter| !filter.keeps(&stored.record)) {
            return None;
        }
        self.options.extractor.as_ref()?.key_of(&stored.record, true).ok()?
    }

    /// The group in which a record of the log would run. `None` if it has no key, or the filter rejects it.
    pub(crate) fn group_of(&self, stored: &Stored) -> Option<GroupKey> {
        if self.options.extractor.is_some() {
            return self.ordering_key_of(stored);
        }
        let is_kept =
            self.options.filter.as_ref().is_none_or(|filter| filter.keeps(&stored.record));
        stored.key().filter(|_| is_kept).cloned()
    }

    /// Whether the filter has rejected a record that was [rekeyed](Self::rekey).
    pub(crate) fn is_filtered(&self, stored: &Stored) -> bool {
        self.options.filter.is_some() && Filter::has_rejected(stored)
    }

    pub(crate) fn extractor_name(&self) -> Option<&str> {
        self.options.extractor.as_ref().map(KeyExtractor::name)
    }

    #[inline(always)]
    fn identities<T>(&self, read: impl FnOnce(&Identities) -> T) -> T {
        match &self.logs {
            SourceLogs::Fixed(logs) => read(logs),
            SourceLogs::Changing(logs) => {
                read(&logs.read().unwrap_or_else(PoisonError::into_inner))
            }
        }
    }

    /// Names an added log. `id` is a known one or the next.
    pub(crate) fn set_log(&self, id: LogId, name: &str, uuid: LogUuid) {
        let SourceLogs::Changing(logs) = &self.logs else { return };
        let mut logs = logs.write().unwrap_or_else(PoisonError::into_inner);
        let (index, mut names) = (id.get() as usize, logs.names.to_vec());
        names.resize(names.len().max(index + 1), String::new());
        name.clone_into(&mut names[index]);
        logs.uuids.resize(names.len(), uuid);
        (logs.uuids[index], logs.names) = (uuid, names.into());
    }

    pub(crate) fn reads_log(&self, log: LogUuid) -> bool {
        self.identities(|logs| logs.uuids.contains(&log))
    }

    /// Every [`LogId`] is below this.
    pub(crate) fn log_count(&self) -> usize {
        self.identities(|logs| logs.uuids.len())
    }

    #[inline]
    pub(crate) fn log_uuid(&self, partition: PartitionId) -> LogUuid {
        // Partitions of other logs are never claimed.
        self.identities(|logs| logs.uuids[partition.log.get() as usize])
    }

    pub(crate) fn name_of(&self, partition: PartitionId) -> String {
        self.identities(|logs| logs.names[partition.log.get() as usize].clone())
    }

    /// Like [`name_of`](Self::name_of), without a copy if the logs are fixed.
    pub(crate) fn borrow_name(&self, partition: PartitionId) -> Cow<'_, str> {
        match &self.logs {
            SourceLogs::Fixed(logs) => Cow::Borrowed(&logs.names[partition.log.get() as usize]),
            SourceLogs::Changing(_) => Cow::Owned(self.name_of(partition)),
        }
    }

    /// The name of the subscription's log, if it can only have that one.
    pub(crate) fn only_log(&self) -> Option<&str> {
        match &self.logs {
            SourceLogs::Fixed(logs) if logs.names.len() == 1 => Some(&logs.names[0]),
            _ => None,
        }
    }

    /// The name of a partition's log, if the subscription can have several logs.
    pub(crate) fn log_name(&self, partition: PartitionId) -> Option<String> {
        let name = |logs: &Identities| logs.names.get(partition.log.get() as usize).cloned();
        self.only_log().is_none().then(|| self.identities(name))?
    }

    /// A partition in a message: `3`, or `3 of log "refunds"` if the subscription has several logs.
    pub(crate) fn describe(&self, id: PartitionId) -> String {
        let number = id.partition;
        self.log_name(id).map_or_else(|| id.to_string(), |log| format!("{number} of log \"{log}\""))
    }

    /// An error of this subscription.
    pub(crate) fn error(&self, kind: ErrorKind) -> Error {
        let error = Error::new(kind, format!("run subscription \"{}\"", self.subscription));
        self.identities(|logs| error.among(&logs.names))
    }

    /// The error for an ordering key that has records in partition `one` and in `other`.
    pub(crate) fn split_error(
        &self,
        group: &GroupKey,
        one: Partition,
        other: PartitionId,
    ) -> Error {
        let hint = format!(
            "the ordering key \"{}\" has unfinished records in partitions {one} and {}, which have no order; make \
             the producers use one record key for each ordering key, and set `allow_split_groups` to run the \
             records that are already split",
            wording::key(group),
            other.partition,
        );
        self.error(ErrorKind::Config).with_hint(hint).in_partition(other)
    }

    /// Adds the source partition to an error from a store or a log.
    pub(crate) fn in_partition(&self, error: Error, partition: PartitionId) -> Error {
        self.identities(|logs| error.in_partition(partition).among(&logs.names))
    }
}
