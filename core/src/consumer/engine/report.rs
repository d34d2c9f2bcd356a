//! Log events for starts, stops and failing commits.

use super::{Engine, may_pass};
use crate::Error;
use crate::consumer::judge::chain;
use crate::consumer::{Summary, Warning};
use crate::types::{Offset, PartitionId};

impl Engine {
    /// A partition without a committed offset starts at `start`.
    pub(crate) fn report_start(
        &self,
        partition: PartitionId,
        earliest: Option<Offset>,
        start: Offset,
    ) {
        match earliest.filter(|earliest| *earliest < start) {
            Some(from) => self.warn(&Warning::BacklogSkipped { partition, from, to: start }),
            None => tracing::info!(
                subscription = &*self.subscription,
                log = self.log_name(partition),
                "partition {partition}: no committed offset; starting at offset {start}, the earliest"
            ),
        }
    }

    /// Reports the first transient failure of a series, and the recovery.
    pub(super) fn report_commit(&self, result: &Result<(), Error>) {
        let was_failing = std::mem::replace(&mut self.lock().commit_failing, result.is_err());
        match result {
            Err(error) if !was_failing && may_pass(error) => {
                self.warn(&Warning::CommitFailed { error: chain(error) });
            }
            Ok(()) if was_failing => {
                tracing::info!(subscription = &*self.subscription, "commits succeed again");
            }
            _ => {}
        }
    }

    /// The drain of a partition timed out while `turns` were running.
    pub(super) fn report_drain_timeout(&self, partition: PartitionId, turns: usize) {
        tracing::warn!(
            subscription = &*self.subscription,
            log = self.log_name(partition),
            "partition {partition}: cancelling {turns} turns that did not end in time; their records \
             will be redelivered; see `drain_within`"
        );
    }

    /// A partition was taken away before its turns had ended.
    pub(super) fn report_lost(&self, partition: PartitionId) {
        tracing::warn!(
            subscription = &*self.subscription,
            log = self.log_name(partition),
            "partition {partition}: lost without a complete drain; uncommitted records will be redelivered"
        );
    }

    /// Logs how the consumer ended, because the result of a spawned task is often never read.
    pub(super) fn report_stop(&self, outcome: &Result<Summary, Error>) {
        let subscription = &*self.subscription;
        let Summary { records_done, groups_blocked, turns_open, .. } = match outcome {
            Ok(summary) => summary,
            Err(error) => {
                tracing::error!(subscription, kind = ?error.kind(), "consumer stopped: {}", chain(error));
                return;
            }
        };
        if *groups_blocked > 0 || *turns_open > 0 {
            tracing::warn!(
                subscription,
                records_done,
                groups_blocked,
                turns_open,
                "consumer stopped with unfinished records; the next run redelivers them"
            );
        } else {
            tracing::info!(subscription, records_done, "consumer stopped");
        }
    }
}
