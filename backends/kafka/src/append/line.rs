//! The thread that owns the client: makes it, hears its reports, and replaces it when it has ended.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use procession_core::{ErrorKind, Permit, Record};
use rdkafka::error::{KafkaResult, RDKafkaErrorCode as Code};

use super::Limits;
use super::letter::{Letter, Share};
use crate::config::Config;
use crate::errors::{error, kind_of};
use crate::native::{Producer, Report};

/// How long closing waits for records that are on their way.
const CLOSE_WITHIN: Duration = Duration::from_millis(if cfg!(test) { 300 } else { 10_000 });

/// Where letters wait, or leave at once.
pub(crate) struct Line {
    config: Config,
    limits: Limits,
    topic: String,
    look_every: Duration,
    look: Look,
    state: Mutex<State>,
    /// Until when the last records may be on their way, once nothing more will come.
    closing: OnceLock<Instant>,
    numbers: AtomicU64,
    /// Set under the `state` lock by the first record that needs compression, and never cleared.
    compress: AtomicBool,
}

/// Looks whether the topic has more partitions. It must not wait.
type Look = Box<dyn Fn() + Send + Sync>;

#[derive(Default)]
pub(super) enum State {
    /// There is no client, no thread, and nothing to send.
    #[default]
    Idle,
    /// There is no client yet. Bounded by what the senders have in flight.
    Held(Vec<Arc<Letter>>),
    Open(Arc<Producer>),
}

impl Line {
    /// While there is a client it looks for more partitions every so often.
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

    /// Partitions were added: a client that does not know them would refuse their records.
    pub(crate) fn learn(&self, timeout: Duration) -> KafkaResult<()> {
        let open = match &*self.lock() {
            State::Open(producer) => Some(Arc::clone(producer)),
            State::Idle | State::Held(_) => None,
        };
        open.map_or(Ok(()), |producer| producer.learn(&self.topic, timeout))
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, State> {
        // Nothing panics while it is held that could leave it half changed.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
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

    /// Nothing more will come.
    pub(super) fn close(&self) {
        self.closing.get_or_init(|| Instant::now() + CLOSE_WITHIN);
        if let State::Open(producer) = &*self.lock() {
            producer.wake();
        }
    }

    /// The number of the next letter. Asked under the lock, so that numbers follow the calls.
    pub(super) fn number(&self) -> u64 {
        self.numbers.fetch_add(1, Ordering::Relaxed)
    }

    /// The whole life of the thread.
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
            // What comes from now on waits for the next client: nothing may pass what this one has.
            let mut state = self.lock();
            if matches!(*state, State::Open(_)) {
                *state = State::Held(Vec::new());
            }
            drop(state);
            self.see_off(&producer, &mut unsent);
            drop(producer);
            // Partitions are reported one by one; each is in order.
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

    /// Makes a client and gives it what has waited. Also returns whether it compresses dead letters.
    fn open(&self) -> Option<(Arc<Producer>, bool)> {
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

    /// Waits for the last reports of a client; when closing, only so long.
    fn see_off(&self, producer: &Producer, unsent: &mut Vec<Arc<Letter>>) {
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

    /// Waits for reports and tells them. What a client that has ended never sent is for the next
    /// one, unless that would end the same way.
    fn hear(&self, producer: &Producer, timeout: Duration, unsent: &mut Vec<Arc<Letter>>) {
        // One permit for all that come from one home: a sender is told once of many records.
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
