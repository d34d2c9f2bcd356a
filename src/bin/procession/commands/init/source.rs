//! Opens or creates the source, and lets its backend set up the subscription's own logs.

use std::path::Path;

use procession::backend::CleanupPolicy;
use procession::{Error, ErrorKind, FileLog};
use procession_core::production::{Role, Setup};

use super::Args;
use crate::error::CliError;
use crate::location::{Location, beside_source};
use crate::output::info;
use crate::output::names::shell_word;

pub(super) async fn set_up(args: &Args, setup: &mut Setup) -> Result<(), CliError> {
    let log = &args.log;
    let park_name = Role::Parked.log_name(setup.subscription());
    let (source_limits, park_limits) = match &log.location {
        Location::File(path) => set_up_folder(path, &park_name, setup).await?,
        #[cfg(feature = "postgres")]
        Location::Postgres(url) => set_up_database(&url.0, log, &park_name, setup).await?,
        #[cfg(feature = "kafka")]
        Location::Kafka { brokers, .. } => return set_up_topics(brokers, args, setup).await,
        // This build lacks the backend, and the error names the missing feature.
        #[cfg(not(all(feature = "kafka", feature = "postgres")))]
        _ => return log.read().await.map(drop),
    };
    note_if_unlimited(&log.location, source_limits);
    if let Some(limits) = park_limits {
        note_if_unlimited(&beside_source(&log.location, &park_name), limits);
    }
    Ok(())
}

/// The retention of the source, and of the park log if it exists.
type Limits = (CleanupPolicy, Option<CleanupPolicy>);

async fn set_up_folder(path: &Path, park_name: &str, setup: &mut Setup) -> Result<Limits, Error> {
    let source = match FileLog::open(path).read_only().await {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            FileLog::open(path).await?.close().await?;
            info(&format!("created {}", path.display()));
            FileLog::open(path).read_only().await?
        }
        source => source?,
    };
    let parked = source.park_log(park_name, setup).await?;
    Ok((source.stored_limits()?, parked.map(|it| it.stored_limits()).transpose()?))
}

#[cfg(feature = "postgres")]
async fn set_up_database(
    url: &str,
    log: &crate::location::LogArgs,
    park_name: &str,
    setup: &mut Setup,
) -> Result<Limits, Error> {
    use procession::{Log, PostgresLog};

    let source = match PostgresLog::connect(url).must_exist().await {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            procession_postgres::setup::refuse_second_installation(url).await?;
            let source = PostgresLog::connect(url).await?;
            info(&format!("created {}", log.location));
            source
        }
        source => source?,
    };
    let parked = source.park_log(park_name, setup).await?;
    Ok((source.cleanup_policy(), parked.map(|it| it.cleanup_policy())))
}

#[cfg(feature = "kafka")]
async fn set_up_topics(brokers: &str, args: &Args, setup: &mut Setup) -> Result<(), CliError> {
    use crate::location::kafka_options;

    let mut sources = Vec::new();
    let topics = args.log.topics();
    for topic in &topics {
        let mut options = kafka_options(brokers, topic, &args.log.client)?;
        if let Some(time) = args.park_retention {
            options = options.park_retention(time);
        }
        match options.clone().await {
            Err(error) if error.kind() == ErrorKind::Denied => {
                let names = Role::ALL.map(|role| (role, role.log_name(setup.subscription())));
                options.check_own_topics(&[], &topics, &names, false, setup).await?;
                return Ok(());
            }
            Err(error) if error.kind() == ErrorKind::NotFound => {
                return Err(format!(
                    "source topic {topic:?} does not exist at {brokers}, and `init` does not create source topics; \
                     correct the name, or create it with `kafka-topics.sh --create` and run `init` again"
                )
                .into());
            }
            source => sources.push(source?),
        }
    }
    let (first, others) = sources.split_first().ok_or("name a source topic")?;
    first.set_up(others, setup).await?;
    Ok(())
}

fn note_if_unlimited(log: &Location, limits: CleanupPolicy) {
    if limits.retain_for.is_none() && limits.retain_bytes.is_none() {
        info(&format!(
            "{log} keeps every record; to delete finished ones, run: procession retention {} --retain-for 7d",
            shell_word(&log.to_string())
        ));
    }
}
