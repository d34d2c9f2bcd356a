//! Checks a subscription's consumer group before a member joins it.

use std::sync::Arc;
use std::time::Instant;

use procession_core::production::Setup;
use procession_core::{Error, ErrorKind};

use super::pause;
use crate::api::log::KafkaLog;
use crate::api::members::{ask, foreign_name};
use crate::config::member_name;
use crate::support::spawn_blocking;

pub(super) enum Group {
    /// The names of the members that are known to be other clients.
    Allowed(Vec<String>),
    Denied,
}

impl Group {
    /// `log` is any topic that has the consumer's properties.
    pub(super) async fn read(log: &KafkaLog, name: &Arc<str>) -> Result<Self, Error> {
        let deadline = Instant::now() + log.options().connect_within;
        let members = loop {
            let (client, name) = (Arc::clone(log.metadata_client()), Arc::clone(name));
            match spawn_blocking("list the members", move || ask(&client, &name)).await {
                Ok(members) => break members,
                Err(error) if error.kind() == ErrorKind::Denied => return Ok(Self::Denied),
                Err(error) if error.kind() == ErrorKind::Unsupported => break Vec::new(),
                Err(error) if error.is_retryable() && pause(deadline).await? => {}
                Err(error) => return Err(error),
            }
        };
        // Only the default `client.id` marks a member of procession, and replicas share their properties.
        if log.options().settings.get("client.id").is_some() {
            return Ok(Self::Allowed(Vec::new()));
        }
        let others = members.iter().filter(|it| member_name(&it.client_id).is_none());
        Ok(Self::Allowed(others.map(foreign_name).collect()))
    }

    pub(super) fn check(&self, holds_keys: bool, setup: &mut Setup) {
        let name = Arc::clone(setup.subscription());
        match self {
            Self::Denied => setup
                .refuse(format!("this user lacks the permission Read on consumer group {name:?}")),
            Self::Allowed(others) if holds_keys && !others.is_empty() => setup.refuse(format!(
                "consumer group {name:?} has members whose `client.id` is not procession's, such as {}; another \
                 client would run the newer records of a parked key; stop them all, and start again when they have \
                 left the group",
                others[0]
            )),
            Self::Allowed(_) => {}
        }
    }
}
