//! What happens to a record that failed for good.

use std::fmt;
use std::sync::Arc;

use crate::failure::Class;
use crate::log::Log;
use crate::types::LetterKind;

/// What happens to a record that failed for good: its attempts are used up, or its failure is
/// permanent or corrupt.
///
/// | policy | the record | later records of its group | other groups | what a person does |
/// |---|---|---|---|---|
/// | `Stop` | comes first in the next run | wait | the run ends | mends the handler, runs again |
/// | `Skip` | is gone | run | run | reads the warnings |
/// | `Block` | stays first | wait | run | mends the handler, [lets the group go](crate::Handle::release) |
/// | `DeadLetter` | lies in a log | run | run | [`Letters`](crate::Letters): redrives or discards |
/// | `Cascade` | lies in a log | follow it there, in order | run | the same, or releases the group |
/// | `Park` | waits in a log | wait behind it there, in order | run | the same |
///
/// # Durability
/// A record is in its log, at the level at which that log delivers, before progress passes it. After a
/// crash it may be written there twice; it counts once.
#[derive(Clone, Default)]
#[non_exhaustive]
pub enum Policy {
    /// The run ends with an error that names the group, partition, offset, attempts and cause.
    /// What is finished is committed; nothing is skipped: the record is the first of its group
    /// when the subscription runs again.
    #[default]
    Stop,
    /// The record is passed over, with a [`Warning`](crate::Warning) that says so. Nothing else
    /// remembers it.
    Skip,
    /// The group waits for a person, in memory: its records count against the
    /// [budget](crate::ConsumerBuilder::budget). After a restart the record is tried again.
    Block,
    /// The record moves to this log; its group goes on without it.
    DeadLetter(Arc<dyn Log>),
    /// The record moves to this log, and so do the later ones of its group, until they are redriven,
    /// discarded or released: for records that make no sense without the one before.
    Cascade(Arc<dyn Log>),
    /// The record and the later ones of its group wait in this log, in order, until they are redriven or
    /// discarded. Progress goes on, and memory stays bounded.
    Park(Arc<dyn Log>),
}

impl Policy {
    /// [`DeadLetter`](Self::DeadLetter), into this log.
    pub fn dead_letter(log: impl Log + 'static) -> Self {
        Self::DeadLetter(Arc::new(log))
    }

    /// [`Cascade`](Self::Cascade), into this log.
    pub fn cascade(log: impl Log + 'static) -> Self {
        Self::Cascade(Arc::new(log))
    }

    /// [`Park`](Self::Park), into this log.
    pub fn park(log: impl Log + 'static) -> Self {
        Self::Park(Arc::new(log))
    }

    /// The same, its log by its number.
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

/// The policies of a consumer: one for all failures, and others for some classes.
#[derive(Clone, Debug, Default)]
pub(crate) struct Policies {
    pub(crate) all: Policy,
    pub(crate) of: Vec<(Class, Policy)>,
    /// `Park`, if groups that hold too much are to be parked.
    pub(crate) full: Option<Policy>,
}

/// A policy, as the engine looks it up: logs by their number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    Stop,
    Skip,
    Block,
    Divert(LetterKind, usize),
}

impl Action {
    /// What becomes of the record, in a sentence that begins with it.
    pub(crate) const fn word(self) -> &'static str {
        match self {
            Self::Stop => "stops the run",
            Self::Skip => "is skipped",
            Self::Block => "blocks its group",
            Self::Divert(LetterKind::Dead, _) => "is a dead letter",
            Self::Divert(LetterKind::Cascaded, _) => "is a dead letter, and its group follows",
            Self::Divert(LetterKind::Parked, _) => "is parked with its group",
        }
    }
}

impl Policies {
    pub(crate) fn each(&self) -> impl Iterator<Item = &Policy> {
        let of = self.of.iter().map(|(_, policy)| policy);
        std::iter::once(&self.all).chain(of).chain(&self.full)
    }

    /// Where groups go that hold too much.
    pub(crate) fn full(&self, logs: &[Arc<dyn Log>]) -> Option<Action> {
        self.full.as_ref().map(|policy| policy.find(logs))
    }

    /// Every log that letters go to, once.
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
