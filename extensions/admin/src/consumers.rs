//! The consumers behind the routes, by name.

use std::collections::BTreeSet;

use axum::http::StatusCode;
use procession_core::{Handle, LogUuid};

use crate::refusal::Refusal;

#[derive(Clone, Debug, Default)]
pub(crate) struct Consumers(Vec<Consumer>);

#[derive(Clone, Debug)]
struct Consumer {
    name: String,
    handle: Handle,
    /// As they were when it was added, because a handle forgets them when its consumer stops.
    first_logs: Vec<LogUuid>,
}

impl Consumers {
    /// Names it after its subscription, with a number if that name is taken.
    pub(crate) fn add(&mut self, handle: Handle) {
        let (mut name, mut number) = (handle.subscription().to_owned(), 1);
        while self.iter().any(|(taken, _)| taken == name) {
            number += 1;
            name = format!("{}.{number}", handle.subscription());
        }
        self.0.push(Consumer { name, first_logs: handle.log_uuids(), handle });
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, &Handle)> {
        self.0.iter().map(|it| (it.name.as_str(), &it.handle))
    }

    pub(crate) fn names(&self) -> Vec<&str> {
        self.iter().map(|(name, _)| name).collect()
    }

    /// The ids of a consumer's logs, in hexadecimal.
    pub(crate) fn logs(&self, name: &str) -> BTreeSet<String> {
        let named = self.0.iter().filter(|it| it.name == name);
        let ids = named.flat_map(|it| [it.handle.log_uuids(), it.first_logs.clone()].concat());
        ids.map(|id| format!("{:032x}", id.as_u128())).collect()
    }

    /// The name is optional if there is only one consumer.
    pub(crate) fn select(&self, name: Option<&str>) -> Result<&Handle, Refusal> {
        let names = || self.names().join(", ");
        match (name, &self.0[..]) {
            (_, []) => Err(Refusal::new(StatusCode::NOT_FOUND, "this process has no consumer")),
            (None, [only]) => Ok(&only.handle),
            (None, _) => Err(Refusal::bad_request(format!(
                "set `consumer` (--consumer) to one of: {}",
                names()
            ))),
            (Some(name), _) => self
                .iter()
                .find_map(|(it, handle)| (it == name).then_some(handle))
                .ok_or_else(|| {
                    let message = format!("no consumer is named {name:?}; use one of: {}", names());
                    Refusal::new(StatusCode::NOT_FOUND, message)
                }),
        }
    }
}
