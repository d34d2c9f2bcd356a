//! The endpoint that all contenders call. It measures them, so their start and shutdown do not count.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use http_body_util::{BodyExt, Empty};
use hyper::body::{Bytes, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{HeaderMap, Request, Response};
use hyper_util::rt::TokioIo;
use tokio::net::TcpListener;
use tokio::runtime::{Builder, Runtime};

/// Serves on loopback, on one thread, until it is dropped.
#[derive(Debug)]
pub struct Endpoint {
    url: String,
    state: Arc<State>,
    _runtime: Runtime,
}

#[derive(Debug, Default)]
struct State {
    work: Duration,
    expected: u64,
    answered: AtomicU64,
    worked_ns: AtomicU64,
    first: OnceLock<(Instant, HeaderMap)>,
    last: OnceLock<Instant>,
}

impl Endpoint {
    /// Each request takes `work`. The measurement ends after `expected` requests.
    pub fn start(work: Duration, expected: u64) -> Result<Self> {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0"))?;
        let url = format!("http://{}/", listener.local_addr()?);
        let state = Arc::new(State { work, expected, ..State::default() });
        let shared = Arc::clone(&state);
        runtime.spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let state = Arc::clone(&shared);
                let service = service_fn(move |request| Arc::clone(&state).answer(request));
                tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service));
            }
        });
        Ok(Self { url, state, _runtime: runtime })
    }

    /// Where it listens.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Whether it has answered the expected requests.
    pub fn is_done(&self) -> bool {
        self.state.last.get().is_some()
    }

    /// The headers of the first request.
    pub fn first_headers(&self) -> Option<HeaderMap> {
        self.state.first.get().map(|(_, headers)| headers.clone())
    }

    /// The rate from the first request to the last.
    pub fn records_per_s(&self) -> Result<f64> {
        let ((first, _), last) =
            self.state.first.get().zip(self.state.last.get()).context("requests are missing")?;
        Ok(self.state.expected as f64 / last.duration_since(*first).as_secs_f64())
    }

    /// How long the work really took, since timers fire late.
    pub fn mean_work_s(&self) -> f64 {
        self.state.worked_ns.load(Relaxed) as f64 / 1e9 / self.state.answered.load(Relaxed) as f64
    }
}

impl State {
    async fn answer(
        self: Arc<Self>,
        request: Request<Incoming>,
    ) -> hyper::Result<Response<Empty<Bytes>>> {
        self.first.get_or_init(|| (Instant::now(), request.headers().clone()));
        request.into_body().collect().await?;
        if !self.work.is_zero() {
            let started = Instant::now();
            tokio::time::sleep(self.work).await;
            self.worked_ns.fetch_add(started.elapsed().as_nanos() as u64, Relaxed);
        }
        if self.answered.fetch_add(1, Relaxed) + 1 == self.expected {
            self.last.get_or_init(Instant::now);
        }
        Ok(Response::new(Empty::new()))
    }
}
