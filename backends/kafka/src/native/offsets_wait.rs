//! Makes a producer look for the group's coordinator again while the offsets of a transaction wait for it.
//!
//! librdkafka 2.16 has no timeout for that wait, and repeats its search only when one of the client's connections goes
//! up or down (`rdkafka_coord.c`). If the coordinator stays away, the call never returns, although another broker has
//! taken over. So the idle connection to the transaction coordinator is closed, which librdkafka opens again.

use std::net::{Shutdown, TcpStream};
use std::sync::Mutex;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::thread;
use std::time::Duration;

use rdkafka::types::RDKafkaApiKey as Api;

use crate::support::lock;

/// The first pause between two searches. It doubles, so that a slow login can finish.
const SEARCH_AFTER: Duration = Duration::from_secs(1);
const SEARCH_AFTER_MAX: Duration = Duration::from_secs(8);

#[derive(Debug, Default)]
pub(super) struct OffsetsWait(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// The latest connection to the transaction coordinator.
    connection: Option<TcpStream>,
    /// A request for the offsets has ended, and the next one was not sent yet.
    is_between_requests: bool,
}

impl OffsetsWait {
    pub(super) fn connected(&self, connection: Option<TcpStream>) {
        lock(&self.0).connection = connection;
    }

    /// A request was sent, or has ended.
    pub(super) fn note(&self, api_key: i16, has_ended: bool) {
        if api_key == Api::AddOffsetsToTxn as i16 || api_key == Api::TxnOffsetCommit as i16 {
            lock(&self.0).is_between_requests = has_ended;
        }
    }

    /// Runs the blocking call that sends the offsets.
    pub(super) fn watch<T>(&self, send: impl FnOnce() -> T) -> std::io::Result<T> {
        lock(&self.0).is_between_requests = false;
        let (running, returned) = channel::<()>();
        let search = move || {
            let mut pause = SEARCH_AFTER;
            while returned.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
                self.interrupt();
                pause = (pause * 2).min(SEARCH_AFTER_MAX);
            }
        };
        thread::scope(|scope| {
            let _running = running;
            let builder = thread::Builder::new().name("procession-kafka-search".to_owned());
            builder.spawn_scoped(scope, search).map(|_| send())
        })
    }

    fn interrupt(&self) {
        let mut state = lock(&self.0);
        if state.is_between_requests
            && let Some(connection) = state.connection.take()
        {
            // It may be closed already.
            let _ = connection.shutdown(Shutdown::Both);
        }
    }
}
