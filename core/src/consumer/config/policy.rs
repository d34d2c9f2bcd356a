//! Policies for records that fail permanently or exhaust their retries.

use std::fmt;
use std::sync::Arc;

use crate::failure::Class;
use crate::log::Log;
use crate::types::LetterKind;

/// What the consumer does with a record that exhausts its retries, or whose failure is permanent or
/// corrupt.
///
/// | Policy | The record | Later records of its group | Other groups | To recover |
/// |---|---|---|---|---|
/// | `Stop` | Runs first after a restart | Wait | Stop | Fix the cause and restart |
/// | `Skip` | Is dropped | Run | Run | Check the warnings |
/// | `Block` | Stays at the head of its group | Wait | Run | Fix the cause and [retry](crate::Handle::retry_blocked) the group |
/// | `DeadLetter` | Moves to a log | Run | Run | Redrive or discard it with [`Letters`](crate::Letters) |
/// | `Cascade` | Moves to a log | Follow it, in order | Run | The same, or release the group |
/// | `Park` | Moves to a log | Follow it, in order | Run | The same |
///
/// # Durability
/// A record reaches the [delivery level](crate::LogInfo::delivers) of its dead-letter log before
/// progress passes it. After a crash it may be written there twice; the duplicate is ignored.
///
/// | A crash | Result |
/// |---|---|
/// | Before the dead letter is durable | The record runs again, with all its attempts |
/// | After that, before the commit | The record is neither run nor moved again. If it holds its group, the records before it are not repeated either |
/// | With the write's outcome unknown | The log is checked first; a duplicate counts once |
/// | Before or during a redrive | It resumes in order, and repeats records whose completion was not yet durable |
/// | During a handoff | Late dead letters from the old owner are ignored; the new owner handles the records |
///
/// # Dead-letter and park logs
/// The log must not be a source of the subscription. Another subscription may read it, and gets the
/// dead letters but no control records. `Cascade` and `Park` require `Order::PerGroup`. A keyless
/// record under `AbsentKey::Spread` is dead-lettered, never parked.
///
/// A dead letter holds the whole record, so the source may be trimmed. It adds the error (up to
/// 4 KiB) and about 250 bytes. If the log refuses that size, the group counts in
/// `Summary::groups_blocked` until `Handle::retry_blocked` retries it. Errors and records stay in memory
/// until they are written. At 2,048 pending writes, new turns wait for up to a second.
///
/// # Retention
/// On files and PostgreSQL, the log's retention removes only finished letters. Give any other log unlimited
/// retention. It counts from when a record was moved, although the handler still sees the original timestamp.
///
/// | Situation | Result |
/// |---|---|
/// | The topic has a time limit, as Kafka's default of 7 days, or its retention cannot be read | A `Config` error at start, unless its `KafkaOptions::park_retention` states the retention |
/// | The topic has a size limit or is compacted, or the log has `trim_unfinished` | A `Config` error at start |
/// | Dead letters were deleted | `Warning::DeadLettersLost` at the next claim or redrive |
/// | Parked or cascaded records were deleted, or the log was restored from an older backup | The group stays held. The next claim or redrive stops the consumer with `Trimmed`; see `ConsumerBuilder::abandon_letters` |
#[derive(Clone, Default)]
#[non_exhaustive]
pub enum Policy {
    /// The consumer commits what is finished and stops with an error that names the group,
    /// partition, offset, attempts and cause. The record is not skipped: it runs first in its group
    /// after a restart.
    #[default]
    Stop,
    /// The record is skipped. A [`Warning::Failed`](crate::Warning::Failed) is the only trace of
    /// it.
    Skip,
    /// The group waits in memory until it is [retried](crate::Handle::retry_blocked), and its records
    /// count against the [budget](crate::ConsumerBuilder::budget). The record is also retried after
    /// a restart.
    Block,
    /// The record moves to this dead-letter log, and its group continues without it.
    DeadLetter(Arc<dyn Log>),
    /// The record moves to this dead-letter log. Later records of its group follow until the group
    /// is redriven, discarded or released. Use it when records depend on their predecessors.
    Cascade(Arc<dyn Log>),
    /// The record and the later records of its group wait in this park log, in order, until they
    /// are redriven or discarded. Progress advances, and memory stays bounded.
    Park(Arc<dyn Log>),
}

impl Policy {
    /// Creates [`DeadLetter`](Self::DeadLetter) with this log.
    pub fn dead_letter(log: impl Log + 'static) -> Self {
        Self::DeadLetter(Arc::new(log))
    }

