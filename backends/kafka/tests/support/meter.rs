//! A proxy that counts the traffic of its clients, and adds a round trip.

use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use rdkafka::types::RDKafkaApiKey as Api;

use super::proxy;

const ROUND_TRIP: Duration = Duration::from_millis(30);

pub(crate) struct Meter {
    pub(crate) brokers: String,
    traffic: Arc<Mutex<Traffic>>,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Traffic {
    /// The total size of the responses.
    pub(crate) bytes: usize,
    pub(crate) requests: usize,
    pub(crate) appends: usize,
    pub(crate) commits: usize,
    /// How many connections were opened.
    pub(crate) connections: usize,
}

impl Meter {
    pub(crate) fn start(brokers: &str) -> Self {
        let traffic = Arc::<Mutex<Traffic>>::default();
        let counted = Arc::clone(&traffic);
        let brokers = proxy(brokers, move |request, response| {
            thread::sleep(ROUND_TRIP);
            let mut traffic = counted.lock().unwrap();
            traffic.bytes += response.len();
            traffic.requests += 1;
            traffic.appends += usize::from(request.is(Api::Produce));
            traffic.commits += usize::from(request.is(Api::OffsetCommit));
            traffic.connections += usize::from(request.is(Api::ApiVersion));
        });
        Self { brokers, traffic }
    }

    /// Prints and returns the traffic since the last call.
    pub(crate) fn take(&self, what: &str) -> Traffic {
        let traffic = std::mem::take(&mut *self.traffic.lock().unwrap());
        println!("{what}: {traffic:?}");
        traffic
    }
}
