//! Reports dead-letter logs that are unavailable or have lost records.

use crate::consumer::driver::wait::{RETRY_AFTER, sleep};
use crate::consumer::engine::Engine;
use crate::consumer::report::Warning;
use crate::dead_letter::Loss;
use crate::log::Log;
use crate::types::PartitionId;
use crate::{Error, ErrorKind};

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
             them; seek to an earlier offset (`procession seek`) to replay them, or run once with \
             `abandon_letters()` to accept the loss"
        )));
    }
    engine.warn(&Warning::DeadLettersLost { partition, log });
    Ok(())
}
