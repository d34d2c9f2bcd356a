//! Sends the requests, and turns their results into those of a handler.

use std::error::Error as StdError;
use std::fmt::Display;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::time::{Duration, Instant, SystemTime};

use http_body_util::Full;
use hyper::body::Bytes;
use hyper::header::HOST;
use hyper::{HeaderMap, Method, Request, StatusCode};
use procession::{Failure, Turn};
use tokio::time::timeout;

use super::batch;
use super::connector::{Connector, root_cause};
use super::credentials::Credentials;
use super::event::Events;
use super::pool::{ConnectError, Pool};
use super::refusals::Refusals;
use super::response::{self, Answer, Meaning};
use super::service::Service;
use super::statuses::Statuses;
use super::throttle::Throttle;
use super::url::Url;
use crate::error::CliError;
use crate::output::{names, note};

const CONNECT_WITHIN: Duration = Duration::from_secs(10);
/// A gateway that takes this long for a 502 or 504 has waited for the service.
const GATEWAY_TIMEOUT_MIN: Duration = Duration::from_millis(900);

pub(crate) struct Endpoint {
    url: Url,
    service: Arc<Service>,
    pool: Pool,
    statuses: Statuses,
    events: Events,
    credentials: Credentials,
    timeout: Option<Duration>,
    /// Numbers the requests, for their fencing tokens.
    serial: AtomicU64,
    /// Whether any request has succeeded, which proves that the URL is right.
    has_accepted: AtomicBool,
    /// `None` under --until-end, which must end even if every record is bad.
    refusals: Option<Refusals>,
    has_warned_of_202: AtomicBool,
    waits: Throttle,
    is_shutting_down: AtomicBool,
    interrupted: AtomicUsize,
}

impl Endpoint {
    pub(super) fn new(
        url: Url,
        events: Events,
        credentials: Credentials,
        timeout: Option<Duration>,
        subscription: &str,
        until_end: bool,
    ) -> Result<Self, CliError> {
        // An address that does not answer is an outage, so that must be known before the request times out.
        let connect_within = timeout.map_or(CONNECT_WITHIN, |it| CONNECT_WITHIN.min(it / 2));
        let connector = Connector::new(&url, connect_within)?;
        Ok(Self {
            service: Arc::new(Service::new(url.clone(), connector.clone())),
            pool: Pool::new(url.clone(), connector),
            statuses: Statuses::new(subscription),
            events,
            url,
            credentials,
            timeout,
            serial: AtomicU64::new(1),
            has_accepted: AtomicBool::new(false),
            refusals: (!until_end).then(Refusals::default),
            has_warned_of_202: AtomicBool::new(false),
            waits: Throttle::default(),
            is_shutting_down: AtomicBool::new(false),
            interrupted: AtomicUsize::new(0),
        })
    }

    pub(super) fn service(&self) -> Arc<Service> {
        Arc::clone(&self.service)
    }

    pub(crate) fn begin_shutdown(&self) {
        self.is_shutting_down.store(true, Relaxed);
    }

    /// How many records a shutdown has abandoned.
    pub(crate) fn interrupted(&self) -> usize {
        self.interrupted.load(Relaxed)
    }

    pub(super) async fn post(self: Arc<Self>, turn: Turn) -> Result<(), Failure> {
        let started = Instant::now();
        self.check_wait(&turn, started)?;
        let (headers, payload) =
            self.events.event(&turn, self.serial.fetch_add(1, Relaxed), self.deadline())?;
        let request = self.request(headers, payload, turn.record_id());
        let answer = self.call(request, Sent { first: &turn, others: 0 }, started).await?;
        self.judge(&answer, &turn, started).map_err(|failure| self.with_body(failure, &answer))?;
        self.warn_of_early_success(&answer);
        Ok(())
    }

    /// Returns a result for each turn, unless the request fails as a whole.
    pub(super) async fn post_batch(
        self: Arc<Self>,
        turns: Vec<Turn>,
    ) -> Result<Vec<Result<(), Failure>>, Failure> {
        let (serial, deadline) =
            (self.serial.fetch_add(turns.len() as u64, Relaxed), self.deadline());
        let mut batch = batch::Body::default();
        let now = Instant::now();
        let mut results = Vec::from_iter(turns.iter().zip(serial..).map(|(turn, serial)| {
            self.check_wait(turn, now)?;
            self.events
                .event(turn, serial, deadline)
                .map(|(headers, payload)| batch.push(&headers, &payload))
        }));
        let sent =
            Vec::from_iter(turns.iter().zip(&mut results).filter(|(_, result)| result.is_ok()));
        let Some(&(first, _)) = sent.first() else { return Ok(results) };
        // Unique, because a receiver that skips a known `webhook-id` would otherwise skip the first half of a batch.
        let id = format!("batch-{}-{}-{serial}", first.record_id(), first.epoch().get());
        let (request, started) =
            (self.request(batch::headers(), batch.finish(), id), Instant::now());
        let records = Sent { first, others: sent.len() - 1 };
        let answer = self.call(request, records, started).await?;
        let statuses = self.judge_batch(&answer, records, started);
        let statuses = statuses.map_err(|failure| self.with_body(failure, &answer))?;
        self.warn_of_early_success(&answer);
        for (turn, result) in sent {
            *result = match statuses.get(&turn.record_id().to_string()) {
                Some(own) => {
                    self.judge(own, turn, started).map_err(|failure| self.with_body(failure, own))
                }
                None => Err(Failure::transient(format!(
                    "{} answered without this record in `statuses`; list every `recordid`, also those that are done",
                    self.url
                ))),
            };
        }
        Ok(results)
    }

