//! Sends the requests, and follows whether the endpoint is up.

use std::error::Error as StdError;
use std::io;
use std::pin::pin;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use futures::future::select;
use http_body_util::Full;
use hyper::body::Bytes;
use hyper::{Method, Request, StatusCode};
use hyper_util::client::legacy::{self, Client};
use hyper_util::rt::{TokioExecutor, TokioTimer};
use procession::{BoxError, Failure, Turn};
use tokio::sync::Notify;
use tokio::time::timeout;

use super::connector::Connector;
use super::credentials::Credentials;
use super::event::Events;
use super::outage::Outage;
use super::response::{self, Answer, Meaning};
use super::url::Url;
use crate::commands::consume::config::tenant_of;
use crate::error::CliError;
use crate::output::{info, names, note};

/// A request that meets the server's close of an idle connection fails. Gunicorn closes after 2 s, Node.js after 5 s.
const IDLE_MAX: Duration = Duration::from_secs(1);
const CONNECT_WITHIN: Duration = Duration::from_secs(10);
/// While the endpoint is down.
const CONNECT_EVERY: Duration = Duration::from_millis(200);
const REPORT_EVERY: Duration = Duration::from_secs(30);

pub(crate) struct Endpoint {
    url: Url,
    connector: Connector,
    client: Client<Connector, Full<Bytes>>,
    events: Events,
    credentials: Credentials,
    timeout: Option<Duration>,
    /// Numbers the requests, for their fencing tokens.
    serial: AtomicU64,
    /// Whether any request has succeeded, which proves that the URL is right.
    has_accepted: AtomicBool,
    /// While it is set, one task tries to connect.
    is_down: AtomicBool,
    tenant_separator: Option<String>,
    outage: Mutex<Outage>,
    has_warned_of_202: AtomicBool,
    cut_off: Throttle,
    waits: Throttle,
    is_shutting_down: AtomicBool,
    shutdown: Notify,
    interrupted: AtomicUsize,
}

impl Endpoint {
    pub(super) fn new(
        url: Url,
        events: Events,
        credentials: Credentials,
        timeout: Option<Duration>,
        tenant_separator: Option<String>,
    ) -> Result<Self, CliError> {
        // An address that does not answer is an outage, so that must be known before the request times out.
        let connect_within = timeout.map_or(CONNECT_WITHIN, |it| CONNECT_WITHIN.min(it / 2));
        let connector = Connector::new(&url, connect_within)?;
        let client = Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(IDLE_MAX)
            .build(connector.clone());
        Ok(Self {
            events,
            url,
            connector,
            client,
            credentials,
            timeout,
            serial: AtomicU64::new(1),
            has_accepted: AtomicBool::new(false),
            is_down: AtomicBool::new(true),
            tenant_separator,
            outage: Mutex::default(),
            has_warned_of_202: AtomicBool::new(false),
            cut_off: Throttle::default(),
            waits: Throttle::default(),
            is_shutting_down: AtomicBool::new(false),
            shutdown: Notify::new(),
            interrupted: AtomicUsize::new(0),
        })
    }

    /// Waits until the endpoint accepts connections. Returns false if a shutdown comes first.
    pub(super) async fn start(self: Arc<Self>) -> bool {
        select(pin!(Arc::clone(&self).wait_until_up()), pin!(self.shutdown.notified())).await;
        !self.is_shutting_down.load(Relaxed)
    }

    pub(crate) fn begin_shutdown(&self) {
        self.is_shutting_down.store(true, Relaxed);
        self.shutdown.notify_one();
    }

    /// How many requests a shutdown has abandoned.
    pub(crate) fn interrupted(&self) -> usize {
        self.interrupted.load(Relaxed)
    }

    /// For readiness. With tenants, an outage opens only their breakers, which leaves the consumer ready.
    pub(crate) fn check(&self) -> Result<(), String> {
        if self.is_down.load(Relaxed) {
            return Err("the endpoint does not accept connections".to_owned());
        }
        if self.outage().is_general(self.has_accepted.load(Relaxed)) {
            return Err("the endpoint is unavailable".to_owned());
        }
        Ok(())
    }

    async fn wait_until_up(self: Arc<Self>) {
        let reports = Throttle::default();
        while let Err(error) = self.connector.connect(self.url.uri()).await {
            reports.note(|| format!("waiting for {}: {}", self.url, root_cause(&*error)));
            tokio::time::sleep(CONNECT_EVERY).await;
        }
        self.is_down.store(false, Relaxed);
        info(&format!("{} accepts connections", self.url));
    }

    pub(super) async fn post(self: Arc<Self>, turn: Turn) -> Result<(), Failure> {
        let exchange = self.exchange(self.request(&turn)?);
        let unanswered = Unanswered { endpoint: &self, turn: &turn };
        let answer = match self.timeout {
            Some(limit) => timeout(limit, exchange).await.map_err(|_| limit),
            None => Ok(exchange.await),
        };
        unanswered.dismiss();
        match answer {
            Ok(Ok(answer)) => self.judge(&answer, &turn),
            Ok(Err(error)) => Err(self.failure_of(&*error, &turn)),
            Err(limit) => Err(Failure::transient(format!(
                "{} did not answer within the timeout of {limit:?}",
                self.url
            ))),
        }
    }

    async fn exchange(&self, request: Request<Full<Bytes>>) -> Result<Answer, BoxError> {
        Ok(response::read(self.client.request(request).await?).await?)
    }

