//! Methods of `FileLog` for producers, subscriptions and retention.

use std::any::Any;
use std::sync::Arc;

use futures::channel::oneshot;
use procession_core::{
    BackendParts, ConsumerBuilder, Error, ErrorKind, OffsetStore, Producer, SubscriptionOffsets,
};

use super::controls::FileControls;
use super::guests::Guest;
use super::log::{Backend, FileLog};
use crate::append::enlist;
use crate::requests::progress::ProgressRequest;
use crate::retention::report::{SubscriptionState, Trimmed};

impl FileLog {
    /// Deletes the deduplication state of the producer `name`; its records stay in the log. Returns
    /// whether the producer existed. Use it when the log has reached its [limit of
    /// producers](Self::producer_names). If the name enlists again it is a new producer, and
    /// records that it resends are stored again.
    ///
    /// # Durability
    /// The change is synced when this returns.
    ///
    /// # Errors
    /// - [`Full`](ErrorKind::Full): the disk is full
    /// - [`Poisoned`](ErrorKind::Poisoned): a write or sync failed
    /// - [`Closed`](ErrorKind::Closed): the log is closed
    ///
    /// # Cancel safety
    /// Once polled, the change may take effect even if the future is dropped.
    pub async fn forget_producer(&self, name: &str) -> Result<bool, Error> {
        match self.backend() {
            Backend::Local(log) => enlist::forget(&log.handles.appender, name).await,
            Backend::Shared(log) => log.forget_producer(name).await,
        }
    }

    /// The names of the enlisted producers, sorted.
    ///
    /// A log holds at most 1,000 producers, or fewer with segments below 4 MiB. At the limit,
    /// enlisting fails with [`Full`](ErrorKind::Full) until one is
    /// [forgotten](Self::forget_producer). The receipts of each producer's last 1,024 records are
    /// cached, in at most 40 MB in total. After a reopen the cache may be smaller: its stored form
    /// is limited to a sixteenth of a segment.
    ///
    /// A [shared](crate::OpenOptions::shared) handle that has sent records is listed as `.client-` and a number until
    /// it is closed. On such a handle the call blocks for the primary's answer, and logs a warning and returns nothing
    /// if there is none.
    #[must_use]
    pub fn producer_names(&self) -> Vec<String> {
        match self.backend() {
            Backend::Local(log) => {
                log.handles.appender.with_queue(|queue| queue.producers().names())
            }
            Backend::Shared(log) => log.producer_names(),
        }
    }

    /// Creates a producer with default settings. Use [`Producer::builder`] to change them or to set
    /// a producer id.
    ///
    /// A producer with an id is idempotent. Records with consecutive numbers can be sent again,
    /// even after a crash, and each is stored once. Database row ids have gaps, so they do not qualify:
    ///
    /// ```
    /// # let folder = tempfile::tempdir().unwrap();
    /// # let path = folder.path().join("permits");
    /// use procession_core::{ErrorKind, Log, Position, Producer, Record};
    /// use procession_file::FileLog;
    /// # futures::executor::block_on(async {
    /// let rows = ["submitted", "checked", "granted"];
    /// let log = FileLog::open(&path).partitions(1).await?;
    /// let producer = Producer::builder(log.clone()).id("permit-office").build().await?;
    /// for (row, state) in rows.iter().enumerate().take(2) {
    ///     producer.send_as(row as u64, Record::new("case-10011", *state)).await?;
    /// }
    /// // The process is killed before it marks the second row as sent.
    /// # drop((producer, log));
    /// let log = FileLog::open(&path).partitions(1).await?;
    /// let producer = Producer::builder(log.clone()).id("permit-office").build().await?;
    /// for (row, state) in rows.iter().enumerate().skip(1) {
    ///     match producer.send_as(row as u64, Record::new("case-10011", *state)).await {
    ///         Ok(receipt) => println!("row {row} is stored at {}", receipt.offset),
    ///         // Already stored, but the receipt is no longer cached.
    ///         Err(error) if error.kind() == ErrorKind::Repeated => println!("row {row} is stored"),
    ///         Err(error) => return Err(error.into()),
    ///     }
    /// }
    /// assert_eq!(log.ends(Position::End).await?[0].get(), 3, "each row is stored once");
    /// # Ok::<_, Box<dyn std::error::Error>>(()) }).unwrap();
    /// ```
    #[must_use]
    pub fn producer(&self) -> Producer {
        Producer::new(self.clone())
    }

