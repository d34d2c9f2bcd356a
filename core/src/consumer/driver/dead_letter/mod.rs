//! The I/O on dead-letter logs.

mod claim;
mod divert;
mod listen;
mod redrive;
mod report;
mod summarize;
mod views;

pub(super) use claim::{Indexes, check_cleanup, check_held_logs, load_indexes};
pub(super) use redrive::flush_control_records;
pub(super) use summarize::write_last_summaries;
pub(super) use views::{read_earlier, read_view};

use std::sync::Arc;

use futures::future::join_all;

use crate::consumer::engine::Engine;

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
        join_all((0..engine.loaders.len()).map(|log| listen::listen_loop(engine, log))),
    );
}
