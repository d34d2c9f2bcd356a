//! Reports dead-letter logs that are unavailable or have lost records.

use crate::consumer::driver::wait::{RETRY_AFTER, sleep};
use crate::consumer::engine::Engine;
use crate::consumer::report::Warning;
use crate::dead_letter::{Loss, Replaced, ReplacedLetters};
use crate::log::Log;
use crate::production::AFTER_A_LOSS;
use crate::types::{Partition, PartitionId};
use crate::{Error, ErrorKind, Remedy};

/// The remedy for parked records in a mirrored log. The caller appends [`Remedy::AbandonLetters`].
pub(super) const AFTER_A_COPY: &str = "follow \"Recovering from a disaster\" in the manual: save the parked \
    records, seek back to the time of the oldest one, discard them, and run once with";

/// Logs a transient error, and waits before the retry.
pub(super) async fn back_off(engine: &Engine, log: usize, error: &Error) {
    log_retry(engine, log, error);
    sleep(engine, RETRY_AFTER).await;
}

pub(super) fn log_retry(engine: &Engine, log: usize, error: &Error) {
    let now = engine.runtime.now();
    if engine.locked(|state| state.dead_letters().should_log_retry(log, now)) {
        tracing::warn!(
            subscription = &*engine.config.subscription,
            "cannot access dead-letter log \"{}\", so redrives and failed keys wait; retrying: {error}",
            engine.config.dead_letter_logs[log].info().name
        );
    }
}

/// Stops the consumer for a permanent error of a dead-letter log.
pub(super) fn fail(engine: &Engine, log: usize, error: Error) {
    if error.kind() != ErrorKind::NotFound {
        return engine.fail(error);
    }
    let hint = format!(
        "cannot find dead-letter log \"{}\" any more; if it was deleted, follow {AFTER_A_LOSS}",
        engine.config.dead_letter_logs[log].info().name
    );
    engine.fail(engine.config.error(ErrorKind::NotFound).with_hint(hint).caused_by(error));
}

/// Warns about deleted dead letters, or fails if newer records would overtake them.
pub(super) fn report_loss(
    engine: &Engine,
    log: &dyn Log,
    partition: PartitionId,
    loss: Option<Loss>,
) -> Result<(), Error> {
    let Some(loss) = loss else { return Ok(()) };
    let log = log.info().name.clone();
    if loss == Loss::HeldRecords && !engine.options().abandons_letters {
        return Err(engine.config.error(ErrorKind::Trimmed).in_partition(partition).with_hint(format!(
            "parked records are missing from log \"{log}\", and newer records of their keys would overtake \
             them; seek to an earlier offset (`procession seek`) to replay them, or they are lost; then run once with"
        )).with_remedy(Remedy::AbandonLetters));
    }
    engine.warn(&Warning::DeadLettersLost { partition, log });
    Ok(())
}

/// The log has lost records under a running member, whose index may therefore name letters that are gone.
pub(super) fn truncated(engine: &Engine, log: &dyn Log, partition: Partition) -> Error {
    engine.config.error(ErrorKind::Mismatch).with_hint(format!(
        "partition {partition} of dead-letter log \"{}\" has lost its newest records, as after an unclean leader \
         election or a restore; start the consumer again, which checks whether parked records are missing",
        log.info().name
    ))
}

/// Warns about the letters of a replaced source log. Fails if the new source is a copy, in which newer records would
/// overtake the held ones.
pub(super) fn report_replaced(
    engine: &Engine,
    log: &dyn Log,
    partition: PartitionId,
    found: &[ReplacedLetters],
) -> Result<(), Error> {
    let log = log.info().name.clone();
    let held = found.iter().filter(|it| it.is_held && it.cause == Replaced::Copied);
    let held: u64 = held.map(|it| it.letters).sum();
    if held > 0 && !engine.options().abandons_letters {
        return Err(engine.config.error(ErrorKind::Mismatch).in_partition(partition).with_hint(format!(
            "log \"{log}\" is a copy, so its {held} parked records of this partition cannot be redriven, and newer \
             records of their keys would overtake them; {AFTER_A_COPY}"
        )).with_remedy(Remedy::AbandonLetters));
    }
    let records = found.iter().map(|it| it.letters).sum();
    if records > 0 {
        engine.warn(&Warning::SourceReplaced { partition, log, records });
    }
    Ok(())
}
