//! Keeps connections for a limited time, so that requests follow a change of the endpoint's address.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use http_body_util::Full;
use hyper::Request;
use hyper::body::Bytes;
use hyper_util::client::legacy::{Client, ResponseFuture};
use hyper_util::rt::{TokioExecutor, TokioTimer};

use super::connector::Connector;

/// A request that meets the server's close of an idle connection fails. Gunicorn closes after 2 s, Node.js after 5 s.
const IDLE_MAX: Duration = Duration::from_secs(1);
const AGE_MAX: Duration = Duration::from_secs(30);

pub(super) struct Pool {
    connector: Connector,
    /// The client has no limit on the age of a connection, so it is replaced. Its running requests continue.
    client: Mutex<(Client<Connector, Full<Bytes>>, Instant)>,
}

impl Pool {
    pub(super) fn new(connector: Connector) -> Self {
        Self { client: Mutex::new((new_client(&connector), Instant::now())), connector }
    }

    pub(super) fn request(&self, request: Request<Full<Bytes>>, now: Instant) -> ResponseFuture {
        let (client, since) = &mut *self.client.lock().unwrap_or_else(PoisonError::into_inner);
        if now.saturating_duration_since(*since) >= AGE_MAX {
            (*client, *since) = (new_client(&self.connector), now);
        }
        client.request(request)
    }
}

fn new_client(connector: &Connector) -> Client<Connector, Full<Bytes>> {
    Client::builder(TokioExecutor::new())
        .pool_timer(TokioTimer::new())
        .pool_idle_timeout(IDLE_MAX)
        .build(connector.clone())
}
