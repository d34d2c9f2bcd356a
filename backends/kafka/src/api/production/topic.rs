//! Opens, creates and checks one of a subscription's own topics.

use std::time::Instant;

use procession_core::production::{Past, Role, Setup};
use procession_core::{Error, ErrorKind};

use super::commands::Commands;
use super::facts::Facts;
use super::needs::{Needs, Severity};
use super::pause;
use crate::api::log::KafkaLog;
use crate::cluster::create;
use crate::config::KafkaOptions;
use crate::support::spawn_blocking;

pub(super) struct Topic<'a> {
    pub(super) role: Role,
    pub(super) options: KafkaOptions,
    pub(super) needs: Needs,
    pub(super) commands: &'a Commands,
    /// Empty for a pattern.
    pub(super) sources: &'a [KafkaLog],
    /// Whether it is created if it is missing.
    pub(super) creates: bool,
    /// Set when the user is found to lack a permission on it.
    pub(super) is_denied: bool,
}

enum Found {
    Open(KafkaLog),
    Missing,
    /// Brokers do not say whether such a topic exists.
    Denied,
}

impl Topic<'_> {
    pub(super) async fn set_up(&mut self, setup: &mut Setup) -> Result<Option<KafkaLog>, Error> {
        let name = &self.options.topic;
        let (mut found, mut past) = (self.open().await?, Past::New);
        if matches!(found, Found::Missing) {
            past = self.read_past(setup.subscription()).await?;
            // Another replica may have created the topic and committed that progress since.
            found = self.open().await?;
        }
        let log = match found {
            Found::Open(log) => {
                setup.add(self.role, name);
                log
            }
            Found::Missing => match self.create(past, setup).await? {
                Some(log) => log,
                None => return Ok(None),
            },
            Found::Denied => {
                setup.add(self.role, name);
                setup.refuse(format!("this user may not access topic {name:?}"));
                self.suggest_creation(setup);
                self.is_denied = true;
                return Ok(None);
            }
        };
        self.check(&log, setup).await?;
        Ok(Some(log))
    }

    async fn open(&self) -> Result<Found, Error> {
        let deadline = Instant::now() + self.options.connect_within;
        loop {
            return match self.options.clone().await {
                Ok(log) => Ok(Found::Open(log)),
                Err(error) if error.kind() == ErrorKind::NotFound => Ok(Found::Missing),
                Err(error) if error.kind() == ErrorKind::Denied => Ok(Found::Denied),
                // A topic that another replica is creating has no leader yet.
                Err(error) if error.is_retryable() && pause(deadline).await? => continue,
                Err(error) => Err(error),
            };
        }
    }

    async fn read_past(&self, subscription: &str) -> Result<Past, Error> {
        let mut past = Past::New;
        for source in self.sources {
            let deadline = Instant::now() + self.options.connect_within;
            let progress = loop {
                match source.store().progress(subscription).await {
                    Ok(progress) => break progress,
                    // The check of the group reports that. A consumer still stops if parked keys are missing.
                    Err(error) if error.kind() == ErrorKind::Denied => break Vec::new(),
                    // A new cluster has no group coordinator yet, and one may move at any time.
                    Err(error) if error.is_retryable() && pause(deadline).await? => {}
                    Err(error) => return Err(error),
                }
            };
            past = past.max(Past::of(progress.iter().flatten()));
        }
        Ok(past)
    }

    async fn create(&mut self, past: Past, setup: &mut Setup) -> Result<Option<KafkaLog>, Error> {
        let name = &self.options.topic;
        let command = self.commands.create(name, &self.needs);
        if !setup.may_create(self.role, name, past, &command) {
            self.note_guess(setup);
            return Ok(None);
        }
        let Some(source) = self.sources.first().filter(|_| self.creates) else {
            setup.add(self.role, name);
            setup.refuse(format!(
                "topic {name:?} does not exist; correct the name, or create it, as `procession init` does"
            ));
            self.suggest_creation(setup);
            return Ok(None);
        };
        let (partitions, replicas) = (self.needs.partitions(), self.needs.replicas());
        let mut options = self.options.clone().create(partitions, replicas);
        for (name, value) in self.needs.properties() {
            options = options.topic_config(name, value);
        }
        let source = source.clone();
        let created = spawn_blocking("create a topic", move || {
            // Connecting would create it too, but not say whether another replica was first.
            let deadline = Instant::now() + options.connect_within;
            let is_first =
                create(source.metadata_client(), &options, partitions, replicas, deadline)?;
            Ok((options.connect_blocking()?, is_first))
        });
        match created.await {
            Ok((log, true)) => {
                setup.add_created(self.role, name, past);
                Ok(Some(log))
            }
            Ok((log, false)) => {
                setup.add(self.role, name);
                Ok(Some(log))
            }
            Err(error) => {
                setup.add(self.role, name);
                setup.refuse(format!("cannot {error}"));
                self.suggest_creation(setup);
                self.is_denied = error.kind() == ErrorKind::Denied;
                Ok(None)
            }
        }
    }

    fn suggest_creation(&self, setup: &mut Setup) {
        // Without a source, the replication factor is unknown.
        if !self.sources.is_empty() {
            setup.suggest(self.commands.create(&self.options.topic, &self.needs));
            self.note_guess(setup);
        }
    }

    fn note_guess(&self, setup: &mut Setup) {
        if let Some(guess) = self.needs.guess() {
            setup.warn(guess);
        }
    }

    async fn check(&mut self, log: &KafkaLog, setup: &mut Setup) -> Result<(), Error> {
        let (name, facts) = (&self.options.topic, Facts::read(log).await?);
        if !facts.denied.is_empty() {
            let denied = facts.denied.join(" and ");
            setup.refuse(format!("this user lacks the permission {denied} on topic {name:?}"));
            self.is_denied = true;
        } else if self.role == Role::Parked {
            setup.check_content(name, log).await;
        }
        let misfits = self.needs.misfits(&facts);
        for misfit in &misfits {
            let problem = format!("topic {name:?} has {misfit}");
            match misfit.severity {
                Severity::Refuse => setup.refuse(problem),
                Severity::Warn => setup.warn(problem),
            }
        }
        if !misfits.is_empty() {
            setup.suggest(self.commands.alter(name, &misfits));
        }
        if facts.replicas < self.needs.replicas() {
            setup.warn(format!(
                "topic {name:?} has a replication factor of {}, but its source has {}; raise it with \
                 `kafka-reassign-partitions.sh`",
                facts.replicas,
                self.needs.replicas()
            ));
        }
        Ok(())
    }
}
