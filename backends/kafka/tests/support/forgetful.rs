//! A broker that forgets, when told to, that there are brokers.

use std::sync::{Arc, Condvar, Mutex};

use rdkafka::types::RDKafkaApiKey as Api;

use super::{PATIENCE, proxy};

/// Stands before brokers, and everybody takes it for them. While it forgets, its metadata have topics, and no
/// broker: so answer those that hung for long, until they are counted among the living again.
#[derive(Clone, Debug)]
pub(crate) struct Forgetful {
    brokers: String,
    state: Arc<(Mutex<State>, Condvar)>,
}

#[derive(Debug, Default)]
struct State {
    forgets: bool,
    /// To how many requests it has said that there is no broker.
    forgot: usize,
    /// After this many more responses, one has no broker.
    forgets_after: Option<usize>,
}

impl Forgetful {
    /// It ends with the process.
    pub(crate) fn before(brokers: &str) -> Self {
        let this = Self { brokers: String::new(), state: Arc::default() };
        let forgetful = this.clone();
        let brokers = proxy(brokers, move |request, response| {
            if request.is(Api::Metadata) {
                assert!(request.version() >= 9, "in an older format");
                forgetful.answer(response);
            }
        });
        Self { brokers, ..this }
    }

    pub(crate) fn brokers(&self) -> String {
        self.brokers.clone()
    }

    pub(crate) fn forget(&self) {
        self.state.0.lock().unwrap().forgets = true;
    }

    /// Takes the brokers out of one response, after passing on `responses` unchanged.
    pub(crate) fn forget_once_after(&self, responses: usize) {
        self.state.0.lock().unwrap().forgets_after = Some(responses);
    }

    pub(crate) fn remember(&self) {
        self.state.0.lock().unwrap().forgets = false;
    }

    /// Waits until so many requests were told that there is no broker.
    #[track_caller]
    pub(crate) fn wait_until_forgot(&self, times: usize) {
        let state = self.state.0.lock().unwrap();
        let (state, late) =
            self.state.1.wait_timeout_while(state, PATIENCE, |state| state.forgot < times).unwrap();
        assert!(!late.timed_out(), "only {} times", state.forgot);
    }

    /// Takes the brokers out of metadata, if it is to.
    fn answer(&self, frame: &mut Vec<u8>) {
        let mut state = self.state.0.lock().unwrap();
        let is_due = state.forgets_after == Some(0);
        state.forgets_after = state.forgets_after.and_then(|left| left.checked_sub(1));
        if !state.forgets && !is_due {
            return;
        }
        state.forgot += 1;
        self.state.1.notify_all();
        // Size, number, tags and a pause; then the brokers. Lengths have one added, and are small here.
        let brokers = 4 + 4 + 1 + 4;
        let mut at = brokers + 1;
        for _ in 1..frame[brokers] {
            at += 4;
            at += usize::from(frame[at]) + 4;
            at += usize::from(frame[at]).max(1) + 1;
        }
        frame.splice(brokers..at, [1]);
    }
}
