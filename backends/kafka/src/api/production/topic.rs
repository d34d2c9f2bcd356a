//! Opens, creates and checks one of a subscription's own topics.

use std::time::Instant;

use procession_core::production::{Past, Role, Setup};
use procession_core::{Error, ErrorKind, Remedy};

use super::coordinator::explain_silence;
use super::creation::{Created, create_topic, is_collision, is_over_a_limit};
use super::facts::{Facts, why_unchecked};
use super::needs::{Needs, Properties, Severity, list};
use super::pause;
use crate::api::commands::Commands;
use crate::api::log::KafkaLog;
use crate::config::KafkaOptions;
use crate::support::errors::kind_of;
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
                    Err(error) => return Err(explain_silence(error, source, subscription).await),
                }
            };
            past = past.max(Past::of(progress.iter().flatten()));
        }
        Ok(past)
    }

    async fn create(&mut self, past: Past, setup: &mut Setup) -> Result<Option<KafkaLog>, Error> {
        let name = &self.options.topic;
        let command = self.creation_command();
        if !setup.may_create(self.role, name, past, &command) {
            self.note_guess(setup);
            return Ok(None);
        }
        if !self.creates {
            setup.add(self.role, name);
            setup.refuse(format!(
                "topic {name:?} does not exist; correct the name, or create it, as `procession init` does"
            ));
            self.suggest_creation(setup);
            return Ok(None);
        }
        let options = self.options.clone();
        let needs = self.needs.clone();
        match spawn_blocking("create a topic", move || create_topic(options, &needs)).await {
            Ok(Created { log, properties: Some(properties) }) => {
                let log = log?;
                setup.add_created(self.role, name, past);
                self.note_adaptations(&log, &properties, setup);
                Ok(Some(log))
            }
            Ok(Created { log, properties: None }) => {
                setup.add(self.role, name);
                log.map(Some)
            }
            Err(error) => {
                setup.add(self.role, name);
                self.note_refusal(&error, setup);
                Ok(None)
            }
        }
    }

    /// Notes what the check of the new topic cannot see.
    fn note_adaptations(&self, log: &KafkaLog, properties: &Properties, setup: &mut Setup) {
        let name = &self.options.topic;
        if self.needs.replicas().is_none() {
            setup.adapted(format!(
                "topic {name:?} has the brokers' default replication factor, because they do not report that of its \
                 source; check that it is as high"
            ));
        }
        let given_up = self.needs.given_up(properties);
        if !given_up.is_empty() && why_unchecked(log).is_some() {
            setup.adapted(format!(
                "the brokers have refused the {} that topic {name:?} needs, so it has only {}; {}",
                given_up.join(" and "),
                list(properties),
                self.needs.cost_of_less()
            ));
        }
    }

    /// The brokers would refuse an administrator's command too, unless only a permission is missing.
    fn note_refusal(&mut self, error: &Error, setup: &mut Setup) {
        let mut parts = vec![format!("cannot {}", error.to_string().trim_end_matches('.'))];
        if is_collision(error) {
            parts.push(
                "Kafka does not allow topics whose names differ only in \".\" and \"_\"; choose another name for the \
                 subscription"
                    .to_owned(),
            );
        } else if is_over_a_limit(error) {
            let least = self.needs.attempts().pop().unwrap_or_default();
            parts.push(format!("it needs at least {}", list(&least)));
            parts.extend(self.needs.retention_remedy().map(str::to_owned));
        }
        let has_remedy = parts.len() > 1;
        setup.refuse(parts.join("; "));
        if !has_remedy {
            self.suggest_creation(setup);
        }
        self.is_denied = error.kind() == ErrorKind::Denied;
    }

    fn creation_command(&self) -> String {
        let needs = &self.needs;
        self.commands.create(
            &self.options.topic,
            needs.partitions(),
            needs.replicas(),
            &needs.for_command(),
        )
    }

    fn suggest_creation(&self, setup: &mut Setup) {
        // Without a source, the replication factor is unknown.
        if !self.sources.is_empty() {
            setup.suggest(self.creation_command());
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
        let is_unknown = facts.config.cleanup_policy().is_unknown;
        if self.role == Role::Parked && is_unknown && self.options.park_retention.is_none() {
            setup.refuse(format!(
                "the retention of topic {name:?} cannot be read, so it may delete parked records; grant \
                 DescribeConfigs on it, or state its retention, even an unlimited one, with {}",
                Remedy::ParkRetention
            ));
            self.is_denied |= why_unchecked(log).map(kind_of) == Some(ErrorKind::Denied);
        }
        let misfits = self.needs.misfits(&facts);
        for misfit in &misfits {
            let mut problem = format!("topic {name:?} has {misfit}");
            if let Some(remedy) = self.needs.retention_remedy().filter(|_| misfit.is_time_limit()) {
                problem = format!("{problem}; {remedy}");
            }
            match misfit.severity {
                Severity::Refuse => setup.refuse(problem),
                Severity::Warn => setup.warn(problem),
                Severity::Adapted => setup.adapted(format!(
                    "{problem}; raise it if the brokers allow that; otherwise {}",
                    self.needs.cost_of_less()
                )),
            }
        }
        let fixable = misfits.into_iter().filter(|misfit| misfit.severity != Severity::Adapted);
        let changes: Properties = fixable.map(|misfit| (misfit.name, misfit.wanted)).collect();
        if !changes.is_empty() {
            setup.suggest(self.commands.alter(name, &changes));
        }
        if let Some((found, wanted)) = facts.replicas.zip(self.needs.replicas())
            && found < wanted
        {
            setup.warn(format!(
                "topic {name:?} has a replication factor of {found}, but its source has {wanted}; raise it with \
                 `kafka-reassign-partitions.sh`"
            ));
        }
        Ok(())
    }
}
