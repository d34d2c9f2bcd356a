//! A test double for the consumer.

use std::sync::{Condvar, Mutex};
use std::time::Duration;

use futures::future::BoxFuture;
use procession_core::{Claim, Drain, Error, Event, Inlet, Offset, PartitionId};

/// An [`Inlet`] for tests that records partition events.
#[derive(Default)]
pub(crate) struct RecordingInlet {
    events: Mutex<Vec<Event>>,
    added: Condvar,
    pub(crate) needs_from: Mutex<u64>,
}

impl RecordingInlet {
    /// The next event. Panics after a minute without one.
    pub(crate) fn next_event(&self) -> Event {
        let timeout = Duration::from_secs(60);
        let events = self.events.lock().unwrap();
        let (mut events, _) =
            self.added.wait_timeout_while(events, timeout, |e| e.is_empty()).unwrap();
        assert!(!events.is_empty(), "no event within {timeout:?}");
        events.remove(0)
    }
}

impl Inlet for RecordingInlet {
    fn event(&self, event: Event) {
        if !matches!(event, Event::Live | Event::Waits(_)) {
            self.events.lock().unwrap().push(event);
            self.added.notify_all();
        }
    }

    fn revoking(&self, _: &[PartitionId], _: Duration) -> Drain {
        unreachable!("no other member joins")
    }

    fn settle(&self, _: &[PartitionId]) -> BoxFuture<'static, Result<(), Error>> {
        unreachable!("no other member joins")
    }

    fn needs_from(&self, _: Claim) -> Option<Offset> {
        Some(Offset::new(*self.needs_from.lock().unwrap()))
    }

    fn is_over(&self) -> bool {
        false
    }
}
