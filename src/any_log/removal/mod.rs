//! Removes a subscription: its progress, its entries in its own logs, and those logs if nothing else uses them.

mod open_log;

use std::collections::BTreeSet;
use std::sync::Arc;

use procession_core::production::{OtherUser, Past, Role, Usage, read_usage, remove_entries};
use procession_core::{BoxFuture, Error, ErrorKind, LETTERS_SUBSCRIPTION};

pub use self::open_log::OpenLog;
use self::open_log::{delete, remove_progress};
use crate::AnyLog;

/// A request to remove a stopped subscription, from [`AnyLog::removal`].
///
/// It deletes the progress and the stored controls, and drops the parked records and dead letters. It looks for those
/// in the logs that [`subscribe_for_production`](AnyLog::subscribe_for_production) creates, and deletes each of these
/// logs unless another subscription writes or reads it. A subscription of the same name on another source is another
/// one. In a log that stays, the payloads remain until its retention removes them.
///
/// A subscription that has moved from a file or PostgreSQL log's store to a
/// [custom one](procession_core::ConsumerBuilder::store) keeps its letters and its logs.
///
/// ```no_run
/// # async fn f(log: procession::AnyLog) -> Result<(), procession::Error> {
/// let request = log.removal("billing");
/// for own in request.dry_run().await?.logs {
///     println!("{}: {} records would be dropped", own.name, own.letters);
/// }
/// request.execute().await?;
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
#[must_use = "call `dry_run` or `execute`"]
pub struct RemovalRequest {
    source: OpenLog,
    subscription: Arc<str>,
    park_logs: Vec<OpenLog>,
}

/// What the removal of a subscription does, or has done.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Removal {
    /// Whether it has progress in the source. If not, only its other entries are left.
    pub has_progress: bool,
    /// Whether it has moved to a custom store, so that its letters and its logs stay.
    pub has_custom_store: bool,
    /// Whether the progress has parked keys whose log was not found; see [`RemovalRequest::park_log`].
    pub lacks_park_log: bool,
    /// Its own logs.
    pub logs: Vec<RemovalLog>,
}

/// One of a subscription's own logs, in a [`Removal`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RemovalLog {
    /// Its folder, its topic or its name in the database.
    pub name: String,
    /// The subscription's keys that have parked records or dead letters.
    pub keys: u64,
    /// The number of those records, which never run.
    pub letters: u64,
    /// The stored pauses and limits that are removed from a Kafka topic.
    pub controls: u64,
    /// Why the log is not deleted, such as another subscription or a missing permission. `None` if it is.
    pub kept_because: Option<String>,
}

/// A removal, and how to carry it out.
struct Plan {
    /// `logs` has only those that cannot be read.
    removal: Removal,
    steps: Vec<Step>,
}

struct Step {
    role: Role,
    log: OpenLog,
    removes_entries: bool,
    report: RemovalLog,
}

struct Found {
    role: Role,
    log: OpenLog,
    usage: Usage,
}

impl RemovalRequest {
    procession_core::internal! {
        /// For the CLI, whose dry run takes no lock.
        pub fn new(source: impl Into<OpenLog>, subscription: impl Into<Arc<str>>) -> Self {
            Self { source: source.into(), subscription: subscription.into(), park_logs: Vec::new() }
        }
    }

    /// Adds a park or dead-letter log of the subscription that has another name or place, as an [`AnyLog`]. If it is
    /// deleted, its clones are closed.
    pub fn park_log(mut self, log: impl Into<OpenLog>) -> Self {
        self.park_logs.push(log.into());
        self
    }

    /// Returns what [`execute`](Self::execute) would do. It works while the subscription has members.
    ///
    /// # Cancel safety
    /// Cancel safe: it only reads.
    ///
    /// # Errors
    /// [`NotFound`](ErrorKind::NotFound) if there is nothing to remove, [`Unsupported`](ErrorKind::Unsupported) for a
    /// memory log, and the errors of the logs.
    pub async fn dry_run(&self) -> Result<Removal, Error> {
        let Plan { mut removal, steps } = self.plan(None).await?;
        removal.logs.extend(steps.into_iter().map(|step| step.report));
        Ok(removal)
    }

