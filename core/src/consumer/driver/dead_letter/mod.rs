//! The I/O on dead-letter logs.

mod claim;
mod divert;
mod expire;
mod listen;
mod overtaken;
mod redrive;
mod report;
mod retention;
mod summarize;
mod views;

pub(super) use claim::{Indexes, check_cleanup, check_held_logs, load_indexes};
pub(super) use redrive::flush_control_records;
pub(super) use views::{read_earlier, read_view, view_of};

use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::{join_all, select};

use super::wait::sleep;
use crate::consumer::engine::Engine;

/// The most that [`write_last_summaries`] adds to a shutdown.
const LAST_WITHIN: Duration = Duration::from_secs(3);

/// Runs all loops. Returns at once if there is no dead-letter log, and otherwise never.
pub(super) async fn run(engine: &Arc<Engine>) {
    if engine.loaders.is_empty() {
        return;
    }
    futures::join!(
        divert::divert_loop(engine),
        redrive::redrive_loop(engine),
        redrive::control_record_loop(engine),
        summarize::summary_loop(engine),
        expire::expiry_loop(engine),
        join_all((0..engine.loaders.len()).map(|log| listen::listen_loop(engine, log))),
        join_all((0..engine.loaders.len()).map(|log| retention::retention_loop(engine, log))),
    );
}

/// Shortens the next claims, and lets finished letters expire. Call it after the last commit.
pub(super) async fn write_last_summaries(engine: &Arc<Engine>, deadline: Instant) {
    let within = deadline.saturating_duration_since(engine.runtime.now()).min(LAST_WITHIN);
    let rounds = async {
        summarize::last_round(engine).await;
        expire::last_round(engine).await;
    };
    select(Box::pin(rounds), pin!(sleep(engine, within))).await;
}
