//! Where a subscription that is new to a log begins to read it.

use futures::future::{BoxFuture, try_join_all};

use super::control::answer;
use super::engine::Engine;
use crate::Error;
use crate::consumer::config::Start;
use crate::consumer::report::Warning;
use crate::log::Position;
use crate::types::Offset;

/// The first offset of each partition, by log; none for a log that the subscription has begun.
///
/// The chosen start is for what was there when the subscription began. A partition without an offset here was
/// added since, and is read from its first record: what was written after the beginning is never lost.
///
/// Asked before this member joins: none that begins beside it has a claim by then, so what they have not
/// claimed yet is not taken for added, and read in full. Where nobody can tell, since a first run ended before
/// it had claimed everything, more is read rather than less.
pub(super) async fn starts(engine: &Engine) -> Result<Vec<Vec<Offset>>, Error> {
    let position = match engine.options.start {
        Start::Earliest => return Ok(Vec::new()),
        Start::Latest => Position::End,
        Start::At(time) => Position::Time(time),
    };
    let infos: Vec<_> = engine.logs.iter().map(|log| log.info()).collect();
    let begun = ask(engine, || engine.store.list_of(&engine.subscription, &infos)).await?;
    try_join_all(engine.logs.iter().zip(&infos).map(async |(log, info)| {
        if begun.iter().any(|key| key.log == info.uuid) {
            return Ok(Vec::new());
        }
        ask(engine, || log.ends(position)).await
    }))
    .await
}

async fn ask<'a, T>(
    engine: &Engine,
    question: impl Fn() -> BoxFuture<'a, Result<T, Error>>,
) -> Result<T, Error> {
    let waits = |error| Warning::StartWaits { error };
    answer(engine, || !engine.is_stopping(), waits, question).await
}
