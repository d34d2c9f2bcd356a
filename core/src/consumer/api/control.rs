//! Pauses a running consumer and changes its limits.

use super::handle::Handle;
use crate::consumer::state::PauseTarget;
use crate::controls::Control;
use crate::types::{GroupKey, PartitionId};
use crate::{Error, ErrorKind, wording};

/// # Live control
///
/// These settings belong to this member; for all members, use [`store_control`](Self::store_control). They take effect at the call, also before
/// the consumer runs, and do nothing once it has stopped.
///
/// A pause starts no new turns, including retries and redrives. Turns that a worker has already taken
/// still run. The member keeps its partitions, reads up to its budget, commits, hands over partitions and
/// shuts down as usual, and a retry time limit starts again at the resume. Pauses of the consumer, of
/// partitions and of groups are independent: each needs its own resume. The methods return whether they
/// changed anything.
impl Handle {
    /// Pauses the whole consumer.
    pub fn pause(&self) -> bool {
        self.set_paused(&PauseTarget::Consumer, true)
    }

    /// Reverts [`pause`](Self::pause).
    pub fn resume(&self) -> bool {
        self.set_paused(&PauseTarget::Consumer, false)
    }

    /// Pauses a partition whenever this member owns it. A member that takes it over runs it.
    pub fn pause_partition(&self, partition: PartitionId) -> bool {
        self.set_paused(&PauseTarget::Partition(partition), true)
    }

    /// Reverts [`pause_partition`](Self::pause_partition).
    pub fn resume_partition(&self, partition: PartitionId) -> bool {
        self.set_paused(&PauseTarget::Partition(partition), false)
    }

    /// Pauses a key in every partition of this member.
    ///
    /// Its records wait in memory. If they fill their partition, the group is
    /// [isolated](crate::ConsumerBuilder::isolated_groups_max) and the others continue.
    pub fn pause_group(&self, group: impl Into<GroupKey>) -> bool {
        self.set_paused(&PauseTarget::Group(group.into()), true)
    }

    /// Reverts [`pause_group`](Self::pause_group).
    pub fn resume_group(&self, group: impl Into<GroupKey>) -> bool {
        self.set_paused(&PauseTarget::Group(group.into()), false)
    }

    /// Whether the whole consumer is paused.
    #[must_use]
    pub fn is_paused(&self) -> bool {
        self.engine().is_some_and(|engine| engine.locked(|state| state.admission().is_paused()))
    }

    /// Whether the [circuit breaker](crate::CircuitBreaker) is open.
    #[must_use]
    pub fn is_circuit_open(&self) -> bool {
        self.engine().is_some_and(|it| it.locked(|state| state.admission().is_circuit_open()))
    }

    /// Changes the [`concurrency`](crate::ConsumerBuilder::concurrency). No turn is cancelled, so a lower
    /// limit is reached as the running turns end. Under [`run_blocking`](crate::Consumer::run_blocking),
    /// the number of threads is the initial and the highest effective limit.
    ///
    /// # Errors
    /// [`Config`](ErrorKind::Config) if `turns` is 0.
    pub fn set_concurrency(&self, turns: usize) -> Result<(), Error> {
        if turns == 0 {
            return Err(zero("change the concurrency"));
        }
        if let Some(engine) = self.engine() {
            engine.set_concurrency(turns);
        }
        Ok(())
    }

    /// Changes the [rate limit](crate::ConsumerBuilder::turns_per_second). `None` removes it.
    ///
    /// # Errors
    /// [`Config`](ErrorKind::Config) if `turns` is `Some(0)`.
    pub fn set_turns_per_second(&self, turns: Option<u32>) -> Result<(), Error> {
        if turns == Some(0) {
            return Err(zero("change the rate limit"));
        }
        if let Some(engine) = self.engine() {
            engine.update(|state, effects| {
                state.admission().set_rate(turns);
                effects.wake_workers = true;
            });
        }
        Ok(())
    }

    fn set_paused(&self, target: &PauseTarget, paused: bool) -> bool {
        let Some(engine) = self.engine().filter(|engine| !engine.is_closed()) else { return false };
        if !paused {
            engine.request_commands();
        }
        let now = engine.runtime.now();
        let changed = engine.update(|state, effects| match target {
            PauseTarget::Group(key) => {
                let control = if paused { Control::PauseGroup } else { Control::ResumeGroup };
                state.set_own_control(&control(key.clone()), now, effects)
            }
            _ => state.set_paused(target, paused, now, effects),
        });
        if changed {
            engine.notify_cancelled();
            let (subscription, event) =
                (&*engine.config.subscription, if paused { "paused" } else { "resumed" });
            match target {
                PauseTarget::Consumer => tracing::info!(subscription, "consumer {event}"),
                PauseTarget::Partition(id) => {
                    tracing::info!(
                        subscription,
                        "partition {} {event}",
                        engine.config.describe(*id)
                    );
                }
                PauseTarget::Group(group) => {
                    tracing::info!(subscription, "key \"{}\" {event}", wording::key(group));
                }
            }
        }
        changed
    }
}

fn zero(operation: &str) -> Error {
    Error::new(ErrorKind::Config, operation.to_owned())
        .with_hint("the limit must be at least 1; call `pause` to stop all turns")
}
