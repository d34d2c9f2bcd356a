//! The producer thread: hands batches to a client, settles their reports, and replaces the client when it must.

use std::num::NonZeroU32;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, Weak};
use std::thread;
use std::time::{Duration, Instant};

use procession_core::{Error, ErrorKind, Record};
use rdkafka::error::{KafkaResult, RDKafkaErrorCode as Code};

use super::backlog::Backlog;
use super::flights::{BYSTANDER, Flight, Flights};
use super::limits::{Limits, leave_batching_to_us};
use super::record::{Ended, Ending, InFlightRecord, complete_all};
use super::routes::Routes;
use super::tuning::{RefusedBatch, Tuning};
use crate::config::{Config, Settings};
use crate::native::{DeliveryReport, Producer};
use crate::support::errors::{error, kind_of_refusal};
use crate::support::lock;

/// How long closing waits for in-flight records.
const CLOSE_WITHIN: Duration = Duration::from_millis(if cfg!(test) { 300 } else { 10_000 });

/// The pause between clients whose login is refused. The log has connected, so the refusal may be transient.
const LOGIN_AGAIN_AFTER: Duration = Duration::from_millis(500);

/// A batch that has timed out can be taken back only with its client. The other batches get this long to end first.
const TIMEOUT_GRACE: Duration = Duration::from_secs(1);

/// If more clients than this fail in a row without storing a record, the cause is persistent.
const RESENDS_MAX: u8 = 5;

/// The state shared by appending threads and the producer thread.
pub(crate) struct SharedProducer {
    config: Config,
    limits: Limits,
    topic: String,
    refresh_every: Duration,
    refresh: Refresh,
    state: Mutex<State>,
    /// The newest client. No other lock is taken under this one.
    client: Mutex<Weak<Producer<InFlightRecord>>>,
    /// The deadline for in-flight records, set when the log is dropped.
    closing: OnceLock<Instant>,
}

/// Starts a check for new partitions. Must not block.
type Refresh = Box<dyn Fn() + Send + Sync>;

pub(super) struct State {
    pub(super) backlog: Backlog,
    pub(super) routes: Routes,
    /// Whether a producer thread will see what is added to the backlog.
    pub(super) is_running: bool,
    /// What the next client uses.
    tuning: Tuning,
    /// The client that the producer thread polls, and until when.
    polling: Option<(Arc<Producer<InFlightRecord>>, Instant)>,
}

/// One client, and what the producer thread knows about it.
struct Session {
    client: Arc<Producer<InFlightRecord>>,
    tuning: Tuning,
    flights: Flights,
    has_stored: bool,
}

impl State {
    /// Makes the producer thread look at the backlog no later than `due`.
    pub(super) fn wake_by(&mut self, due: Instant) {
        if let Some((client, until)) = &mut self.polling
            && due < *until
        {
            *until = due;
            client.wake();
        }
    }

    /// A client's codec is fixed. If it differs from the `wanted` one, the client is drained and replaced.
    pub(super) fn tune(&mut self, wanted: Tuning) {
        self.tuning = self.tuning.and(wanted);
        self.backlog.limit_bytes(self.tuning.batch_bytes_max());
    }
}

impl SharedProducer {
    /// The thread calls `refresh` every `refresh_every` while it has a client.
    pub(crate) fn new(
        settings: &Settings,
        limits: Limits,
        topic: String,
        partitions: NonZeroU32,
        refresh_every: Duration,
        refresh: Refresh,
    ) -> Self {
        let config = limits.config(settings);
        let state = Mutex::new(State {
            backlog: Backlog::new(limits.batching(&config)),
            routes: Routes::new(partitions),
            is_running: false,
            tuning: Tuning::NONE,
            polling: None,
        });
        let (client, closing) = Default::default();
        Self { config, limits, topic, refresh_every, refresh, state, client, closing }
    }

    /// The topic has grown to `partitions`. Call it before any record is routed with that count.
    pub(crate) fn add_partitions(&self, partitions: NonZeroU32) {
        self.lock().routes.grow(partitions);
    }

