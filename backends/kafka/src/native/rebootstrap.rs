//! Adds the bootstrap servers again when a client has lost all brokers.
//!
//! After all brokers have hung, a cluster briefly reports that it has none. librdkafka then drops
//! every broker, including the bootstrap servers, and sometimes never reconnects
//! (confluentinc/librdkafka#5301). Only its statistics show this.

use std::ffi::{CStr, CString, c_char};

use rdkafka::bindings;
use rdkafka::client::{Client, ClientContext};

use super::event::Event;
use crate::config::Config;
use crate::support::wording::{SOURCE_FIELD, STATE_AGE_FIELD, STATE_FIELD};

/// A client's bootstrap servers. Only for clients that are polled continuously: otherwise
/// statistics events accumulate.
#[derive(Debug, Default)]
pub(crate) struct Rebootstrap(CString);

/// The statistics interval, in milliseconds.
const STATISTICS_EVERY_MS: &str = "5000";

/// A client without a connection starts one within a second, so it cannot use brokers that are idle for longer.
const IDLE_MICROS_MAX: u64 = 3_000_000;

impl Rebootstrap {
    /// Returns `config` with statistics enabled, and the handler for them.
    pub(crate) fn enable(config: &Config) -> (Config, Self) {
        let mut config = config.clone();
        config.set("statistics.interval.ms", STATISTICS_EVERY_MS);
        let rebootstrap = Self::new(&config);
        (config, rebootstrap)
    }

    /// Has an effect only if `config` came from [`enable`](Self::enable), which turns statistics on.
    pub(super) fn new(config: &Config) -> Self {
        // An address with a zero byte cannot resolve anyway.
        let brokers = CString::new(config.get("bootstrap.servers").unwrap_or_default());
        Self(brokers.unwrap_or_default())
    }

    /// Checks `client` if `event` carries statistics.
    pub(crate) fn on_event<C: ClientContext>(&self, client: &Client<C>, event: &Event) {
        // SAFETY: client and event are alive, and so are the statistics of an event that has some.
        unsafe {
            let event = event.0.as_ptr();
            if bindings::rd_kafka_event_type(event) == bindings::RD_KAFKA_EVENT_STATS {
                self.check(client.native_ptr(), bindings::rd_kafka_event_stats(event));
            }
        }
    }

    /// Adds the bootstrap servers if the statistics list no broker that the client can use.
    ///
    /// # Safety
    /// The client is alive, and `statistics` is NUL-terminated.
    pub(super) unsafe fn check(
        &self,
        client: *mut bindings::rd_kafka_t,
        statistics: *const c_char,
    ) {
        // SAFETY: guaranteed by the caller.
        let statistics = unsafe { CStr::from_ptr(statistics) }.to_string_lossy();
        if has_usable_broker(&statistics) {
            return;
        }
        tracing::warn!(target: "procession::kafka", "no brokers are known; reconnecting to the bootstrap servers");
        // SAFETY: guaranteed by the caller; the text is copied.
        unsafe { bindings::rd_kafka_brokers_add(client, self.0.as_ptr()) };
    }
}

/// A dropped broker stays in the statistics while librdkafka holds a reference to it, in the state `INIT`.
fn has_usable_broker(statistics: &str) -> bool {
    let brokers = statistics.split(SOURCE_FIELD).skip(1);
    let mut known =
        brokers.filter(|it| it.starts_with("\"learned") || it.starts_with("\"configured"));
    known.any(|broker| {
        let age = field(broker, STATE_AGE_FIELD).and_then(|micros| micros.parse::<u64>().ok());
        field(broker, STATE_FIELD) != Some("\"INIT\"") || age.is_none_or(|it| it < IDLE_MICROS_MAX)
    })
}

fn field<'a>(json: &'a str, name: &str) -> Option<&'a str> {
    Some(json.split_once(name)?.1.split([',', '}']).next()?.trim())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn statistics(brokers: &[(&str, &str, u64)]) -> String {
        let broker = |(source, state, age): &(&str, &str, u64)| {
            format!(
                r#""a:1/1": {{ "source":"{source}", "state":"{state}", "stateage":{age}, "tx":19 }}"#
            )
        };
        format!(
            r#"{{ "brokers":{{ {} }} }}"#,
            brokers.iter().map(broker).collect::<Vec<_>>().join(", ")
        )
    }

    #[test]
    fn a_dropped_broker_that_is_still_listed_does_not_count() {
        let (dropped, coordinator) =
            (("learned", "INIT", 51_753_429), ("logical", "TRY_CONNECT", 9));
        assert!(!has_usable_broker(&statistics(&[coordinator])));
        assert!(!has_usable_broker(&statistics(&[dropped, coordinator])));
        for other in [
            ("learned", "UP", 9_000_000),
            ("configured", "DOWN", 9_000_000),
            ("learned", "INIT", 9),
        ] {
            assert!(has_usable_broker(&statistics(&[dropped, other, coordinator])), "{other:?}");
        }
    }
}
