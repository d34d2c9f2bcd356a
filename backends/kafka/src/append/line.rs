//! The producer thread: creates the client, polls its delivery reports, and replaces it after a
//! fatal error.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::{Duration, Instant};

use procession_core::{ErrorKind, Permit, Record};
use rdkafka::error::{KafkaResult, RDKafkaErrorCode as Code};

use super::letter::{Letter, Share};
use super::limits::Limits;
use crate::config::Config;
use crate::native::{Producer, Report};
use crate::support::errors::{error, kind_of};
use crate::support::lock;

/// How long closing waits for in-flight records.
const CLOSE_WITHIN: Duration = Duration::from_millis(if cfg!(test) { 300 } else { 10_000 });

/// The state shared by appending threads and the producer thread.
pub(crate) struct Line {
    config: Config,
    limits: Limits,
    topic: String,
    look_every: Duration,
    look: Look,
    state: Mutex<State>,
    /// The deadline for in-flight records, set when the log is dropped.
    closing: OnceLock<Instant>,
    numbers: AtomicU64,
    /// Set under the `state` lock by the first record that needs compression, and never cleared.
    compress: AtomicBool,
}

/// Starts a check for new partitions. Must not block.
type Look = Box<dyn Fn() + Send + Sync>;

#[derive(Default)]
pub(super) enum State {
    /// No client, no thread and nothing to send.
    #[default]
    Idle,
    /// Records wait for the next client. Bounded by the senders' in-flight limits.
    Held(Vec<Arc<Letter>>),
    Open(Arc<Producer<Letter>>),
}

impl Line {
    /// The thread calls `refresh` every `refresh_every` while it has a client.
    pub(crate) fn new(
        config: Config,
        limits: Limits,
        topic: String,
        look_every: Duration,
        look: Look,
    ) -> Self {
        let (state, closing, numbers, compress) = Default::default();
        Self { config, limits, topic, look_every, look, state, closing, numbers, compress }
    }

