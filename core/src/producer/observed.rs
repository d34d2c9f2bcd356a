//! Reports the outcome of a send to an observer.

use super::error::SendError;
use crate::log::Receipt;
use crate::observe::{Observed, Observing, SendEnd, Spot};
use crate::types::{LogUuid, Record};

/// A send whose outcome is yet to be reported. Dropping it reports [`SendEnd::Unknown`].
pub(super) struct ObservedSend {
    observing: Observing,
    log: LogUuid,
    /// As the caller passed it, without the number header.
    record: Record,
    number: u64,
    finished: bool,
}

impl ObservedSend {
    pub(super) const fn new(
        observing: Observing,
        log: LogUuid,
        record: Record,
        number: u64,
    ) -> Self {
        Self { observing, log, record, number, finished: false }
    }

    /// Reports the outcome. A refused record is replaced with the caller's original.
    pub(super) fn finish(
        mut self,
        result: Result<Receipt, SendError>,
    ) -> Result<Receipt, SendError> {
        self.finished = true;
        match result {
            Ok(receipt) => {
                self.report(SendEnd::Stored, Some(&receipt));
                Ok(receipt)
            }
            Err(error) if error.record().is_some() => {
                self.report(SendEnd::Refused, None);
                Err(error.with_record(self.record.clone()))
            }
            Err(error) => {
                self.report(SendEnd::Unknown, None);
                Err(error)
            }
        }
    }

    fn report(&self, end: SendEnd, receipt: Option<&Receipt>) {
        let Some((observer, group)) = self.observing.get().zip(self.record.key()) else { return };
        let Self { log, number, .. } = *self;
        if let Some(receipt) = receipt {
            // After a resize, the log may have chosen another partition than the producer.
            let spot = Spot {
                log,
                partition: receipt.partition,
                offset: receipt.offset,
                group: Some(group),
            };
            observer.observe(&Observed::Stored { spot, number: Some(number) });
        }
        observer.observe(&Observed::Sent { log, group, number, end });
    }
}

impl Drop for ObservedSend {
    fn drop(&mut self) {
        if !self.finished {
            self.report(SendEnd::Unknown, None);
        }
    }
}
