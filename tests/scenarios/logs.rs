//! Opens the source log and the dead-letter log on each backend.

use std::path::Path;
use std::sync::Arc;

use procession::dead_letter::LETTER_HEADER;
use procession::file::OpenOptions;
use procession::offsets::SubscriptionOffsets;
use procession::{
    Budget, Commit, ConsumerBuilder, Epoch, Error, FileLog, Key, Log, Offset, OffsetStore,
    Partition, Producer, Want,
};
use procession_sim::Machine;

use crate::scenario::{Feature, Scenario};

const SUBSCRIPTION: &str = "billing";
/// The size limit of the progress, with an overflow log.
pub(crate) const PROGRESS_BYTES_MAX: usize = 256;

/// One process's handles.
#[derive(Clone)]
pub(crate) struct Logs {
    pub(crate) source: Arc<dyn Log>,
    pub(crate) letters: Arc<dyn Log>,
    pub(crate) overflow: Option<FileLog>,
    pub(crate) outputs: Option<Arc<dyn Log>>,
    pub(crate) producer: Producer,
    pub(crate) offsets: SubscriptionOffsets,
    pub(crate) subscribe: Arc<dyn Fn() -> ConsumerBuilder + Send + Sync>,
    /// The source, if it is a file log.
    pub(crate) file: Option<FileLog>,
}

impl Logs {
    pub(crate) fn simulated(scenario: &Scenario, machine: &mut Machine) -> Result<Self, Error> {
        let [source, letters] = file_options(scenario, Path::new("/"));
        let logs = Self::of_files(machine.open(source)?, machine.open(letters)?);
        let overflow = overflow_options(scenario, Path::new("/")).map(|it| machine.open(it));
        let options = FileLog::open("/outputs").partitions(2).progress_bytes(16 << 10);
        let options = options.segment_bytes(256 << 10).record_bytes_max(4 << 10);
        let outputs = scenario.has(Feature::Outputs).then(|| machine.open(options)).transpose()?;
        let outputs = outputs.map(|log| Arc::new(log) as _);
        Ok(Self { overflow: overflow.transpose()?, outputs, ..logs })
    }

    pub(crate) async fn open(scenario: &Scenario, folder: &Path) -> Result<Self, Error> {
        #[cfg(feature = "kafka")]
        if scenario.has(Feature::Kafka) {
            return Self::on_kafka(scenario).await;
        }
        #[cfg(feature = "postgres")]
        if scenario.has(Feature::Postgres) {
            return Self::on_postgres(scenario).await;
        }
        let [source, letters] = file_options(scenario, folder);
        Ok(if scenario.has(Feature::Sharing) {
            // No lease ends, however slow the machine is.
            let long = std::time::Duration::from_secs(600);
            let shared = |options: OpenOptions| options.shared().lease(long).timeout(long);
            Self::of_files(shared(source).await?, shared(letters).await?)
        } else {
            let mut logs = Self::of_files(source.await?, letters.await?);
            if let Some(options) = overflow_options(scenario, folder) {
                logs.overflow = Some(options.await?);
            }
            logs
        })
    }

    /// A few keys cannot fill the progress. So this adds a mark that consumers preserve, and that leaves little room.
    pub(crate) async fn pad_progress(&self, scenario: &Scenario) -> Result<(), Error> {
        let Some(source) = self.file.as_ref().filter(|_| self.overflow.is_some()) else {
            return Ok(());
        };
        let length = PROGRESS_BYTES_MAX - 6 - scenario.seed as usize % 20;
        // The tag, and a length of two bytes.
        let mark = [vec![200, length as u8, 1], vec![0; length]].concat();
        for partition in (0..source.readable_partitions().get()).map(Partition::new) {
            let key = Key { subscription: SUBSCRIPTION.into(), log: source.info().uuid, partition };
            let start = (partition.get() < scenario.partitions).then_some(Offset::ZERO);
            let claimed = source.store().claim(&key, Epoch::FIRST, start).await?;
            if let Some((epoch, mut progress)) = claimed.filter(|it| !it.1.marks.ends_with(&mark)) {
                progress.marks = [&progress.marks[..], &mark].concat().into();
                source.store().commit(&[Commit { key: &key, epoch, progress: &progress }]).await?;
            }
        }
        Ok(())
    }

    /// Whether a claim has found a summary of unfinished dead letters.
    pub(crate) async fn has_claim_after_summary(&self) -> Result<bool, Error> {
        let max = Budget::new(4096, 1 << 20);
        let wants =
            [0, 1].map(|it| Want { partition: Partition::new(it), from: Offset::ZERO, max });
        let chunks = self.letters.read(&wants, max).await?;
        let mut summarized = Vec::new();
        Ok(chunks.iter().flat_map(|chunk| &chunk.records).any(|stored| {
            let header =
                std::str::from_utf8(stored.headers().get(LETTER_HEADER).unwrap_or_default());
            let header = header.unwrap_or_default();
            let field = |name| header.split(' ').find_map(|it| it.strip_prefix(name));
            if field("summary=").is_some() && field("from=") != field("below=") {
                summarized.push(field("partition="));
            }
            header.starts_with("claimed") && summarized.contains(&field("partition="))
        }))
    }

