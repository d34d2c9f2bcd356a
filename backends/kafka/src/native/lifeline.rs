//! Brokers named anew to a client that has lost all of them.
//!
//! A cluster whose brokers have all hung says for a moment that it has none. librdkafka then drops every broker
//! that it knows, those that it was started with too. Now and then it never looks for them again
//! (confluentinc/librdkafka#5301), and tells nobody but its statistics.

use std::ffi::{CStr, CString};

use rdkafka::bindings;
use rdkafka::client::{Client, ClientContext};

use super::Event;
use crate::config::Config;

/// What a client is started with, and held by. For those that somebody polls all the time: others would keep
/// their statistics for ever.
#[derive(Debug, Default)]
pub(crate) struct Lifeline(CString);

/// How often a client is looked at, in milliseconds.
const LOOK_EVERY: &str = "5000";

impl Lifeline {
    /// Gives the configuration for a client that is to be held.
    pub(crate) fn tie(config: &Config) -> (Config, Self) {
        let mut config = config.clone();
        config.set("statistics.interval.ms", LOOK_EVERY);
        let lifeline = Self::new(&config);
        (config, lifeline)
    }

    /// Has an effect only if `config` came from [`tie`](Self::tie), which turns statistics on.
    pub(super) fn new(config: &Config) -> Self {
        // A name with a zero byte finds no broker anyway.
        let brokers = CString::new(config.get("bootstrap.servers").unwrap_or_default());
        Self(brokers.unwrap_or_default())
    }

    /// Holds the client whose event this is.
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

    /// Names the brokers again to a client that knows none, neither by name nor from the cluster.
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
