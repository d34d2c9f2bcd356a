//! Creates and checks the topics of a subscription.

use std::collections::HashMap;
use std::num::NonZeroU32;

use procession::{ErrorKind, KafkaLog, Log};

use super::Args;
use super::report::{Report, Role, name_is_taken};
use crate::error::CliError;
use crate::location::{Location, beside, kafka_options, split_topics};
use crate::output::names::shell_word;
use crate::output::note;

const SIZE: &str = "max.message.bytes";
const IN_SYNC: &str = "min.insync.replicas";
/// The brokers' default of [`SIZE`].
const SIZE_DEFAULT: i64 = 1_048_588;
/// Room for the headers of a parked record, and for a record of progress.
const HEADROOM: i64 = 64 << 10;
/// Hosted services charge for partitions, and little is parked.
const PARK_PARTITIONS_MAX: NonZeroU32 = NonZeroU32::new(8).unwrap();

pub(super) async fn set_up(
    args: &Args,
    brokers: &str,
    report: &mut Report,
) -> Result<(), CliError> {
    let roles = [Role::Parked, Role::Controls, Role::Progress];
    let mut sources = Sources { partitions: NonZeroU32::MIN, replicas: 1, in_sync: 1, bytes: 0 };
    for at in split_topics(&args.log.location) {
        if roles.iter().any(|it| beside(&at, &args.name_of(*it)) == at) {
            return Err(name_is_taken(&at));
        }
        if let Location::Kafka { topic, .. } = &at {
            sources.add(&open_source(args, brokers, topic).await?)?;
        }
    }
    for role in roles {
        Topic { args, brokers, sources: &sources, role, name: args.name_of(role) }
            .set_up(report)
            .await?;
    }
    Ok(())
}

async fn open_source(args: &Args, brokers: &str, topic: &str) -> Result<KafkaLog, CliError> {
    kafka_options(brokers, topic, &args.log.client)?.await.map_err(|error| match error.kind() {
        ErrorKind::NotFound => format!(
            "source topic {topic:?} does not exist at {brokers}, and `init` does not create source topics; correct \
             the name, or create it with `kafka-topics.sh --create` and run `init` again"
        )
        .into(),
        _ => error.into(),
    })
}

/// The highest settings among the source topics, so that a parked record is as durable as it was in its source.
struct Sources {
    partitions: NonZeroU32,
    replicas: u16,
    in_sync: i64,
    bytes: i64,
}

impl Sources {
    fn add(&mut self, log: &KafkaLog) -> Result<(), CliError> {
        let found = properties(log, "assuming the default size of its records")?;
        let number = |name| found.get(name).and_then(|it| it.parse().ok());
        self.partitions = self.partitions.max(log.info().partitions);
        self.replicas = self.replicas.max(log.replicas()?);
        self.in_sync = self.in_sync.max(number(IN_SYNC).unwrap_or(1)).min(self.replicas.into());
        self.bytes = self.bytes.max(number(SIZE).unwrap_or(SIZE_DEFAULT));
        Ok(())
    }
}

struct Topic<'a> {
    args: &'a Args,
    brokers: &'a str,
    sources: &'a Sources,
    role: Role,
    name: String,
}

