//! Registers and forgets idempotent producers.

use std::future::poll_fn;
use std::sync::Arc;

use procession_core::{Enlisted, Epoch, Error, ErrorKind, ProducerId};

use super::appender::Appender;
use super::producers::{Change, EnlistError, NAME_BYTES_MAX, Producers};
use super::queue::State;
use super::write_group::WriteGroup;
use crate::format::batch::BATCH_HEADER;
use crate::format::producers::ProducerEntry;

/// Starts the next epoch of the producer `name`, and waits until that is durable.
pub(crate) async fn enlist(appender: &Appender, name: &str) -> Result<Enlisted, Error> {
    let operation = check_name(name, &appender.stream().info.name)?;
    let error = |kind| Error::new(kind, operation.clone());
    let enlist = |producers: &mut Producers| match producers.enlist(name) {
        Ok(change) => Ok(Some(change)),
        Err(EnlistError::Producers(max)) => Err(error(ErrorKind::Full).with_hint(format!(
            "the log has reached its limit of {max} producers; remove an unused one with \
             `FileLog::forget_producer`"
        ))),
        Err(EnlistError::Epochs) => Err(error(ErrorKind::Exhausted)
            .with_hint("the producer's epoch counter is exhausted; use another name")),
    };
    let entry = write_change(appender, &operation, enlist).await?;
    let enlisted = entry.and_then(|entry| {
        let epoch = Epoch::new(entry.epoch.into())?;
        Some(Enlisted::new(ProducerId::new(entry.number.into()), epoch, entry.next))
    });
    enlisted.ok_or_else(|| error(ErrorKind::Exhausted))
}

/// Removes the producer `name` durably. Returns whether it existed.
pub(crate) async fn forget(appender: &Appender, name: &str) -> Result<bool, Error> {
    let operation =
        format!("forget producer \"{name}\" of log \"{}\"", appender.stream().info.name);
    Ok(write_change(appender, &operation, |producers| Ok(producers.forget(name))).await?.is_some())
}

/// Validates a producer name. Returns the operation to name in later errors.
pub(crate) fn check_name(name: &str, log: &str) -> Result<String, Error> {
    let operation = format!("enlist producer \"{name}\" in log \"{log}\"");
    if name.is_empty() || name.len() > NAME_BYTES_MAX {
        let hint = format!("a producer name must be 1 to {NAME_BYTES_MAX} bytes long");
        return Err(Error::new(ErrorKind::Config, operation).with_hint(hint));
    }
    Ok(operation)
}

/// Writes a change to the producer table and waits until it is durable.
async fn write_change(
    appender: &Appender,
    operation: &str,
    make: impl Fn(&mut Producers) -> Result<Option<(Change, ProducerEntry)>, Error>,
) -> Result<Option<ProducerEntry>, Error> {
    loop {
        let seen = appender.stream().watermarks().version();
        let queued = appender.with_queue(|queue| {
            match queue.state() {
                State::Open => {}
                State::Closing => return Err(Error::new(ErrorKind::Closed, operation.to_owned())),
                State::Failed(error) => return Err(error.clone()),
            }
            // An upper bound for one entry.
            if !queue.make_room(2 * BATCH_HEADER + 2 * NAME_BYTES_MAX) {
                return Ok(Queued::QueueFull);
            }
            let Some((change, entry)) = make(queue.producers())? else {
                return Ok(Queued::Nothing);
            };
            let (write_group, at) =
                queue.push_table(entry.clone(), change, || appender.clock().wall());
            Ok(Queued::In(write_group, at, entry))
        })?;
        match queued {
            Queued::Nothing => return Ok(None),
            Queued::In(write_group, at, entry) => {
                appender.parker().unpark();
                poll_fn(|cx| write_group.settled(at, cx)).await?;
                return Ok(Some(entry));
            }
            // There is room again once a queued write group is synced or refused.
            Queued::QueueFull => _ = appender.stream().changed(seen).await?,
        }
    }
}

enum Queued {
    /// There is nothing to change.
    Nothing,
    In(Arc<WriteGroup>, u32, ProducerEntry),
    QueueFull,
}
