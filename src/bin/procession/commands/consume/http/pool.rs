//! Keeps connections for a limited time, so that requests follow a change of the endpoint's address.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::{Request, Response};
use hyper_util::client::legacy::connect::{HttpInfo, capture_connection};
use hyper_util::client::legacy::{Client, Error};
use hyper_util::rt::{TokioExecutor, TokioTimer};

use super::connector::Connector;

/// A request that meets the server's close of an idle connection fails. Gunicorn closes after 2 s, Node.js after 5 s.
const IDLE_MAX: Duration = Duration::from_secs(1);
const AGE_MAX: Duration = Duration::from_secs(30);
/// A connection that is not retired by this age is taken to be closed.
const FORGET_AFTER: Duration = Duration::from_secs(600);

pub(super) struct Pool {
    client: Client<Connector, Full<Bytes>>,
    /// The client has no limit on the age of a connection. Replacing it would leave its idle connections open beside
    /// the new ones, so they are retired one by one.
    ages: Mutex<Ages>,
}

struct Ages {
    /// When the first request was sent on each connection, by its local address.
    first_used: HashMap<SocketAddr, Instant>,
    swept_at: Instant,
}

impl Pool {
    pub(super) fn new(connector: Connector) -> Self {
        let client = Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(IDLE_MAX)
            .build(connector);
        let ages = Ages { first_used: HashMap::new(), swept_at: Instant::now() };
        Self { client, ages: Mutex::new(ages) }
    }

    /// Dropping the future, or a response whose body has not ended, closes the connection.
    pub(super) async fn request(
        &self,
        mut request: Request<Full<Bytes>>,
        now: Instant,
    ) -> Result<Response<Incoming>, Error> {
        let captured = capture_connection(&mut request);
        let response = self.client.request(request).await?;
        let is_too_old = response.extensions().get::<HttpInfo>().is_none_or(|connection| {
            let mut ages = self.ages.lock().unwrap_or_else(PoisonError::into_inner);
            ages.retire(connection.local_addr(), now)
        });
        if is_too_old && let Some(connection) = &*captured.connection_metadata() {
            connection.poison();
        }
        Ok(response)
    }
}

impl Ages {
    /// Notes a request that was sent at `now`. Returns whether it must be the last on its connection.
    fn retire(&mut self, connection: SocketAddr, now: Instant) -> bool {
        if now.saturating_duration_since(self.swept_at) >= AGE_MAX {
            self.first_used.retain(|_, since| now < *since + FORGET_AFTER);
            self.swept_at = now;
        }
        let is_too_old = *self.first_used.entry(connection).or_insert(now) + AGE_MAX <= now;
        if is_too_old {
            self.first_used.remove(&connection);
        }
        is_too_old
    }
}
