//! The watch thread: fetches at the end of every partition while `changed` has waiters. It receives
//! and discards a copy of all new records.

use std::sync::Arc;
use std::time::{Duration, Instant};

use procession_core::{Error, ErrorKind, Offset, Partition, Position};

use super::client::Client;
use super::end_offsets::EndOffsets;
use crate::config::KafkaOptions;
use crate::native::EventKind;
use crate::support::errors::{error, kind_of, spawn_failed};
use crate::support::spawn;

/// How long the thread keeps running without waiters, since restarting costs a connection.
const IDLE_MAX: Duration = Duration::from_secs(10);

/// Spawns the watch thread. Failures are passed to the waiters.
pub(super) fn start(options: &KafkaOptions, end_offsets: &Arc<EndOffsets>) {
    let (options, watched) = (options.clone(), Arc::clone(end_offsets));
    let watch = move || {
        if let Err(error) = watch(&options, &watched) {
            watched.fail(error);
        }
    };
    if let Err(cause) = spawn("watch", watch) {
        end_offsets.fail(spawn_failed("watch a log for changes", &cause));
    }
}

fn watch(options: &KafkaOptions, end_offsets: &EndOffsets) -> Result<(), Error> {
    let client = Client::watching(options)?;
    let mut awaited = Instant::now();
    loop {
        let count = end_offsets.partitions();
        let partitions: Vec<_> = (0..count as u32).map(Partition::new).collect();
        let before: Vec<_> = partitions.iter().map(|it| end_offsets.end(*it)).collect();
        match client.ends(&partitions, Position::End) {
            Ok(ends) => {
                let locations = partitions.into_iter().zip(ends);
                for ((partition, end), before) in locations.clone().zip(before) {
                    end_offsets.correct(partition, before, end);
                }
                let failed = |cause| error("watch a log for changes", cause);
                client.assign(locations).map_err(failed)?;
            }
            Err(error) if error.is_retryable() && !end_offsets.is_closed() => {
                tracing::warn!(target: "procession::kafka", "cannot watch for new records; retrying: {error:?}");
                client.poll(Duration::from_secs(1));
                continue;
            }
            Err(error) => return Err(error),
        }
        // Reassign when partitions are added or a fetch fails.
        while end_offsets.partitions() == count {
            let event = client.poll(Duration::from_secs(1));
            if end_offsets.is_closed() {
                return Ok(());
            }
            if end_offsets.is_awaited() {
                awaited = Instant::now();
            } else if awaited.elapsed() > IDLE_MAX && end_offsets.stop_watching() {
                return Ok(());
            }
            match event.as_ref().map(|event| event.kind()) {
                Some(EventKind::Message(message)) => {
                    advance(end_offsets, message.partition(), message.offset() + 1);
                }
                Some(EventKind::End(at)) => {
                    advance(end_offsets, at.partition, at.offset);
                }
                Some(EventKind::Failed { code, reason, location: Some(_) }) => {
                    match kind_of(code) {
                        kind @ (ErrorKind::Denied | ErrorKind::Config) => {
                            return Err(
                                Error::new(kind, "watch a log for changes").with_hint(reason)
                            );
                        }
                        _ => break,
                    }
                }
                None => client.check_auth()?,
                _ => {}
            }
        }
    }
}

fn advance(end_offsets: &EndOffsets, partition: i32, end: i64) {
    if let (Ok(partition), Ok(end)) = (u32::try_from(partition), u64::try_from(end)) {
        end_offsets.advance(Partition::new(partition), Offset::new(end));
    }
}
