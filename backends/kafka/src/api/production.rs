//! Opens, creates and checks the topics that a subscription needs in production.

mod commands;
mod facts;
mod needs;

use std::sync::Arc;
use std::time::Instant;

use procession_core::production::{Past, Role, Setup};
use procession_core::{ConsumerBuilder, Error, ErrorKind};

use self::commands::Commands;
use self::facts::Facts;
use self::needs::{Needs, Severity};
use super::log::KafkaLog;
use crate::cluster::sleep_before_retry;
use crate::config::KafkaOptions;
use crate::support::spawn_blocking;

const ROLES: [Role; 3] = [Role::Parked, Role::Controls, Role::Progress];

impl KafkaLog {
    /// Like [`subscribe`](Self::subscribe), with the topics and the settings that a consumer needs in production.
    /// Later calls on the builder override the settings.
    ///
    /// ```no_run
    /// # use procession_core::{BoxError, Turn};
    /// # use procession_kafka::KafkaLog;
    /// # async fn bill(_: Turn) -> Result<(), BoxError> { Ok(()) }
    /// # async fn f() -> Result<(), BoxError> {
    /// let log = KafkaLog::connect("localhost:9092", "orders").await?;
    /// log.subscribe_for_production("billing").await?.concurrency(64).run(bill).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// It opens three topics with this log's brokers and credentials, and creates those that are missing. They are the
    /// topics of `procession init`, so the CLI finds them. Replicas may start at the same time.
    ///
    /// | Topic | Holds | Is created with |
    /// |---|---|---|
    /// | `billing-parked` | [Parked](procession_core::Policy::Park) keys | Unlimited retention, and room for the source's records |
    /// | `billing-controls` | An operator's [pauses and limits](ConsumerBuilder::controls) | Compaction |
    /// | `billing-progress` | The [progress](ConsumerBuilder::progress_overflow) of many stuck keys | A retention of 30 days, or the source's limit if that is longer |
    ///
    /// Each gets the source's replication factor, and its `min.insync.replicas` if the source overrides that.
    ///
    /// | Setting | Value |
    /// |---|---|
    /// | [`retry`](ConsumerBuilder::retry) | For up to 10 minutes |
    /// | [`on_exhausted`](ConsumerBuilder::on_exhausted) | Park the key. With another [`order`](ConsumerBuilder::order), set another policy |
    /// | [`circuit_breaker`](ConsumerBuilder::circuit_breaker) | On, so that an outage parks nothing |
    /// | [`turn_timeout`](ConsumerBuilder::turn_timeout) | 25 s |
    /// | [`drain_within`](ConsumerBuilder::drain_within) | 30 s |
    /// | [`absent_key`](ConsumerBuilder::absent_key) | Records without a key run in order within each partition |
    ///
    /// It logs each topic that it creates, as a warning if the subscription has committed before. It also warns of a
    /// setting that does not fit but loses no records, and of settings that it may not read.
    ///
    /// # Cancel safety
    /// If the future is dropped, some topics may have been created. The call can be repeated.
    ///
    /// # Errors
    /// [`Config`](ErrorKind::Config), with the commands for an administrator, if:
    /// - a topic is missing and this user may not create it, or the user may not read and write one;
    /// - a topic's settings would lose records, or the park topic holds other records;
    /// - the park topic is missing although the committed progress has parked keys.
    ///
    /// Otherwise those of [`connect_blocking`](KafkaOptions::connect_blocking).
    pub async fn subscribe_for_production(
        &self,
        name: impl Into<Arc<str>>,
    ) -> Result<ConsumerBuilder, Error> {
        let mut setup = Setup::new(name)?;
        let builder = self.subscribe(Arc::clone(setup.subscription()));
        let topics = self.set_up(&[], &mut setup).await?;
        let [parked, controls, progress] = setup.finish(topics)?;
        Ok(builder.for_production(parked).controls(controls).progress_overflow(progress))
    }

    /// Returns the park, controls and progress topics for this source and `others`, unless one cannot be opened. For
    /// `procession init`.
    #[doc(hidden)]
    pub async fn set_up(
        &self,
        others: &[Self],
        setup: &mut Setup,
    ) -> Result<Option<[Self; 3]>, Error> {
        let sources: Vec<_> = [self].into_iter().chain(others).collect();
        let mut facts = Vec::new();
        for source in &sources {
            if ROLES.iter().any(|role| role.log_name(setup.subscription()) == source.topic()) {
                return Err(setup.name_is_taken(source.topic()));
            }
            facts.push(Facts::read(source).await?);
        }
        let mut topics = Vec::new();
        for role in ROLES {
            let options = self.options().for_own_topic(role.log_name(setup.subscription()));
            let topic = Topic {
                role,
                needs: Needs::new(role, &facts),
                commands: Commands::new(&options),
                options,
                sources: &sources,
            };
            topics.extend(topic.set_up(setup).await?);
        }
        Ok(topics.try_into().ok())
    }
}

/// One of the subscription's own topics.
struct Topic<'a> {
    role: Role,
    options: KafkaOptions,
    needs: Needs,
    commands: Commands,
    sources: &'a [&'a KafkaLog],
}

enum Found {
    Open(KafkaLog),
    Missing,
    /// Brokers do not say whether such a topic exists.
    Denied,
}

impl Topic<'_> {
    async fn set_up(&self, setup: &mut Setup) -> Result<Option<KafkaLog>, Error> {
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
                setup.suggest(self.commands.create(&self.needs));
                setup.suggest(self.commands.allow());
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
            match source.store().progress(subscription).await {
                Ok(progress) => past = past.max(Past::of(progress.iter().flatten())),
                // An administrator's login may lack the group. A consumer still stops if parked keys are missing.
                Err(error) if error.kind() == ErrorKind::Denied => {}
                Err(error) => return Err(error),
            }
        }
        Ok(past)
    }

    async fn create(&self, past: Past, setup: &mut Setup) -> Result<Option<KafkaLog>, Error> {
        let (name, command) = (&self.options.topic, self.commands.create(&self.needs));
        if !setup.may_create(self.role, name, past, &command) {
            return Ok(None);
        }
        let mut options =
            self.options.clone().create(self.needs.partitions(), self.needs.replicas());
        for (name, value) in self.needs.properties() {
            options = options.topic_config(name, value);
        }
        match options.await {
            Ok(log) => {
                setup.add_created(self.role, name, past);
                Ok(Some(log))
            }
            Err(error) => {
                setup.add(self.role, name);
                setup.refuse(format!("cannot {error}"));
                setup.suggest(command);
                if error.kind() == ErrorKind::Denied {
                    setup.suggest(self.commands.allow());
                }
                Ok(None)
            }
        }
    }

    async fn check(&self, log: &KafkaLog, setup: &mut Setup) -> Result<(), Error> {
        let (name, facts) = (&self.options.topic, Facts::read(log).await?);
        if !facts.denied.is_empty() {
            let denied = facts.denied.join(" and ");
            setup.refuse(format!("this user lacks the permission {denied} on topic {name:?}"));
            setup.suggest(self.commands.allow());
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
            setup.suggest(self.commands.alter(&misfits));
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

/// Waits before a retry. Returns `false` if the deadline allows none.
async fn pause(deadline: Instant) -> Result<bool, Error> {
    spawn_blocking("wait for a topic", move || Ok(sleep_before_retry(deadline))).await
}
