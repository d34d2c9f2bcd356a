//! Runs one step of a case, alone in a process.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use procession::{ConsumerBuilder, FileLog, KafkaLog, Log, Producer};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::to_string;

use super::settings::Settings;
use super::workload::{PAYLOAD_BYTES, Workload};
use super::{backlog, live, outage};
use crate::child::append;
use crate::meter::{Limits, Measurement, Meter, in_child};
use crate::site::{Environment, Location, Site};

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Backend {
    File,
    Kafka,
}

/// The log of one case, which is deleted on drop.
pub(crate) struct Stage<'a> {
    environment: &'a Environment,
    site: Site,
    partitions: u32,
    workload: Workload,
    pub(crate) settings: Settings,
}

#[derive(Debug, Deserialize, Serialize)]
struct Job {
    location: Location,
    partitions: u32,
    workload: Workload,
    settings: Settings,
    step: Step,
    limits: Limits,
}

#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
enum Step {
    /// Appends this many of the records.
    Fill(u64),
    Backlog(backlog::Service),
    Live(live::Traffic),
    Outage(Duration),
}

impl<'a> Stage<'a> {
    pub(crate) fn empty(
        environment: &'a Environment,
        (backend, partitions): (Backend, u32),
        workload: Workload,
    ) -> Result<Self> {
        let site = match backend {
            Backend::File => environment.folder()?,
            Backend::Kafka => environment.topics(partitions, Some(1), PAYLOAD_BYTES)?,
        };
        Ok(Self { environment, site, partitions, workload, settings: Settings::default() })
    }

    pub(crate) fn filled(
        environment: &'a Environment,
        log: (Backend, u32),
        workload: Workload,
    ) -> Result<Self> {
        let stage = Self::empty(environment, log, workload)?;
        stage.fill(workload.records())?;
        Ok(stage)
    }

    pub(crate) fn fill(&self, records: u64) -> Result<()> {
        let filled = self.run::<Measurement>(Step::Fill(records), self.environment.set_up_limits());
        filled.map(drop).context("filling the log")
    }

    pub(crate) const fn location(&self) -> &Location {
        self.site.location()
    }

    pub(crate) fn backlog(&self, service: backlog::Service) -> Result<backlog::Report> {
        self.run(Step::Backlog(service), self.environment.limits())
    }

    pub(crate) fn live(&self, traffic: live::Traffic) -> Result<live::Report> {
        self.run(Step::Live(traffic), self.limits_after(traffic.duration))
    }

    pub(crate) fn outage(&self, duration: Duration) -> Result<outage::Report> {
        self.run(Step::Outage(duration), self.limits_after(duration))
    }

    fn limits_after(&self, planned: Duration) -> Limits {
        let limits = self.environment.limits();
        Limits { seconds: limits.seconds + planned.as_secs(), ..limits }
    }

    fn run<R: DeserializeOwned>(&self, step: Step, limits: Limits) -> Result<R> {
        let (location, partitions) = (self.location().clone(), self.partitions);
        let (workload, settings) = (self.workload, self.settings);
        let job = Job { location, partitions, workload, settings, step, limits };
        let line = in_child(&["isolation"], &job)?;
        if let Ok(Measurement { cut_off: Some(limit), .. }) = serde_json::from_str(&line) {
            bail!("cut off at {limit}");
        }
        Ok(serde_json::from_str(&line)?)
    }
}

/// Runs the step that `job` describes, and prints its report.
pub(crate) fn run_child(job: &str) -> Result<()> {
    let job: Job = serde_json::from_str(job)?;
    let meter = Meter::start(job.limits)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build()?;
    println!("{}", runtime.block_on(open_and_run(&job, &meter))?);
    Ok(())
}

async fn open_and_run(job: &Job, meter: &Meter) -> Result<String> {
    let subscription = format!("measured-{}", std::process::id());
    match &job.location {
        Location::File(path) => {
            let log = FileLog::open(path).partitions(job.partitions).await?;
            meter.file_log_opened()?;
            let report =
                step(job, Arc::new(log.clone()), log.subscribe(subscription), meter).await?;
            log.close().await?;
            Ok(report)
        }
        Location::Kafka { brokers, topic, .. } => {
            let log = KafkaLog::connect(brokers, topic).await?;
            let builder = log.subscribe(format!("{topic}-{subscription}"));
            step(job, Arc::new(log), builder, meter).await
        }
    }
}

async fn step(
    job: &Job,
    log: Arc<dyn Log>,
    builder: ConsumerBuilder,
    meter: &Meter,
) -> Result<String> {
    let (workload, mut builder) = (job.workload, job.settings.apply(builder));
    if job.settings.overflow {
        builder = builder.progress_overflow(second_log(&job.location).await?);
    }
    Ok(match job.step {
        Step::Fill(count) => {
            let keys = workload.keys(&log.info());
            let records = (0..count).map(|i| workload.record(&keys, i, Duration::ZERO));
            to_string(&append(Producer::new(log), records, PAYLOAD_BYTES, meter).await?)
        }
        Step::Backlog(service) => {
            to_string(&backlog::run(builder, workload, service, meter).await?)
        }
        Step::Live(traffic) => to_string(&live::run(log, builder, workload, traffic).await?),
        Step::Outage(duration) => {
            let park_log = second_log(&job.location).await?;
            to_string(&outage::run(builder, park_log, workload, duration).await?)
        }
    }?)
}

async fn second_log(location: &Location) -> Result<Arc<dyn Log>> {
    Ok(match location {
        Location::File(path) => Arc::new(FileLog::open(path.with_file_name("parked")).await?),
        Location::Kafka { brokers, park_topic, .. } => {
            let topic = park_topic.as_ref().context("the case has no park topic")?;
            Arc::new(KafkaLog::connect(brokers, topic).await?)
        }
    })
}