    /// Starts building a consumer for the subscription `name`, whose progress is kept in the log's
    /// own store. Consumers of one subscription that run at the same time share its partitions; see
    /// [`LocalMembership`](procession_core::LocalMembership). That includes the consumers of other processes that
    /// [share](crate::OpenOptions::shared) the log.
    pub fn subscribe(&self, name: impl Into<Arc<str>>) -> ConsumerBuilder {
        let name = name.into();
        let parts = BackendParts::new()
            .controls(FileControls::new(self, &name))
            .own_store(|_, _| false)
            .copies_progress(own_store);
        let builder = ConsumerBuilder::new(name, self.clone(), self.store()).backend(parts);
        match self.backend() {
            Backend::Local(log) => builder.membership(log.handles.membership.clone()),
            Backend::Shared(log) => builder.membership(log.membership()),
        }
    }

    /// Reads and changes the progress of the subscription `name` in the log's own store: seek or skip. Changes are
    /// refused while a consumer from [`subscribe`](Self::subscribe) runs, and are synced when they return. They are
    /// also refused if it last ran with a [custom store](ConsumerBuilder::store).
    #[must_use]
    pub fn offsets(&self, name: impl Into<Arc<str>>) -> SubscriptionOffsets {
        let offsets =
            SubscriptionOffsets::new(name, self.clone(), self.operator_store()).own_store();
        match self.backend() {
            Backend::Local(log) => offsets.membership(log.handles.membership.clone()),
            Backend::Shared(_) => offsets,
        }
    }

    /// Runs retention now, and reports what it removed and which subscriptions pin segments.
    /// Retention also runs in the background. Nothing is removed unless
    /// [`retain_bytes`](crate::OpenOptions::retain_bytes) or
    /// [`retain_for`](crate::OpenOptions::retain_for) is set.
    ///
    /// # Durability
    /// The removal is synced before any file is deleted. Files left by a crash are deleted at the
    /// next open.
    ///
    /// # Errors
    /// - [`Poisoned`](ErrorKind::Poisoned): a write to the progress store failed
    /// - [`Full`](ErrorKind::Full): the progress store must grow, and the disk is full
    /// - [`Closed`](ErrorKind::Closed): the log is closed
    /// - An I/O error from deleting a file: the segment is still removed from the log, and its file
    ///   is deleted at the next open
    ///
    /// # Cancel safety
    /// Once polled, retention runs even if the future is dropped.
    pub async fn trim(&self) -> Result<Trimmed, Error> {
        let handles = match self.backend() {
            Backend::Local(log) => &log.handles,
            Backend::Shared(log) => return log.trim().await,
        };
        let (reply, response) = oneshot::channel();
        handles.maintenance.trim(reply);
        response.await.unwrap_or_else(|_| {
            let operation = format!("trim log \"{}\"", handles.stream.info.name);
            Err(Error::new(ErrorKind::Closed, operation))
        })
    }