    /// Creates [`Cascade`](Self::Cascade) with this log.
    pub fn cascade(log: impl Log + 'static) -> Self {
        Self::Cascade(Arc::new(log))
    }

    /// Creates [`Park`](Self::Park) with this log.
    pub fn park(log: impl Log + 'static) -> Self {
        Self::Park(Arc::new(log))
    }

    /// Converts the policy to an action, replacing its log with the index in `logs`.
    fn find(&self, logs: &[Arc<dyn Log>]) -> Action {
        match self {
            Self::Stop => Action::Stop,
            Self::Skip => Action::Skip,
            Self::Block => Action::Block,
            policy => policy.log().map_or(Action::Stop, |(kind, log)| {
                let uuid = log.info().uuid;
                let number = logs.iter().position(|known| known.info().uuid == uuid);
                number.map_or(Action::Stop, |number| Action::Divert(kind, number))
            }),
        }
    }

    pub(crate) fn log(&self) -> Option<(LetterKind, &Arc<dyn Log>)> {
        match self {
            Self::Stop | Self::Skip | Self::Block => None,
            Self::DeadLetter(log) => Some((LetterKind::Dead, log)),
            Self::Cascade(log) => Some((LetterKind::Cascaded, log)),
            Self::Park(log) => Some((LetterKind::Parked, log)),
        }
    }
}

impl fmt::Debug for Policy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Stop => f.write_str("Stop"),
            Self::Skip => f.write_str("Skip"),
            Self::Block => f.write_str("Block"),
            Self::DeadLetter(log) => f.debug_tuple("DeadLetter").field(&log.info().name).finish(),
            Self::Cascade(log) => f.debug_tuple("Cascade").field(&log.info().name).finish(),
            Self::Park(log) => f.debug_tuple("Park").field(&log.info().name).finish(),
        }
    }
}

/// The policies of a consumer: a default, and overrides by class.
#[derive(Clone, Debug, Default)]
pub(crate) struct Policies {
    pub(crate) all: Policy,
    pub(crate) of: Vec<(Class, Policy)>,
    /// The `Park` policy of `park_when_full`, if set.
    pub(crate) full: Option<Policy>,
}

/// A policy whose log is an index into [`Policies::logs`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    Stop,
    Skip,
    Block,
    Divert(LetterKind, usize),
}

impl Action {
    /// The value of `Warning::Failed::becomes`. Applications may match on it, so it must not
    /// change.
    pub(crate) const fn word(self) -> &'static str {
        match self {
            Self::Stop => "stops the run",
            Self::Skip => "is skipped",
            Self::Block => "blocks its key",
            Self::Divert(LetterKind::Dead, _) => "is a dead letter",
            Self::Divert(LetterKind::Cascaded, _) => {
                "is a dead letter, and its key's later records follow"
            }
            Self::Divert(LetterKind::Parked, _) => "is parked with its key",
        }
    }

    /// Whether a [`word`](Self::word) says that the record goes to a dead-letter or park log.
    pub(crate) fn is_word_of_letter(word: &str) -> bool {
        let kinds = [LetterKind::Dead, LetterKind::Cascaded, LetterKind::Parked];
        kinds.into_iter().any(|kind| Self::Divert(kind, 0).word() == word)
    }
}

impl Policies {
    pub(crate) fn each(&self) -> impl Iterator<Item = &Policy> {
        let of = self.of.iter().map(|(_, policy)| policy);
        std::iter::once(&self.all).chain(of).chain(&self.full)
    }

    /// The action for groups that fill their partition.
    pub(crate) fn full(&self, logs: &[Arc<dyn Log>]) -> Option<Action> {
        self.full.as_ref().map(|policy| policy.find(logs))
    }

    /// The dead-letter and park logs of all policies, without duplicates.
    pub(crate) fn logs(&self) -> Vec<Arc<dyn Log>> {
        let mut logs: Vec<Arc<dyn Log>> = Vec::new();
        for (_, log) in self.each().filter_map(Policy::log) {
            if logs.iter().all(|known| known.info().uuid != log.info().uuid) {
                logs.push(Arc::clone(log));
            }
        }
        logs
    }

    pub(crate) fn act(&self, class: Class, logs: &[Arc<dyn Log>]) -> Action {
        let own = self.of.iter().rev().find(|(of, _)| *of == class).map(|(_, policy)| policy);
        own.unwrap_or(&self.all).find(logs)
    }
}