    /// Refreshes the client's metadata; it refuses records for partitions that it does not know.
    pub(crate) fn learn(&self, timeout: Duration) -> KafkaResult<()> {
        let open = match &*self.lock() {
            State::Open(producer) => Some(Arc::clone(producer)),
            State::Idle | State::Held(_) => None,
        };
        open.map_or(Ok(()), |producer| producer.learn(&self.topic, timeout))
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    /// Returns whether `record` needs compression. A client's codec is fixed, so the first such record, and all
    /// after it, are held until the current client has drained and a compressing one has replaced it.
    pub(super) fn compress_if_needed(&self, state: &mut State, record: &Record) -> bool {
        let needed = self.limits.needs_compression(record);
        if needed
            && !self.compress.swap(true, Ordering::SeqCst)
            && let State::Open(producer) = state
        {
            producer.wake();
            *state = State::Held(Vec::new());
        }
        needed
    }

    fn compresses(&self) -> bool {
        self.compress.load(Ordering::SeqCst)
    }

    /// Starts the shutdown. No appends follow.
    pub(super) fn close(&self) {
        self.closing.get_or_init(|| Instant::now() + CLOSE_WITHIN);
        if let State::Open(producer) = &*self.lock() {
            producer.wake();
        }
    }

    /// The next sequence number. Call it under the `state` lock, so that numbers follow call order.
    pub(super) fn number(&self) -> u64 {
        self.numbers.fetch_add(1, Ordering::Relaxed)
    }

    /// The body of the producer thread.
    pub(super) fn run(&self) {
        while let Some((producer, compresses)) = self.open() {
            let mut unsent = Vec::new();
            let mut looked = Instant::now();
            while !self.is_closing()
                && compresses == self.compresses()
                && producer.fatal().is_none()
            {
                self.hear(&producer, self.look_every.min(Duration::from_secs(1)), &mut unsent);
                if looked.elapsed() >= self.look_every {
                    looked = Instant::now();
                    (self.look)();
                }
            }
            // Hold new records for the next client, so that they cannot overtake this one's.
            let mut state = self.lock();
            if matches!(*state, State::Open(_)) {
                *state = State::Held(Vec::new());
            }
            drop(state);
            self.see_off(&producer, &mut unsent);
            drop(producer);
            // Reports are ordered only within a partition.
            unsent.sort_by_key(|letter| letter.number());
            let mut state = self.lock();
            if let State::Held(letters) = &mut *state {
                unsent.append(letters);
                if unsent.is_empty() {
                    *state = State::Idle;
                    return;
                }
                *letters = unsent;
            }
        }
    }

    fn is_closing(&self) -> bool {
        self.closing.get().is_some()
    }

    /// Creates a client and sends the held records. Also returns whether it compresses dead
    /// letters.
    fn open(&self) -> Option<(Arc<Producer<Letter>>, bool)> {
        let compresses = self.compresses();
        let config = compresses.then(|| self.limits.compressing(&self.config));
        let made = Producer::new(config.as_ref().unwrap_or(&self.config), &self.topic);
        let mut state = self.lock();
        if compresses != self.compresses() {
            drop((state, made));
            return self.open();
        }
        let State::Held(letters) = std::mem::replace(&mut *state, State::Idle) else {
            return None;
        };
        let mut refused = Vec::new();
        let producer = match made {
            Ok(producer) => {
                let producer = Arc::new(producer);
                let mut letters = letters.into_iter();
                let mut held = Vec::new();
                for letter in letters.by_ref() {
                    match producer.send(&letter) {
                        Ok(()) => {}
                        Err(Code::Fatal) => {
                            held.push(letter);
                            break;
                        }
                        Err(code) => refused.push((letter.because(code, None), letter)),
                    }
                }
                held.extend(letters);
                *state = match held.is_empty() {
                    true => State::Open(Arc::clone(&producer)),
                    false => State::Held(held),
                };
                Some((producer, compresses))
            }
            Err(cause) => {
                let error = error(format!("append to log \"{}\"", self.topic), cause);
                refused.extend(letters.into_iter().map(|letter| (error.clone(), letter)));
                None
            }
        };
        drop(state);
        for (error, letter) in refused {
            drop(letter.refuse(error));
        }
        producer
    }

    /// Waits for the client's remaining delivery reports, or until the closing deadline.
    fn see_off(&self, producer: &Producer<Letter>, unsent: &mut Vec<Arc<Letter>>) {
        while !producer.is_idle() {
            if producer.fatal().is_some() {
                producer.give_up_queued();
            }
            if let Some(deadline) = self.closing.get() {
                if Instant::now() >= *deadline {
                    tracing::warn!(
                        target: "procession::kafka",
                        "log \"{}\" was dropped with records in flight, and no broker \
                         acknowledged them within {CLOSE_WITHIN:?}; they may be lost",
                        self.topic
                    );
                    return;
                }
                producer.hurry();
            }
            self.hear(producer, Duration::from_millis(100), unsent);
        }
    }

    /// Completes the reported records. After a transient fatal error, unsent records go to `unsent`
    /// for the next client.
    fn hear(&self, producer: &Producer<Letter>, timeout: Duration, unsent: &mut Vec<Arc<Letter>>) {
        // Merge permits of the same producer, so that it is woken once for many records.
        let mut home: Option<Permit> = None;
        producer.poll(timeout, |letter, report| {
            let fatal = match report {
                Report::Stored(_) | Report::Somewhere => None,
                Report::Refused(_) | Report::Unknown(_) => producer.fatal(),
            };
            if let (Report::Refused(Code::PurgeQueue | Code::Fatal), Some((cause, _))) =
                (report, &fatal)
                && kind_of(*cause) == ErrorKind::Unavailable
                && letter.may_go_again()
            {
                unsent.push(letter);
                return;
            }
            match (letter.settle(report, fatal.as_ref()), &mut home) {
                (Some(Share::Whole(permit)), Some(home)) => drop(home.merge(permit)),
                (Some(Share::Whole(permit)), none) => *none = Some(permit),
                (part, _) => drop(part),
            }
        });
    }
}
