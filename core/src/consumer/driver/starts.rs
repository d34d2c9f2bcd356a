//! Resolves where a subscription starts in logs that are new to it, and how its outputs are routed.

use futures::future::try_join_all;

use super::wait::retry;
use crate::Error;
use crate::consumer::config::Start;
use crate::consumer::engine::Engine;
use crate::consumer::report::Warning;
use crate::log::Position;
use crate::types::Offset;

/// The start offset of each partition, by log. The list is empty for a log in which the subscription has progress.
///
/// A partition without an offset here was added later, and is read from its first record, so that nothing
/// written after the subscription began is skipped.
///
/// This runs before the member joins. Members that start together have no claims yet, so their partitions
/// are not mistaken for added ones. If a first run ended before it claimed all partitions, the rest are read in full.
pub(super) async fn resolve(engine: &Engine) -> Result<Vec<Vec<Offset>>, Error> {
    let position = match engine.options().start {
        Start::Earliest => return Ok(Vec::new()),
        Start::Latest => Position::End,
        Start::At(time) => Position::Time(time),
    };
    let (wanted, waits) = (|| !engine.is_stopping(), |error| Warning::StartWaits { error });
    let logs = engine.logs();
    let infos: Vec<_> = logs.iter().map(|(_, log)| log.info()).collect();
    let list = || engine.store.list_of(&engine.config.subscription, &infos);
    let known = retry(engine, wanted, waits, list).await?;
    try_join_all(logs.iter().zip(&infos).map(async |((_, log), info)| {
        if known.iter().any(|key| key.log == info.uuid) {
            return Ok(Vec::new());
        }
        retry(engine, wanted, waits, || log.ends(position)).await
    }))
    .await
}

/// A turn routes its outputs when it emits them, so none may run before this returns.
pub(super) async fn settle_routers(engine: &Engine) -> Result<(), Error> {
    let (wanted, waits) = (|| !engine.is_stopping(), |error| Warning::StartWaits { error });
    let outputs = engine.options().outputs.iter();
    try_join_all(outputs.map(|log| retry(engine, wanted, waits, || log.info().router.settle())))
        .await?;
    Ok(())
}
