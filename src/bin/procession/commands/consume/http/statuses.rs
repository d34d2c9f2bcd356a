//! Counts responses by their status.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use hyper::StatusCode;
use metrics::{Counter, counter, describe_counter};

const NAME: &str = "procession.http.responses";

pub(super) struct Statuses {
    subscription: String,
    counters: Mutex<BTreeMap<Option<StatusCode>, Counter>>,
}

impl Statuses {
    pub(super) fn new(subscription: &str) -> Self {
        Self { subscription: subscription.to_owned(), counters: Mutex::default() }
    }

    /// `None` is a request without a complete response.
    pub(super) fn count(&self, status: Option<StatusCode>) {
        let register = || {
            describe_counter!(NAME, "Requests of HTTP push, by the status of their response.");
            let (subscription, code) = (
                self.subscription.clone(),
                status.as_ref().map_or("none", StatusCode::as_str).to_owned(),
            );
            counter!(NAME, "messaging.consumer.group.name" => subscription, "http.response.status_code" => code)
        };
        self.counters
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .entry(status)
            .or_insert_with(register)
            .increment(1);
    }
}