impl Topic<'_> {
    async fn set_up(&self, report: &mut Report) -> Result<(), CliError> {
        let at = beside(&self.args.log.location, &self.name);
        let mut options = kafka_options(self.brokers, &self.name, &self.args.log.client)?;
        match options.clone().await {
            Ok(log) => {
                report.add(self.role, &at, false);
                if self.role == Role::Parked {
                    report.check_content(&at, &log).await;
                }
                return self.check(&log, report);
            }
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) if error.kind() == ErrorKind::Denied => {
                report.problems.push(format!(
                    "this user needs Read, Write and DescribeConfigs on topic {:?}",
                    self.name
                ));
            }
            Err(error) => return Err(error.into()),
        }
        let (partitions, replicas) = (self.partitions(), self.sources.replicas);
        let mut words = vec![format!(
            "--create --if-not-exists --partitions {partitions} --replication-factor {replicas}"
        )];
        for (name, value) in self.settings() {
            words.push(format!("--config {name}={value}"));
            options = options.topic_config(name, value);
        }
        let created = options.create(partitions, replicas).await;
        report.add(self.role, &at, created.is_ok());
        if let Err(error) = created {
            report.problems.push(format!("cannot {error}"));
            report.commands.push(self.command("kafka-topics.sh", &words.join(" ")));
        }
        Ok(())
    }

    fn partitions(&self) -> NonZeroU32 {
        match self.role {
            Role::Parked => self.sources.partitions.min(PARK_PARTITIONS_MAX),
            Role::Controls | Role::Progress => NonZeroU32::MIN,
        }
    }

    fn settings(&self) -> Vec<(&'static str, String)> {
        let cleanup: &[_] = match self.role {
            Role::Controls => &[("cleanup.policy", "compact")],
            Role::Parked | Role::Progress => {
                &[("cleanup.policy", "delete"), ("retention.ms", "-1"), ("retention.bytes", "-1")]
            }
        };
        let mut all = Vec::from_iter(cleanup.iter().map(|&(name, value)| (name, value.to_owned())));
        if self.role == Role::Parked {
            all.push((SIZE, (self.sources.bytes + HEADROOM).min(i32::MAX.into()).to_string()));
        }
        if self.sources.in_sync > 1 {
            all.push((IN_SYNC, self.sources.in_sync.to_string()));
        }
        all
    }

    /// Reports every setting of an existing topic that does not fit.
    fn check(&self, log: &KafkaLog, report: &mut Report) -> Result<(), CliError> {
        let (topic, found) = (&self.name, properties(log, "its settings are not checked")?);
        let number = |name: &str| found.get(name).and_then(|it| it.parse::<i64>().ok());
        let is_unlimited = |name| number(name).is_some_and(|it| it < 0 || it == i64::MAX);
        let keeps_all = is_unlimited("retention.ms") && is_unlimited("retention.bytes");
        let (mut settings, mut changes) = (self.settings(), Vec::new());
        if self.role == Role::Progress {
            settings.push((SIZE, HEADROOM.to_string()));
        }
        for (name, wanted) in settings {
            let Some(value) = found.get(name) else { continue };
            let fits = match name {
                "cleanup.policy" => *value == wanted || self.role == Role::Controls && keeps_all,
                SIZE | IN_SYNC => number(name) >= wanted.parse().ok(),
                _ => is_unlimited(name),
            };
            if !fits {
                report
                    .problems
                    .push(format!("topic {topic:?} has {name}={value}, but needs {wanted}"));
                changes.push(format!("{name}={wanted}"));
            }
        }
        if !changes.is_empty() {
            report.commands.push(self.command(
                "kafka-configs.sh",
                &format!("--alter --add-config {}", changes.join(",")),
            ));
        }
        let (replicas, wanted) = (log.replicas()?, self.sources.replicas);
        if replicas < wanted {
            report.problems.push(format!(
                "topic {topic:?} has a replication factor of {replicas}, but its source has {wanted}; raise it with \
                 `kafka-reassign-partitions.sh`"
            ));
        }
        Ok(())
    }

    fn command(&self, tool: &str, action: &str) -> String {
        let login = if self.args.log.client.has_properties() {
            " --command-config admin.properties"
        } else {
            ""
        };
        format!(
            "{tool} --bootstrap-server {}{login} --topic {} {action}",
            shell_word(self.brokers),
            self.name
        )
    }
}

/// The topic's properties. If they cannot be read, prints a note that ends with `otherwise`, and returns none.
fn properties(log: &KafkaLog, otherwise: &str) -> Result<HashMap<String, String>, CliError> {
    match log.topic_properties() {
        Err(error) if error.kind() != ErrorKind::Timeout => {
            note(&format!(
                "cannot {error}; this requires the DescribeConfigs permission; {otherwise}"
            ));
            Ok(HashMap::new())
        }
        found => Ok(found?),
    }
}