    fn of_files(source: FileLog, letters: FileLog) -> Self {
        Self {
            source: Arc::new(source.clone()),
            letters: Arc::new(letters),
            overflow: None,
            outputs: None,
            producer: source.producer(),
            offsets: source.offsets(SUBSCRIPTION),
            file: Some(source.clone()),
            subscribe: Arc::new(move || source.subscribe(SUBSCRIPTION)),
        }
    }

    #[cfg(feature = "postgres")]
    async fn on_postgres(scenario: &Scenario) -> Result<Self, Error> {
        let server = std::env::var("PROCESSION_POSTGRES").expect("run under scripts/postgres");
        let name = format!("scenario_{}_{:x}", scenario.seed, fastrand::u64(..));
        let mut url = format!("{server}?log={name}");
        if std::env::var_os("PROCESSION_MIGRATED").is_some() {
            create_released(&server, &name, scenario.partitions);
            url = format!("{server}?options=-csearch_path%3D{name}&log={name}");
        }
        let connect = |url: &str| procession::PostgresLog::connect(url);
        let source = connect(&url).partitions(scenario.partitions).await?;
        Ok(Self {
            source: Arc::new(source.clone()),
            letters: Arc::new(connect(&format!("{url}-letters")).partitions(2).await?),
            outputs: match scenario.has(Feature::Outputs) {
                true => Some(Arc::new(connect(&format!("{url}-outputs")).partitions(2).await?)),
                false => None,
            },
            producer: source.producer(),
            offsets: source.offsets(SUBSCRIPTION),
            overflow: None,
            file: None,
            subscribe: Arc::new(move || source.subscribe(SUBSCRIPTION)),
        })
    }

    #[cfg(feature = "kafka")]
    async fn on_kafka(scenario: &Scenario) -> Result<Self, Error> {
        let brokers = std::env::var("PROCESSION_KAFKA").expect("run under scripts/kafka");
        let name = format!("scenario-{}-{:x}", scenario.seed, fastrand::u64(..));
        let topic = |name: String, partitions: u32| {
            procession::KafkaLog::connect(&brokers, name)
                .create(partitions.try_into().expect("at least one partition"), 1)
                .topic_config("retention.ms", "-1")
                .set("heartbeat.interval.ms", "100")
                .set("topic.metadata.refresh.interval.ms", "500")
        };
        let source = topic(name.clone(), scenario.partitions).await?;
        let controls = match scenario.has(Feature::StoredControls) {
            true => Some(topic(format!("{name}-controls"), 1).await?),
            false => None,
        };
        Ok(Self {
            source: Arc::new(source.clone()),
            letters: Arc::new(topic(format!("{name}-letters"), 2).await?),
            outputs: match scenario.has(Feature::Outputs) {
                true => Some(Arc::new(topic(format!("{name}-outputs"), 2).await?)),
                false => None,
            },
            producer: source.producer(),
            offsets: source.offsets(name.as_str()),
            overflow: None,
            file: None,
            subscribe: Arc::new(move || match &controls {
                Some(log) => source.subscribe(name.as_str()).controls(log.clone()),
                None => source.subscribe(name.as_str()),
            }),
        })
    }
}

fn overflow_options(scenario: &Scenario, folder: &Path) -> Option<OpenOptions> {
    let options = FileLog::open(folder.join("overflow")).partitions(2).progress_bytes(16 << 10);
    let options = options.segment_bytes(256 << 10).record_bytes_max(32 << 10);
    scenario.has(Feature::Overflow).then_some(options)
}

fn file_options(scenario: &Scenario, folder: &Path) -> [OpenOptions; 2] {
    // A shared log keeps the receipts for a takeover in a part of each segment.
    let segment_bytes = if scenario.has(Feature::Sharing) { 2 << 20 } else { 32 << 10 };
    let open = |name| {
        let options = FileLog::open(folder.join(name)).progress_bytes(16 << 10);
        options.segment_bytes(segment_bytes).record_bytes_max(4 << 10)
    };
    let mut source = open("source").partitions(scenario.partitions);
    if scenario.has(Feature::Retention) {
        source = source.segment_bytes(8 << 10).record_bytes_max(1 << 10).retain_bytes(8 << 10);
    }
    [source, open("letters").partitions(2)]
}

/// Creates the schema `name`, with the tables of release 1160061 and the log `name`.
#[cfg(feature = "postgres")]
fn create_released(server: &str, name: &str, partitions: u32) {
    let mut psql = std::process::Command::new("psql");
    psql.args([server, "-1", "-c", &format!("CREATE SCHEMA {name}; SET search_path = {name}")]);
    for migration in &procession::postgres::migrations()[..3] {
        psql.args(["-c", migration.sql]);
    }
    psql.args(["-c", &format!("SELECT procession_log_create('{name}', {partitions})")]);
    let output = psql.output().expect("psql is installed");
    assert!(output.status.success(), "{output:?}");
}
