//! Checks for a [`GroupExecutor`], and the types that create executors for them.

mod divert;
mod driver;
mod handover;
mod hold;
mod model;
mod order;
mod progress;
mod retry;
mod room;
mod several;
mod walk;
mod window;

use std::fmt;

use procession_core::{Budget, GroupExecutor};

pub use divert::*;
pub use handover::*;
pub use hold::*;
pub use order::*;
pub use progress::*;
pub use retry::*;
pub use room::*;
pub use several::*;
pub use walk::agrees_with_the_model;
pub use window::*;

/// The executor settings that a check needs. Declare unsupported ones on the [`Subject`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ExecutorSetup {
    /// The limit on admitted records that are not terminal, and on their bytes.
    pub budget: Budget,
    /// The record bodies that a group may keep. For further records it keeps offsets and reloads.
    pub bodies_per_group_max: usize,
    /// The maximum records per turn. A turn has several if several are waiting.
    pub turn_records_max: u32,
    /// The maximum size of a partition's encoded progress, if any.
    pub progress_bytes_max: Option<usize>,
    /// The seed for any randomness in the executor.
    pub seed: u64,
}

impl Default for ExecutorSetup {
    /// A budget that no check exceeds, all bodies kept, and one record per turn.
    fn default() -> Self {
        Self {
            budget: Budget::new(100_000, 1 << 30),
            bodies_per_group_max: usize::MAX,
            turn_records_max: 1,
            progress_bytes_max: None,
            seed: 1,
        }
    }
}

/// An optional capability of an executor. A check prints each missing one that it needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Knob {
    /// [`ExecutorSetup::budget`].
    Budget,
    /// [`ExecutorSetup::bodies_per_group_max`]. Without it, every body is kept.
    BodiesPerGroup,
    /// [`ExecutorSetup::turn_records_max`]. Without it, every turn has one record.
    RecordsPerTurn,
    /// [`ExecutorSetup::progress_bytes_max`]. Without it, the size of progress is not limited.
    ProgressBytes,
    /// A group never waits for another. Without it, groups may share a serial queue.
    LaneOfItsOwn,
}

/// An executor under test, with the capabilities that it lacks.
///
/// ```
/// # use procession_core::GroupExecutor;
/// # fn f(my_executor: Box<dyn GroupExecutor>) {
/// use procession_conformance::{Knob, Subject};
/// let subject = Subject::new(my_executor).lacks(Knob::BodiesPerGroup).lacks(Knob::LaneOfItsOwn);
/// # }
/// ```
pub struct Subject {
    executor: Box<dyn GroupExecutor>,
    lacks: Vec<Knob>,
}

impl Subject {
    /// Wraps an executor that has every capability.
    #[must_use]
    pub fn new(executor: impl GroupExecutor + 'static) -> Self {
        Self { executor: Box::new(executor), lacks: Vec::new() }
    }

    /// Declares that it lacks `knob`.
    #[must_use]
    pub fn lacks(mut self, knob: Knob) -> Self {
        self.lacks.push(knob);
        self
    }

    fn has(&self, knob: Knob) -> bool {
        !self.lacks.contains(&knob)
    }
}

impl<E: GroupExecutor + 'static> From<E> for Subject {
    fn from(executor: E) -> Self {
        Self::new(executor)
    }
}

impl fmt::Debug for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Subject").field("lacks", &self.lacks).finish_non_exhaustive()
    }
}

/// Creates the executors for a check.
pub type Factory<'a> = &'a dyn Fn(ExecutorSetup) -> Subject;

/// Runs one check with a closure that returns an executor or a [`Subject`].
pub fn run<S: Into<Subject>>(check: fn(Factory<'_>), make: impl Fn(ExecutorSetup) -> S) {
    check(&|setup| make(setup).into());
}