    /// Removes the subscription. This cannot be undone: if it runs again, it starts as a new one.
    ///
    /// # Cancel safety
    /// If the future is dropped or fails, a part may have been removed. The call can be repeated.
    ///
    /// # Errors
    /// Those of [`dry_run`](Self::dry_run), and [`Locked`](ErrorKind::Locked) while the subscription has members, in
    /// which case nothing has changed. A log that cannot be deleted is no error; see [`RemovalLog::kept_because`].
    pub async fn execute(&self) -> Result<Removal, Error> {
        self.execute_boxed().await
    }

    #[inline(never)]
    fn execute_boxed(&self) -> BoxFuture<'_, Result<Removal, Error>> {
        Box::pin(async move {
            let mut opened = Vec::new();
            let removed = self.remove(&mut opened).await;
            let mut closed = Ok(());
            for log in opened {
                closed = closed.and(log.close().await);
            }
            removed.and_then(|removal| closed.map(|()| removal))
        })
    }

    /// Adds the file logs that it opens for writing to `opened`.
    async fn remove(&self, opened: &mut Vec<AnyLog>) -> Result<Removal, Error> {
        let source = open_for_writing(&self.source, opened).await?;
        let request = Self { source: source.clone().into(), ..self.clone() };
        let Plan { mut removal, steps } = request.plan(Some(opened)).await?;
        // First, because this is refused while the subscription has members.
        remove_progress(&source, &self.subscription).await?;
        for step in steps.iter().filter(|step| step.removes_entries) {
            remove_entries(step.role, &step.log.log(), &self.subscription, &source).await?;
        }
        // The park log comes last: a repeated call recognises the others by it.
        for Step { log, mut report, .. } in steps.into_iter().rev() {
            if report.kept_because.is_none() {
                let deleted = delete(log.for_writing().await?).await;
                report.kept_because = deleted.err().map(|error| format!("cannot {error}"));
            }
            removal.logs.push(report);
        }
        removal.logs.reverse();
        Ok(removal)
    }

    /// With `opened`, it reads the logs through handles that can write, and so sees every record.
    #[inline(never)]
    fn plan<'a>(
        &'a self,
        opened: Option<&'a mut Vec<AnyLog>>,
    ) -> BoxFuture<'a, Result<Plan, Error>> {
        Box::pin(async move {
            if *self.subscription == *LETTERS_SUBSCRIPTION {
                let hint = "this subscription keeps the unfinished letters of the log; redrive those instead";
                return Err(self.error(ErrorKind::Config).with_hint(hint));
            }
            let offsets = self.source.offsets(&self.subscription).await?;
            let past = Past::of(offsets.all_progress().await?.iter().flatten());
            let mut removal = Removal {
                has_progress: past != Past::New,
                has_custom_store: offsets.has_custom_store().await?,
                lacks_park_log: false,
                logs: Vec::new(),
            };
            let mut steps = Vec::new();
            if !removal.has_custom_store {
                let found = self.find_logs(&mut removal.logs, opened).await?;
                let has_letters =
                    |found: &Found| found.role == Role::Parked && found.usage.has_own_records;
                removal.lacks_park_log = past == Past::HoldsKeys && !found.iter().any(has_letters);
                steps = self.steps(found, !removal.logs.is_empty()).await?;
            }
            let changes = |step: &Step| step.removes_entries || step.report.kept_because.is_none();
            if !removal.has_progress && !steps.iter().any(changes) {
                let hint = "it has no committed progress in this log; `procession status` lists those that do";
                return Err(self.error(ErrorKind::NotFound).with_hint(hint));
            }
            Ok(Plan { removal, steps })
        })
    }

    /// The logs that may be the subscription's. Those that this user may not read are added to `denied`.
    async fn find_logs(
        &self,
        denied: &mut Vec<RemovalLog>,
        mut opened: Option<&mut Vec<AnyLog>>,
    ) -> Result<Vec<Found>, Error> {
        let mut logs: Vec<_> =
            self.park_logs.iter().map(|log| (Role::Parked, log.clone())).collect();
        let mut deny = |name, error: Error| {
            if error.kind() != ErrorKind::Denied {
                return Err(error);
            }
            let kept_because = Some(format!("cannot {error}"));
            denied.push(RemovalLog { name, kept_because, ..RemovalLog::default() });
            Ok(())
        };
        for &role in self.source.roles() {
            let name = role.log_name(&self.subscription);
            match self.source.sibling(&name).await {
                Ok(log) => logs.extend(log.map(|log| (role, log))),
                Err(error) => deny(name, error)?,
            }
        }
        let source = self.source.log();
        let mut seen = BTreeSet::from([source.info().uuid]);
        let mut found = Vec::new();
        for (role, mut log) in logs {
            let info = log.log().info();
            if !seen.insert(info.uuid) {
                continue;
            }
            let mut usage = read_usage(role, &log.log(), &self.subscription, &*source).await;
            // Opening a log of other records for writing would run its recovery.
            if let (Some(opened), OpenLog::Reader(_)) = (opened.as_deref_mut(), &log)
                && usage
                    .as_ref()
                    .is_ok_and(|usage| usage.has_own_records || !usage.has_other_records)
            {
                log = open_for_writing(&log, opened).await?.into();
                usage = read_usage(role, &log.log(), &self.subscription, &*source).await;
            }
            match usage {
                Ok(usage) => found.push(Found { role, log, usage }),
                Err(error) => deny(info.name.clone(), error)?,
            }
        }
        Ok(found)
    }

    /// Decides what becomes of each log. `is_incomplete` says that some could not be read.
    async fn steps(&self, found: Vec<Found>, is_incomplete: bool) -> Result<Vec<Step>, Error> {
        // A consumer needs all of its logs, also those to which it has not written yet.
        let mut users = self.source.other_sources(&self.subscription).await?;
        let has_own_log = found.iter().any(|found| found.usage.has_own_records);
        if self.source.roles().len() > 1 {
            let name = Role::Parked.log_name(&self.subscription);
            let own_logs = found.iter().filter(|found| found.usage.has_own_records);
            let others = own_logs.flat_map(|found| &found.usage.others);
            users.extend(
                others.filter(|user| Role::Parked.log_name(&user.subscription) == name).cloned(),
            );
        }
        let has_other_sources = users.iter().any(|user| *user.subscription == *self.subscription);
        let mut steps = Vec::new();
        for Found { role, log, usage } in found {
            // An empty controls or progress topic is recognised only by the others.
            if !(usage.has_own_records || usage.is_empty && has_own_log && role != Role::Parked) {
                continue;
            }
            let shares_entries = role == Role::Controls && has_other_sources;
            let kept_because = match named(users.union(&usage.others)) {
                Some(user) => Some(format!("{user} uses it")),
                None if usage.has_other_records => Some("it has other records too".to_owned()),
                None if is_incomplete => {
                    Some("a log that cannot be read may show other users".to_owned())
                }
                None => reader_of(&log).await?,
            };
            let report = RemovalLog {
                name: log.log().info().name.clone(),
                keys: usage.keys,
                letters: usage.letters,
                controls: if shares_entries { 0 } else { usage.controls },
                kept_because,
            };
            steps.push(Step {
                role,
                log,
                removes_entries: usage.has_own_entries && !shares_entries,
                report,
            });
        }
        Ok(steps)
    }

    fn error(&self, kind: ErrorKind) -> Error {
        let source = self.source.log().info();
        let operation =
            format!("remove subscription {:?} of log {:?}", self.subscription, source.name);
        Error::new(kind, operation)
    }
}

async fn open_for_writing(log: &OpenLog, opened: &mut Vec<AnyLog>) -> Result<AnyLog, Error> {
    let writable = log.for_writing().await?;
    if matches!(log, OpenLog::Reader(_)) {
        opened.push(writable.clone());
    }
    Ok(writable)
}

/// One of the users, if possible with its source.
fn named<'a>(users: impl Iterator<Item = &'a OtherUser>) -> Option<&'a OtherUser> {
    users.min_by_key(|user| user.source.is_none())
}

/// Names a subscription that reads the log, such as one that sends alerts for parked records.
async fn reader_of(log: &OpenLog) -> Result<Option<String>, Error> {
    match log.readers().await {
        Ok(names) => Ok(names.first().map(|name| format!("subscription {name:?} reads it"))),
        Err(error) if error.kind() == ErrorKind::Denied => Ok(Some(format!("cannot {error}"))),
        Err(error) => Err(error),
    }
}