    fn check_wait(&self, turn: &Turn, now: Instant) -> Result<(), Failure> {
        self.service.crashes().check_wait((turn.partition(), turn.offset()), now)
    }

    /// Sends a request. A crash during a batch counts against its first record; `Bulk` splits a batch that keeps
    /// getting no answer.
    async fn call(
        &self,
        request: Request<Full<Bytes>>,
        sent: Sent<'_>,
        started: Instant,
    ) -> Result<Answer, Failure> {
        let turn = sent.first;
        let record = (turn.partition(), turn.offset());
        self.service.crashes().start(record, sent.others == 0, started)?;
        let exchange = self.pool.exchange(request, sent.others);
        let unanswered = Unanswered { endpoint: self, sent };
        let answer = match self.timeout {
            Some(limit) => timeout(limit, exchange).await.map_err(|_| limit),
            None => Ok(exchange.await),
        };
        unanswered.dismiss();
        let status = if let Ok(Ok(answer)) = &answer { Some(answer.status) } else { None };
        self.statuses.count(status);
        self.service
            .crashes()
            .ended(record, status.is_some_and(|it| it != StatusCode::BAD_GATEWAY));
        if status == Some(StatusCode::BAD_GATEWAY)
            && self.service.crashes().bad_gateway(
                record,
                names::of_group(turn.group()),
                started,
                Instant::now(),
            )
        {
            self.service.report_suspects();
        }
        match answer {
            Ok(answer) => answer.map_err(|error| self.failure_of(&*error, turn, started)),
            Err(limit) => Err(Failure::transient(format!(
                "{} did not answer within the timeout of {limit:?}; if it needs more time, raise `turn_timeout` or --timeout",
                self.url
            ))
            .timed_out()),
        }
    }

    fn deadline(&self) -> Option<SystemTime> {
        self.timeout.and_then(|limit| SystemTime::now().checked_add(limit))
    }

    fn request(
        &self,
        mut headers: HeaderMap,
        body: Bytes,
        id: impl Display,
    ) -> Request<Full<Bytes>> {
        self.credentials.add_to(&mut headers, id, &body);
        headers.entry(HOST).or_insert_with(|| self.url.host_header());
        let mut request = Request::new(Full::new(body));
        *request.method_mut() = Method::POST;
        *request.uri_mut() = self.url.target();
        *request.headers_mut() = headers;
        request
    }

    fn describe(&self, answer: &Answer) -> String {
        format!("{} answered {}", self.url, response::describe(answer))
    }

    /// Keeps the start of the response's body for the record's dead letter.
    fn with_body(&self, failure: Failure, answer: &Answer) -> Failure {
        let secrets = self.credentials.secrets();
        let secrets = secrets.iter().map(String::as_str).chain(self.url.secrets());
        failure.with_detail(response::excerpt(&answer.body, secrets))
    }

    /// Returns the answer for each record that the response lists.
    fn judge_batch(
        &self,
        answer: &Answer,
        Sent { first, others }: Sent<'_>,
        started: Instant,
    ) -> Result<batch::Answers, Failure> {
        if answer.status == StatusCode::UNSUPPORTED_MEDIA_TYPE {
            let cause = self.describe(answer);
            return Err(self.unavailable(format!(
                "{cause}; accept {}, or remove --http-batch",
                batch::MEDIA_TYPE
            )));
        }
        if answer.status.is_success() {
            let statuses = batch::answers(answer).map_err(|it| self.lacks_statuses(answer, it))?;
            return self.judge(answer, first, started).map(|()| statuses);
        }
        if !self.has_accepted.load(Relaxed) && Meaning::of(answer, false) == Meaning::Permanent {
            let cause = format!(
                "{}; no batch has succeeded yet: if the endpoint takes only single events, remove --http-batch",
                self.describe(answer)
            );
            let refusals = self.refusals.as_ref().filter(|_| others == 0 && !first.is_redriven());
            let is_too_many = refusals.is_some_and(|it| it.is_one_too_many(started));
            return Err(if is_too_many {
                self.unavailable(cause)
            } else {
                Failure::permanent(cause)
            });
        }
        self.judge(answer, first, started).map(|()| batch::Answers::new())
    }