    fn request(&self, turn: &Turn) -> Result<Request<Full<Bytes>>, Failure> {
        let deadline = self.timeout.and_then(|limit| SystemTime::now().checked_add(limit));
        let (mut headers, payload) =
            self.events.event(turn, self.serial.fetch_add(1, Relaxed), deadline)?;
        self.credentials.add_to(&mut headers, turn, &payload);
        let mut request = Request::new(Full::new(payload));
        *request.method_mut() = Method::POST;
        *request.uri_mut() = self.url.uri();
        *request.headers_mut() = headers;
        Ok(request)
    }

    fn judge(&self, answer: &Answer, turn: &Turn) -> Result<(), Failure> {
        let cause = || {
            let secrets = self.credentials.secrets();
            let secrets = secrets.iter().map(String::as_str).chain(self.url.secrets());
            let described = response::describe(answer.status, &answer.body, secrets);
            format!("{} answered {described}", self.url)
        };
        match Meaning::of(answer, self.has_accepted.load(Relaxed)) {
            Meaning::Done => {
                self.has_accepted.store(true, Relaxed);
                *self.outage() = Outage::default();
                self.warn_of_early_success(answer, turn);
                Ok(())
            }
            Meaning::Wait(delay) => {
                let key = names::of_group(turn.group());
                self.waits
                    .note(|| format!("key {key}: waiting for {delay:?}, because {}", cause()));
                Err(Failure::postpone_tenant(delay))
            }
            Meaning::Unavailable => Err(self.unavailable(cause(), turn)),
            Meaning::Unreached => Err(self.unreached(cause(), turn)),
            Meaning::Transient if answer.status == StatusCode::CONFLICT => {
                Err(Failure::transient(format!(
                    "{}; if the service keeps refusing the fencing token, a clock has gone back and the progress was \
                     reset or restored: stop all consumers, and delete the service's stored tokens",
                    cause()
                )))
            }
            Meaning::Transient => Err(Failure::transient(cause())),
            Meaning::Permanent => Err(Failure::permanent(cause())),
        }
    }

    fn warn_of_early_success(&self, answer: &Answer, turn: &Turn) {
        const LATER_WORK: &str =
            "counts as done; work that continues after the answer is neither ordered nor retried";
        let url = &self.url;
        if answer.status == StatusCode::ACCEPTED && !self.has_warned_of_202.swap(true, Relaxed) {
            note(&format!("{url} answered 202 Accepted, which {LATER_WORK}"));
        }
        if answer.is_cut_off {
            let key = names::of_group(turn.group());
            self.cut_off.note(|| {
                format!("key {key}: cut off a long or slow response of {url}, which {LATER_WORK}")
            });
        }
    }

    fn failure_of(self: &Arc<Self>, error: &(dyn StdError + 'static), turn: &Turn) -> Failure {
        let (url, cause) = (&self.url, root_cause(error));
        let is_connect = error.downcast_ref().is_some_and(legacy::Error::is_connect);
        if is_connect && !self.is_down.swap(true, Relaxed) {
            tokio::spawn(Arc::clone(self).wait_until_up());
        }
        // The server speaks another protocol, or has refused the TLS session after the handshake.
        let is_foreign = cause.downcast_ref().is_some_and(hyper::Error::is_parse)
            || cause.downcast_ref().map(io::Error::kind) == Some(io::ErrorKind::InvalidData);
        match is_connect || is_foreign {
            true => self.unavailable(format!("cannot connect to {url}: {cause}"), turn),
            false => self.unreached(format!("the connection to {url} broke: {cause}"), turn),
        }
    }

    fn unreached(&self, cause: String, turn: &Turn) -> Failure {
        let is_outage = self.outage().unreached(turn.group().cloned());
        if is_outage { self.unavailable(cause, turn) } else { Failure::transient(cause) }
    }

    fn unavailable(&self, cause: String, turn: &Turn) -> Failure {
        let parts = turn.group().zip(self.tenant_separator.as_deref());
        self.outage().unavailable(parts.and_then(|(key, separator)| tenant_of(key, separator)));
        Failure::unavailable(cause)
    }

    fn outage(&self) -> MutexGuard<'_, Outage> {
        self.outage.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Reports a request that the consumer cancels, because the endpoint may still carry it out.
struct Unanswered<'a> {
    endpoint: &'a Endpoint,
    turn: &'a Turn,
}

impl Unanswered<'_> {
    const fn dismiss(self) {
        std::mem::forget(self);
    }
}

impl Drop for Unanswered<'_> {
    fn drop(&mut self) {
        let Self { endpoint, turn } = self;
        if endpoint.is_shutting_down.load(Relaxed) {
            endpoint.interrupted.fetch_add(1, Relaxed);
        }
        note(&format!(
            "key {}, offset {}:{}: abandoned the request, which the endpoint may still be handling",
            names::of_group(turn.group()),
            turn.partition().partition,
            turn.offset()
        ));
    }
}

/// Prints at most one message per [`REPORT_EVERY`].
#[derive(Default)]
struct Throttle(Mutex<Option<Instant>>);

impl Throttle {
    fn note(&self, message: impl FnOnce() -> String) {
        let mut last = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if last.is_none_or(|at| at.elapsed() >= REPORT_EVERY) {
            *last = Some(Instant::now());
            note(&message());
        }
    }
}

/// The outer errors only name the layers of the client.
fn root_cause<'a>(mut error: &'a (dyn StdError + 'static)) -> &'a (dyn StdError + 'static) {
    while let Some(source) = error.source() {
        error = source;
    }
    error
}
