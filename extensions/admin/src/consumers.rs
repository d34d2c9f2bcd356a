//! The consumers behind the routes, by name.

use axum::http::StatusCode;
use procession_core::Handle;

use crate::refusal::Refusal;

#[derive(Clone, Debug, Default)]
pub(crate) struct Consumers(Vec<(String, Handle)>);

impl Consumers {
    /// Names it after its subscription, with a number if that name is taken.
    pub(crate) fn add(&mut self, handle: Handle) {
        let (mut name, mut number) = (handle.subscription().to_owned(), 1);
        while self.iter().any(|(taken, _)| taken == name) {
            number += 1;
            name = format!("{}.{number}", handle.subscription());
        }
        self.0.push((name, handle));
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, &Handle)> {
        self.0.iter().map(|(name, handle)| (name.as_str(), handle))
    }

    pub(crate) fn names(&self) -> Vec<&str> {
        self.iter().map(|(name, _)| name).collect()
    }

    /// The name is optional if there is only one consumer.
    pub(crate) fn select(&self, name: Option<&str>) -> Result<&Handle, Refusal> {
        let names = || self.names().join(", ");
        match (name, &self.0[..]) {
            (_, []) => Err(Refusal::new(StatusCode::NOT_FOUND, "this process has no consumer")),
            (None, [(_, only)]) => Ok(only),
            (None, _) => {
                Err(Refusal::bad_request(format!("set `consumer` to one of: {}", names())))
            }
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