    /// The failure of a batch whose response is a success, but has no valid `statuses`.
    fn lacks_statuses(&self, answer: &Answer, problem: &str) -> Failure {
        let cause = format!(
            r#"{}; its body is {problem}: read the array of events and answer {{"statuses": [{{"recordid": "…", "status": 200}}]}} with numbers as statuses, or remove --http-batch"#,
            self.describe(answer)
        );
        let is_misconfigured =
            answer.status == StatusCode::NO_CONTENT || !self.has_accepted.load(Relaxed);
        if is_misconfigured { self.unavailable(cause) } else { Failure::transient(cause) }
    }

    fn judge(&self, answer: &Answer, turn: &Turn, started: Instant) -> Result<(), Failure> {
        let cause = || self.describe(answer);
        match Meaning::of(answer, self.has_accepted.load(Relaxed)) {
            Meaning::Done => {
                if !self.has_accepted.swap(true, Relaxed) {
                    self.service.set_outage(None);
                }
                Ok(())
            }
            Meaning::Wait(delay) => {
                let key = names::of_group(turn.group());
                self.waits
                    .note(|| format!("key {key}: waiting for {delay:?}, because {}", cause()));
                Err(Failure::postpone_tenant(delay))
            }
            Meaning::Unavailable => Err(self.unavailable(cause())),
            Meaning::Unreached
                if answer.status != StatusCode::SERVICE_UNAVAILABLE
                    && started.elapsed() >= GATEWAY_TIMEOUT_MIN =>
            {
                Err(Failure::transient(cause()).unanswered().timed_out())
            }
            Meaning::Unreached => Err(Failure::transient(cause()).unanswered()),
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

    fn warn_of_early_success(&self, answer: &Answer) {
        if answer.status == StatusCode::ACCEPTED && !self.has_warned_of_202.swap(true, Relaxed) {
            note(&format!(
                "{} answered 202 Accepted, which counts as done; work that continues after the answer is neither \
                 ordered nor retried",
                self.url
            ));
        }
    }

    fn failure_of(
        &self,
        error: &(dyn StdError + 'static),
        turn: &Turn,
        started: Instant,
    ) -> Failure {
        let (url, cause) = (&self.url, root_cause(error));
        let kind = cause.downcast_ref().map(io::Error::kind);
        if error.is::<ConnectError>() {
            self.service.refused();
            return Failure::unavailable(format!("cannot connect to {url}: {cause}"));
        }
        // The server speaks another protocol, or has refused the TLS session after the handshake.
        if cause.downcast_ref().is_some_and(hyper::Error::is_parse)
            || kind == Some(io::ErrorKind::InvalidData)
        {
            return self.unavailable(format!("cannot connect to {url}: {cause}"));
        }
        let failure =
            Failure::transient(format!("the connection to {url} broke: {cause}")).unanswered();
        if kind == Some(io::ErrorKind::TimedOut) {
            // The host is gone, or a large request has waited too long in the service's queue.
            return failure.timed_out();
        }
        let (record, key) = ((turn.partition(), turn.offset()), names::of_group(turn.group()));
        self.service.broke(record, &key, started);
        failure
    }

    /// Until a request has succeeded, the URL or the credentials may be wrong, so one tenant is enough for an outage.
    fn unavailable(&self, cause: String) -> Failure {
        if !self.has_accepted.load(Relaxed) {
            self.service.set_outage(Some(cause.clone()));
            // Another thread may have had the first success meanwhile.
            if self.has_accepted.load(Relaxed) {
                self.service.set_outage(None);
            }
        }
        Failure::unavailable(cause)
    }
}

/// The records of a request.
#[derive(Clone, Copy)]
struct Sent<'a> {
    first: &'a Turn,
    others: usize,
}

/// Reports a request that the consumer cancels, because the endpoint may still carry it out.
struct Unanswered<'a> {
    endpoint: &'a Endpoint,
    sent: Sent<'a>,
}

impl Unanswered<'_> {
    const fn dismiss(self) {
        std::mem::forget(self);
    }
}

impl Drop for Unanswered<'_> {
    fn drop(&mut self) {
        let Self { endpoint, sent: Sent { first: turn, others } } = *self;
        if endpoint.is_shutting_down.load(Relaxed) {
            endpoint.interrupted.fetch_add(1 + others, Relaxed);
        }
        let others = if others == 0 { String::new() } else { format!(", and {others} more") };
        note(&format!(
            "key {}, offset {}:{}{others}: abandoned the request, which the endpoint may still be handling",
            names::of_group(turn.group()),
            turn.partition().partition,
            turn.offset()
        ));
    }
}
