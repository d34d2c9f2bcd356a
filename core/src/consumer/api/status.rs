//! Health checks, the status and the explanation of any group.

use std::sync::Arc;

use super::handle::Handle;
use crate::consumer::driver::{explain_group, status};
use crate::consumer::report::{GroupStatus, Health, HealthProblem, Status};
use crate::dead_letter::Letters;
use crate::types::GroupKey;
use crate::{Error, ErrorKind};

impl Handle {
    /// Liveness and readiness, with the reasons. It does no I/O, so it suits a probe.
    ///
    /// ```
    /// # fn f(handle: &procession_core::Handle) {
    /// for problem in handle.health().problems {
    ///     println!("not ready: {problem}");
    /// }
    /// # }
    /// ```
    #[must_use]
    pub fn health(&self) -> Health {
        match self.engine() {
            Some(engine) => {
                let now = engine.runtime.now();
                engine.locked(|state| state.health(now))
            }
            None => Health::of(vec![HealthProblem::Stopped { error: self.completion().error() }]),
        }
    }

    /// A snapshot of this member: its health, partitions and most notable groups.
    ///
    /// It asks each log for its ends and the membership for its members, and omits what is not answered within two
    /// seconds. Its cost grows with the partitions, but not with the groups. With a custom
    /// [`executor`](crate::ConsumerBuilder::executor), only the hottest groups are listed. After the consumer has
    /// stopped, only the health and the counters are set.
    ///
    /// # Cancel safety
    /// Cancel safe: it only reads.
    pub async fn status(&self) -> Status {
        match self.engine() {
            Some(engine) => status(&engine).await,
            None => Status {
                subscription: self.subscription().to_owned(),
                health: self.health(),
                counters: self.counts(),
                ..Status::default()
            },
        }
    }

    /// Says why the records of a key are or are not being processed, whatever their state.
    ///
    /// The result has an entry for each log, and more if the key occurs in several partitions of one. Unlike
    /// [`explain`](Self::explain), this reads the head record, and finds a group that is parked, idle, not fetched yet
    /// or owned by another member. For the last three it searches the partition that the log's router chooses, as
    /// [`Unfinished::find`](crate::Unfinished::find) does.
    ///
    /// ```
    /// # async fn f(handle: &procession_core::Handle) -> Result<(), procession_core::Error> {
    /// for group in handle.explain_group("case-7").await? {
    ///     // "case-7" in partition 3: parked for 12s at offset 18, 5 to redrive, attempts: 8, last error: no such case
    ///     println!("{group}");
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Cancel safety
    /// Cancel safe: it only reads.
    ///
    /// # Errors
    /// If a log cannot be searched; [`Closed`](ErrorKind::Closed) if the consumer has stopped.
    pub async fn explain_group(&self, key: impl Into<GroupKey>) -> Result<Vec<GroupStatus>, Error> {
        let Some(engine) = self.engine() else {
            return Err(Error::new(ErrorKind::Closed, "explain a group")
                .with_hint("the consumer has stopped"));
        };
        explain_group(&engine, &key.into()).await
    }

    /// The dead-letter and park logs of this consumer's policies. Empty after it has stopped.
    #[must_use]
    pub fn letters(&self) -> Vec<Letters> {
        let logs = self.engine().map(|engine| engine.config.dead_letter_logs.clone());
        logs.unwrap_or_default().iter().map(Arc::clone).map(Letters::new).collect()
    }
}