    /// Refreshes the client's metadata; it refuses records for partitions that it does not know.
    pub(crate) fn refresh_metadata(&self, timeout: Duration) -> KafkaResult<()> {
        let client = lock(&self.client).upgrade();
        client.map_or(Ok(()), |producer| producer.refresh_metadata(&self.topic, timeout))
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    pub(super) const fn limits(&self) -> Limits {
        self.limits
    }

    /// Starts the shutdown. No appends follow.
    pub(super) fn close(&self) {
        self.closing.get_or_init(|| Instant::now() + CLOSE_WITHIN);
        let mut state = self.lock();
        state.backlog.stop_lingering();
        state.wake_by(Instant::now());
    }

    /// Starts a check for new partitions, if the `last` one is old enough.
    pub(super) fn refresh_if_due(&self, last: &mut Instant) {
        if last.elapsed() >= self.refresh_every {
            *last = Instant::now();
            (self.refresh)();
        }
    }

    /// The body of the producer thread. It ends when it has neither a client nor records.
    pub(super) fn run(&self) {
        let mut failed_clients = 0;
        loop {
            match self.open() {
                Ok(mut session) => {
                    self.serve(&mut session);
                    self.retire(session, &mut failed_clients);
                }
                Err(error) => self.refuse_all(|_| error.clone()),
            }
            let mut state = self.lock();
            if state.backlog.is_empty() {
                state.is_running = false;
                return;
            }
        }
    }

    fn open(&self) -> Result<Session, Error> {
        let tuning = self.lock().tuning;
        let config = leave_batching_to_us(tuning.apply(&self.config));
        // Under the lock, so that a refresh either reaches this client or precedes its first request.
        let mut newest = lock(&self.client);
        let client = Producer::new(&config, &self.topic).map(Arc::new).map_err(|cause| {
            // The properties were valid when the log connected, so a file or a resource is missing now.
            let operation = format!("append to log \"{}\"", self.topic);
            let hint = error("cannot create a client", cause).to_string();
            Error::new(ErrorKind::Unavailable, operation).with_hint(hint)
        })?;
        *newest = Arc::downgrade(&client);
        drop(newest);
        Ok(Session { client, tuning, flights: Flights::default(), has_stored: false })
    }

    /// Sends through one client, until it has drained for its replacement, a batch has timed out, or the log is closed.
    fn serve(&self, session: &mut Session) {
        let mut refreshed = Instant::now();
        loop {
            let has_failed = session.client.fatal().is_some();
            if has_failed {
                session.client.purge_queued();
            }
            let mut ended = Vec::new();
            let mut state = self.lock();
            self.settle_ended(session, &mut state, &mut ended);

            let now = Instant::now();
            let deadline = session.flights.first_deadline();
            let closing = self.closing.get().copied();
            let gives_up_at =
                deadline.map(|at| at + TIMEOUT_GRACE).into_iter().chain(closing).min();
            let is_retiring = has_failed || !session.tuning.has_client_of(state.tuning);
            let must_give_up = gives_up_at.is_some_and(|at| at <= now);
            let may_send = !is_retiring && !must_give_up && deadline.is_none_or(|at| at > now);
            let batches = if may_send { state.backlog.take(now, &mut ended) } else { Vec::new() };
            let with_deadline = |records: Vec<Arc<InFlightRecord>>| {
                let deadline = state.backlog.deadline(&records[0]);
                (records, deadline)
            };
            let batches: Vec<_> = batches.into_iter().map(with_deadline).collect();
            let is_over = must_give_up
                || is_retiring && session.flights.is_empty()
                || closing.is_some() && state.backlog.is_empty();
            let check_every = Duration::from_millis(if has_failed { 100 } else { 1000 });
            let due = state.backlog.next_due().filter(|_| may_send).into_iter().chain(gives_up_at);
            let until = due.fold(now + self.refresh_every.min(check_every), Instant::min);
            state.polling = (!is_over).then(|| (Arc::clone(&session.client), until));
            drop(state);

            // In this order, the brokers work while the senders are woken.
            session.flights.send(&session.client, &self.topic, batches);
            complete_all(ended);
            if is_over {
                return;
            }
            // librdkafka waits whole milliseconds, and would return early.
            let wait = until.saturating_duration_since(Instant::now());
            session.flights.poll(&session.client, wait + Duration::from_micros(999));
            self.refresh_if_due(&mut refreshed);
        }
    }

    /// Takes back what the client still holds, and refuses the waiting records if no other client can send them.
    fn retire(&self, mut session: Session, failed_clients: &mut u8) {
        let fatal = session.client.fatal();
        let is_login_refused = session.client.is_login_refused();
        session.flights.purge(&session.client);
        let mut ended = Vec::new();
        let mut state = self.lock();
        self.settle_ended(&mut session, &mut state, &mut ended);
        if session.has_stored {
            *failed_clients = 0;
        }
        let is_closed = self.closing.get().is_some_and(|deadline| *deadline <= Instant::now());
        if is_closed {
            state.backlog.refuse_all(|it| it.delivery_error(Code::PurgeQueue, None), &mut ended);
        } else if let Some(fatal) = &fatal {
            *failed_clients += 1;
            let is_transient = kind_of_refusal(fatal.0) == ErrorKind::Unavailable;
            if *failed_clients > RESENDS_MAX || !is_transient && !is_login_refused {
                *failed_clients = 0;
                let error = |it: &InFlightRecord| it.delivery_error(Code::Fatal, Some(fatal));
                state.backlog.refuse_all(error, &mut ended);
            }
        }
        let has_records = !state.backlog.is_empty();
        drop(state);
        if is_closed && !ended.is_empty() {
            tracing::warn!(
                target: "procession::kafka",
                "log \"{}\" was dropped with records in flight, and no broker acknowledged them within \
                 {CLOSE_WITHIN:?}; they may be lost",
                self.topic
            );
        }
        complete_all(ended);
        if has_records && is_login_refused && self.closing.get().is_none() {
            thread::sleep(LOGIN_AGAIN_AFTER);
        }
    }

    fn refuse_all(&self, error: impl Fn(&InFlightRecord) -> Error) {
        let mut ended = Vec::new();
        self.lock().backlog.refuse_all(error, &mut ended);
        complete_all(ended);
    }

    /// Decides for each record of the ended batches whether it has its outcome or is sent again.
    fn settle_ended(&self, session: &mut Session, state: &mut State, ended: &mut Vec<Ended>) {
        for flight in session.flights.take_ended() {
            let Flight { partition, mut reports, deadline, spans_epochs, names_culprits, .. } =
                flight;
            reports.sort_by_key(|(record, _)| record.number());
            let may_be_repeated = spans_epochs
                && reports.first().is_some_and(|(first, _)| session.client.may_have_resent(first));
            let retuned = self.tuning_after(session.tuning, &reports);
            retuned.into_iter().for_each(|tuning| state.tune(tuning));
            // Without a culprit, the same batch would be refused for ever.
            let has_culprit = reports.iter().any(|(_, report)| *report != BYSTANDER);
            let is_exact = names_culprits || reports.len() == 1;
            let mut returned = Vec::new();
            let mut was_purged = false;
            for (record, report) in reports {
                let is_purge = matches!(
                    report,
                    DeliveryReport::Refused(Code::PurgeQueue)
                        | DeliveryReport::Unknown(Code::PurgeQueue | Code::PurgeInflight)
                );
                was_purged |= is_purge;
                let ending = match report {
                    DeliveryReport::Stored(_) if may_be_repeated => record.repeated(),
                    DeliveryReport::Stored(offset) => {
                        session.has_stored = true;
                        Ending::Stored(offset)
                    }
                    DeliveryReport::Refused(code)
                        if matches!(code, Code::PurgeQueue | Code::Fatal)
                            || report == BYSTANDER && has_culprit
                            || retuned.is_some() && Tuning::concerns(code) =>
                    {
                        returned.push(record);
                        continue;
                    }
                    failure => match record.ending(failure, session.client.fatal().as_ref()) {
                        Ending::Refused(error) if is_exact => Ending::Refused(error.of_record()),
                        ending => ending,
                    },
                };
                if let Ending::Refused(cause) | Ending::Unknown(cause) = &ending {
                    state.backlog.fail_successors(&record, cause);
                }
                ended.push((record, ending));
            }
            state.backlog.finish(partition, returned);
            if was_purged && deadline.is_some_and(|at| at <= Instant::now()) {
                state.backlog.time_out(partition, ended);
            }
        }
    }

    /// The settings with which a batch may be accepted, if a client with `tuning` had it refused for its size or codec.
    fn tuning_after(
        &self,
        tuning: Tuning,
        reports: &[(Arc<InFlightRecord>, DeliveryReport)],
    ) -> Option<Tuning> {
        let needs_compression = |record: &Record| self.limits.needs_compression(record);
        let mut refused = None;
        for (record, report) in reports {
            if let DeliveryReport::Refused(code) = *report
                && Tuning::concerns(code)
            {
                let empty = RefusedBatch { code, records: 0, bytes: 0, needs_compression: false };
                let batch = refused.get_or_insert(empty);
                batch.records += 1;
                batch.bytes += record.batch_bytes();
                batch.needs_compression |= record.inspect(needs_compression) == Some(true);
            }
        }
        tuning.after(refused?)
    }
}
