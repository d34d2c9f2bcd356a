//! Creates the folder or topics of a case, and deletes them afterwards.

use std::path::PathBuf;
use std::time::UNIX_EPOCH;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;

use crate::meter::Limits;
use crate::topic::Topic;

/// How much longer than the measured step any other step may take.
const SET_UP_FACTOR: u64 = 5;

// The options that all subcommands share.
#[derive(Debug, clap::Args)]
pub(crate) struct Environment {
    /// Cut a measurement off after this time; each set-up step gets five times as long
    #[arg(long, default_value_t = 120)]
    seconds_max: u32,
    /// Cut a process off when its RSS exceeds this
    #[arg(long, default_value_t = 6144)]
    rss_mib_max: u32,
    /// Kafka bootstrap servers; without them, the Kafka cases are skipped
    #[arg(long, env = "PROCESSION_KAFKA")]
    brokers: Option<String>,
    /// Where to create the file logs [default: benches/target/bench-data]
    #[arg(long, default_value = concat!(env!("CARGO_MANIFEST_DIR"), "/../target/bench-data"))]
    #[arg(hide_default_value = true)]
    dir: PathBuf,
}

/// A folder or topics that are deleted on drop.
pub(crate) struct Site {
    location: Location,
    _folder: Option<TempDir>,
    _topics: Vec<Topic>,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) enum Location {
    File(PathBuf),
    Kafka { brokers: String, topic: String, park_topic: Option<String> },
}

impl Environment {
    pub(crate) const fn has_brokers(&self) -> bool {
        self.brokers.is_some()
    }

    pub(crate) fn brokers(&self) -> Result<String> {
        self.brokers.clone().context("no Kafka broker; set `PROCESSION_KAFKA` or `--brokers`")
    }

    pub(crate) fn limits(&self) -> Limits {
        Limits { seconds: self.seconds_max.into(), rss_mib: self.rss_mib_max.into() }
    }

    pub(crate) fn set_up_limits(&self) -> Limits {
        Limits { seconds: u64::from(self.seconds_max) * SET_UP_FACTOR, ..self.limits() }
    }

    pub(crate) fn folder(&self) -> Result<Site> {
        let folder = std::fs::create_dir_all(&self.dir)
            .and_then(|()| TempDir::with_prefix_in("scale-", &self.dir))
            .with_context(|| format!("cannot create a folder in {}", self.dir.display()))?;
        let location = Location::File(folder.path().join("log"));
        Ok(Site { location, _folder: Some(folder), _topics: Vec::new() })
    }

    pub(crate) fn topics(
        &self,
        partitions: u32,
        park_partitions: Option<u32>,
        payload_bytes: usize,
    ) -> Result<Site> {
        let brokers = self.brokers()?;
        let name = format!("procession-scale-{}", UNIX_EPOCH.elapsed()?.as_micros());
        let create = |name, partitions| Topic::create(&brokers, name, partitions, payload_bytes);
        let park =
            park_partitions.map(|count| create(format!("{name}-park"), count)).transpose()?;
        let source = create(name, partitions)?;
        let park_topic = park.as_ref().map(|topic| topic.name().into());
        let location = Location::Kafka { brokers, topic: source.name().into(), park_topic };
        Ok(Site { location, _folder: None, _topics: park.into_iter().chain([source]).collect() })
    }
}

impl Site {
    pub(crate) const fn location(&self) -> &Location {
        &self.location
    }
}
