//! The immutable facts that all parts of a running consumer share.

use std::sync::Arc;

use super::options::Options;
use super::policy::Action;
use crate::dead_letter::ControlRecord;
use crate::failure::Class;
use crate::log::Log;
use crate::types::{
    AbsentKey, Budget, Filter, KeyExtractor, LETTER_HEADER, LogUuid, PartitionId, Record, Stored,
};
use crate::{Error, ErrorKind};

/// The options of a consumer, with the identities of its logs.
pub(crate) struct Config {
    pub(crate) subscription: Arc<str>,
    pub(crate) options: Options,
    /// The logs of all policies. [`Action::Divert`] holds an index into this list.
    pub(crate) dead_letter_logs: Vec<Arc<dyn Log>>,
    /// Whether a setting needs a look at each turn before it starts.
    pub(crate) checks_turns: bool,
    log_names: Arc<[String]>,
    log_uuids: Vec<LogUuid>,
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
        let (names, log_uuids): (Vec<_>, _) = logs.into_iter().unzip();
        let dead_letter_logs = options.policies.logs();
        let checks_turns =
            options.checks_keys() || options.filter.is_some() || options.keeps_newest;
        Self {
            subscription,
            options,
            dead_letter_logs,
            checks_turns,
            log_names: names.into(),
            log_uuids,
        }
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
                self.options.filter.iter().for_each(|filter| filter.apply(record));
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
            Some(it) => it.rekey(record, self.options.absent_key != AbsentKey::Reject),
            None => record.clone(),
        }
    }

    /// Whether the filter has rejected a record that was [rekeyed](Self::rekey).
    pub(crate) fn is_filtered(&self, stored: &Stored) -> bool {
        self.options.filter.is_some() && Filter::has_rejected(stored)
    }

    pub(crate) fn extractor_name(&self) -> Option<&str> {
        self.options.extractor.as_ref().map(KeyExtractor::name)
    }

    pub(crate) const fn log_count(&self) -> usize {
        self.log_uuids.len()
    }

    pub(crate) fn log_uuid(&self, partition: PartitionId) -> LogUuid {
        // Partitions of other logs are never claimed.
        self.log_uuids[partition.log.get() as usize]
    }

    pub(crate) fn name_of(&self, partition: PartitionId) -> &str {
        &self.log_names[partition.log.get() as usize]
    }

    /// The name of a partition's log, if the subscription has several logs.
    pub(crate) fn log_name(&self, partition: PartitionId) -> Option<&str> {
        let names = (self.log_names.len() > 1).then_some(&self.log_names)?;
        names.get(partition.log.get() as usize).map(String::as_str)
    }

    /// A partition in a message: `3`, or `3 of log "refunds"` if the subscription has several logs.
    pub(crate) fn describe(&self, id: PartitionId) -> String {
        let number = id.partition;
        self.log_name(id).map_or_else(|| id.to_string(), |log| format!("{number} of log \"{log}\""))
    }

    /// An error of this subscription.
    pub(crate) fn error(&self, kind: ErrorKind) -> Error {
        Error::new(kind, format!("run subscription \"{}\"", self.subscription))
            .among(&self.log_names)
    }

    /// Adds the source partition to an error from a store or a log.
    pub(crate) fn in_partition(&self, error: Error, partition: PartitionId) -> Error {
        error.in_partition(partition).among(&self.log_names)
    }
}