    /// Lists the subscriptions that have progress in this log, sorted by name, with their lag and
    /// the segments that they pin.
    ///
    /// ```
    /// # use procession_core::*;
    /// # use procession_file::FileLog;
    /// # let folder = tempfile::tempdir().unwrap();
    /// # futures::executor::block_on(async {
    /// # let log = FileLog::open(folder.path().join("permits")).segment_bytes(4 << 20).await?;
    /// log.producer().send(Record::new("case-10011", "submitted")).await?;
    /// log.subscribe("archive").until_end().run(|_| async { Ok::<_, Error>(()) }).await?;
    /// log.producer().send(Record::new("case-10011", "granted")).await?;
    /// let archive = &log.subscriptions().await?[0];
    /// assert_eq!((&*archive.name, archive.lag(), archive.live), ("archive", 1, false));
    /// log.remove_subscription("archive").await?;
    /// assert!(log.subscriptions().await?.is_empty());
    /// # Ok::<_, Box<dyn std::error::Error>>(()) }).unwrap();
    /// ```
    ///
    /// # Errors
    /// - [`Poisoned`](ErrorKind::Poisoned): a write to the progress store failed
    /// - [`Closed`](ErrorKind::Closed): the log is closed
    ///
    /// # Cancel safety
    /// Cancel safe: it changes nothing.
    pub async fn subscriptions(&self) -> Result<Vec<SubscriptionState>, Error> {
        let (ends, segments) = match self.backend() {
            Backend::Local(log) => {
                let ends = log.handles.stream.watermarks().ends().to_vec();
                (ends, log.handles.stream.segments())
            }
            // The primary uses its own.
            Backend::Shared(_) => Default::default(),
        };
        self.store().request(|reply| ProgressRequest::Subscriptions(segments, ends, reply)).await
    }

    /// Deletes all progress and stored controls of a subscription in this log, so that it no longer pins segments. Its
    /// epochs are kept, so earlier members stay fenced if the name is reused.
    ///
    /// # Durability
    /// The change is synced when this returns.
    ///
    /// # Cancel safety
    /// Once polled, the removal may take effect even if the future is dropped.
    ///
    /// # Errors
    /// - [`NotFound`](ErrorKind::NotFound): the subscription has no progress in this log
    /// - [`Locked`](ErrorKind::Locked): it has a live member, started with
    ///   [`subscribe`](Self::subscribe)
    /// - [`Poisoned`](ErrorKind::Poisoned), [`Full`](ErrorKind::Full): the progress store cannot
    ///   write
    /// - [`Closed`](ErrorKind::Closed): the log is closed
    pub async fn remove_subscription(&self, name: impl Into<Arc<str>>) -> Result<(), Error> {
        self.remove(name.into(), false).await
    }

    /// Like [`remove_subscription`](Self::remove_subscription), but also succeeds while the
    /// subscription has a live member. That member's next commit fails, which stops it with
    /// [`NotFound`](ErrorKind::NotFound). Its running turns may finish first.
    ///
    /// # Errors
    /// The same as `remove_subscription`, except `Locked`.
    pub async fn remove_subscription_by_force(
        &self,
        name: impl Into<Arc<str>>,
    ) -> Result<(), Error> {
        self.remove(name.into(), true).await
    }

    async fn remove(&self, name: Arc<str>, force: bool) -> Result<(), Error> {
        let controls = FileControls::new(self, &name);
        self.store().request(|reply| ProgressRequest::Remove { name, force, reply }).await?;
        controls.remove().await
    }
}

/// Makes a subscription count as running in the log, until the result is dropped.
type Announce = Arc<dyn Fn(&Arc<str>) -> Box<dyn Send + Sync> + Send + Sync>;

/// The store of a file log that was added to a subscription.
fn own_store(log: &dyn Any) -> Option<(Arc<dyn OffsetStore>, Option<Announce>)> {
    let log: &FileLog =
        log.downcast_ref().or_else(|| log.downcast_ref::<Arc<FileLog>>().map(|it| &**it))?;
    let announce: Announce = match log.backend() {
        Backend::Local(log) => {
            let membership = log.handles.membership.clone();
            Arc::new(move |name| membership.guest(name))
        }
        Backend::Shared(_) => {
            let folder = log.path().to_owned();
            Arc::new(move |name| Box::new(Guest::enter(&folder, name)))
        }
    };
    Some((Arc::new(log.store()), Some(announce)))
}
