//! Adds the bootstrap servers again when a client has lost all brokers.
//!
//! After all brokers have hung, a cluster briefly reports that it has none. librdkafka then drops
//! every broker, including the bootstrap servers, and sometimes never reconnects
//! (confluentinc/librdkafka#5301). Only its statistics show this.

use std::ffi::{CStr, CString};

use rdkafka::bindings;
use rdkafka::client::{Client, ClientContext};

use super::event::Event;
use crate::config::Config;

/// A client's bootstrap servers. Only for clients that are polled continuously: otherwise
/// statistics events accumulate.
#[derive(Debug, Default)]
pub(crate) struct Lifeline(CString);

/// The statistics interval, in milliseconds.
const LOOK_EVERY: &str = "5000";

impl Lifeline {
    /// Returns `config` with statistics enabled, and the handler for them.
    pub(crate) fn tie(config: &Config) -> (Config, Self) {
        let mut config = config.clone();
        config.set("statistics.interval.ms", LOOK_EVERY);
        let lifeline = Self::new(&config);
        (config, lifeline)
    }

    /// Has an effect only if `config` came from [`tie`](Self::tie), which turns statistics on.
    pub(super) fn new(config: &Config) -> Self {
        // An address with a zero byte cannot resolve anyway.
        let brokers = CString::new(config.get("bootstrap.servers").unwrap_or_default());
        Self(brokers.unwrap_or_default())
    }

    /// Checks `client` if `event` carries statistics.
    pub(crate) fn hold<C: ClientContext>(&self, client: &Client<C>, event: &Event) {
        // SAFETY: client and event are alive, and so are the statistics of an event that has some.
        unsafe {
            let event = event.0.as_ptr();
            if bindings::rd_kafka_event_type(event) == bindings::RD_KAFKA_EVENT_STATS {
                let statistics = bindings::rd_kafka_event_stats(event);
                self.look(client.native_ptr(), CStr::from_ptr(statistics));
            }
        }
    }

    /// Adds the bootstrap servers if the statistics list no configured or learned broker.
    ///
    /// # Safety
    /// The client is alive.
    pub(super) unsafe fn look(&self, client: *mut bindings::rd_kafka_t, statistics: &CStr) {
        let statistics = statistics.to_string_lossy();
        let known = ["\"source\":\"learned\"", "\"source\":\"configured\""];
        if known.iter().any(|broker| statistics.contains(broker)) {
            return;
        }
        tracing::warn!(target: "procession::kafka", "no brokers are known; reconnecting to the bootstrap servers");
        // SAFETY: promised by the caller; the text is copied.
        unsafe { bindings::rd_kafka_brokers_add(client, self.0.as_ptr()) };
    }
}
