//! The watch thread: fetches at the end of every partition while `changed` has waiters. It receives
//! and discards a copy of all new records.

use std::sync::Arc;
use std::time::{Duration, Instant};

use procession_core::{Error, ErrorKind, Offset, Partition, Position};

use super::client::Client;
use super::horizon::Horizon;
use crate::config::KafkaOptions;
use crate::native::Kind;
use crate::support::errors::{error, kind_of, spawn_failed};
use crate::support::spawn;

/// How long the thread keeps running without waiters, since restarting costs a connection.
const IDLE_MAX: Duration = Duration::from_secs(10);

/// Spawns the watch thread. Failures are passed to the waiters.
pub(super) fn start(options: &KafkaOptions, horizon: &Arc<Horizon>) {
    let (options, watched) = (options.clone(), Arc::clone(horizon));
    let watch = move || {
        if let Err(error) = watch(&options, &watched) {
            watched.fail(error);
        }
    };
    if let Err(cause) = spawn("watch", watch) {
        horizon.fail(spawn_failed("watch a log for changes", &cause));
    }
}

fn watch(options: &KafkaOptions, horizon: &Horizon) -> Result<(), Error> {
    let client = Client::watching(options)?;
    let mut awaited = Instant::now();
    loop {
        let count = horizon.partitions();
        let partitions: Vec<_> = (0..count as u32).map(Partition::new).collect();
        match client.ends(&partitions, Position::End) {
            Ok(ends) => {
                let places = partitions.into_iter().zip(ends);
                places.clone().for_each(|(partition, end)| horizon.raise(partition, end));
                let failed = |cause| error("watch a log for changes", cause);
                client.assign(places).map_err(failed)?;
            }
            Err(error) if error.is_retryable() && !horizon.is_closed() => {
                tracing::warn!(target: "cannot watch for new records; retrying: {error:?}", "{error:?}");
                client.poll(Duration::from_secs(1));
                continue;
            }
            Err(error) => return Err(error),
        }
        // Reassign when partitions are added or a fetch fails.
        while horizon.partitions() == count {
            let event = client.poll(Duration::from_secs(1));
            if horizon.is_closed() {
                return Ok(());
            }
            if horizon.is_awaited() {
                awaited = Instant::now();
            } else if awaited.elapsed() > IDLE_MAX && horizon.may_be_left() {
                return Ok(());
            }
            match event.as_ref().map(|event| event.kind()) {
                Some(Kind::Message(message)) => {
                    raise(horizon, message.partition(), message.offset() + 1);
                }
                Some(Kind::End(place)) => raise(horizon, place.partition, place.offset),
                Some(Kind::Failed { code, reason, place: Some(_) }) => match kind_of(code) {
                    kind @ (ErrorKind::Denied | ErrorKind::Config) => {
                        return Err(Error::new(kind, "watch a log for changes").with_hint(reason));
                    }
                    _ => break,
                },
                None => client.check_auth()?,
                _ => {}
            }
        }
    }
}

fn raise(horizon: &Horizon, partition: i32, end: i64) {
    if let (Ok(partition), Ok(end)) = (u32::try_from(partition), u64::try_from(end)) {
        horizon.raise(Partition::new(partition), Offset::new(end));
    }
}
