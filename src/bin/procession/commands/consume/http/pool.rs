//! Reuses connections for a limited time, so that requests follow a change of the endpoint's address.
//!
//! A request connects only if no connection is idle, so there are never more connections than there were requests at
//! once. The pool of `hyper_util` opens spare ones while others are on their way back to it.

use std::error::Error as StdError;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use http_body_util::Full;
use hyper::Request;
use hyper::body::Bytes;
use hyper::client::conn::http1::{self, SendRequest};
use procession::BoxError;
use tokio::time::{sleep, timeout};

use super::connector::Connector;
use super::response::{self, Answer};
use super::url::Url;

/// A request that meets the server's close of an idle connection fails. Gunicorn closes after 2 s, Node.js after 5 s.
const IDLE_MAX: Duration = Duration::from_secs(1);
const AGE_MAX: Duration = Duration::from_secs(30);
/// A connection takes longer only if the server has answered without reading all of the previous request.
const READY_WITHIN: Duration = Duration::from_secs(1);

pub(super) struct Pool {
    url: Url,
    connector: Connector,
    idle: Arc<Mutex<Idle>>,
}

/// The request was not sent, because there is no connection.
#[derive(Debug)]
pub(super) struct ConnectError(BoxError);

#[derive(Default)]
struct Idle {
    /// The one that was used last is at the end.
    connections: Vec<Connection>,
    /// Whether a task closes those that stay unused.
    is_swept: bool,
}

/// Dropping it closes it.
struct Connection {
    sender: SendRequest<Full<Bytes>>,
    opened_at: Instant,
    used_at: Instant,
}

impl Pool {
    pub(super) fn new(url: Url, connector: Connector) -> Self {
        Self { url, connector, idle: Arc::default() }
    }

    /// Sends a request and reads its response. Dropping the future closes the connection.
    pub(super) async fn exchange(
        &self,
        mut request: Request<Full<Bytes>>,
        further_records: usize,
    ) -> Result<Answer, BoxError> {
        loop {
            let reused = self.reuse().await;
            let is_reused = reused.is_some();
            let mut connection = match reused {
                Some(connection) => connection,
                None => self.connect().await.map_err(ConnectError)?,
            };
            let head = match connection.sender.try_send_request(request).await {
                Ok(head) => head,
                Err(mut error) => match error.take_message() {
                    // The server closed the idle connection before anything was sent.
                    Some(unsent) if is_reused => {
                        request = unsent;
                        continue;
                    }
                    _ => return Err(error.into_error().into()),
                },
            };
            let answer = response::read(head, further_records).await?;
            if !answer.is_cut_off {
                self.keep(connection);
            }
            return Ok(answer);
        }
    }

    async fn reuse(&self) -> Option<Connection> {
        loop {
            let mut connection = lock(&self.idle).connections.pop()?;
            if connection.used_at.elapsed() < IDLE_MAX
                && matches!(timeout(READY_WITHIN, connection.sender.ready()).await, Ok(Ok(())))
            {
                return Some(connection);
            }
        }
    }

    async fn connect(&self) -> Result<Connection, BoxError> {
        let stream = self.connector.connect(self.url.uri()).await?;
        let (sender, driver) = http1::handshake(stream).await?;
        // It passes its error to the request.
        tokio::spawn(driver);
        let now = Instant::now();
        Ok(Connection { sender, opened_at: now, used_at: now })
    }

    fn keep(&self, mut connection: Connection) {
        connection.used_at = Instant::now();
        if connection.used_at >= connection.opened_at + AGE_MAX {
            return;
        }
        let mut idle = lock(&self.idle);
        idle.connections.push(connection);
        if !std::mem::replace(&mut idle.is_swept, true) {
            tokio::spawn(sweep(Arc::clone(&self.idle)));
        }
    }
}

impl Idle {
    /// Returns whether any are left.
    fn close_unused(&mut self) -> bool {
        self.connections.retain(|connection| connection.used_at.elapsed() < IDLE_MAX);
        self.is_swept = !self.connections.is_empty();
        self.is_swept
    }
}

async fn sweep(idle: Arc<Mutex<Idle>>) {
    loop {
        sleep(IDLE_MAX / 2).await;
        if !lock(&idle).close_unused() {
            return;
        }
    }
}

fn lock(idle: &Mutex<Idle>) -> MutexGuard<'_, Idle> {
    idle.lock().unwrap_or_else(PoisonError::into_inner)
}

impl fmt::Display for ConnectError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("cannot connect")
    }
}

impl StdError for ConnectError {
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        Some(&*self.0)
    }
}
