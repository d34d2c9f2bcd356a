//! Reads the history of one group without scanning the log.

use std::fmt;
use std::sync::Arc;

use procession_core::{Budget, Error, ErrorKind, GroupKey, Partition, Stored};

use super::log::{Backend, FileLog};
use super::remote::Remote;
use crate::requests::read::{
    HistoryCursor, HistoryEnd, Page, PageRequest, ReadClient, ReadRequest,
};

/// Reads the records of one group, newest first, a page at a time. Created by [`FileLog::history`].
///
/// Each stored record holds the offset of the previous record of its group, and this follows those
/// links. It starts at the group's newest *synced* record at the time of the first page, and does
/// not see later appends.
///
/// ```
/// # let folder = tempfile::tempdir().unwrap();
/// use procession_core::{Budget, Record};
/// use procession_file::{FileLog, HistoryEnd};
/// # futures::executor::block_on(async {
/// let log = FileLog::open(folder.path().join("permits")).await?;
/// let producer = log.producer();
/// for state in ["submitted", "checked", "granted"] {
///     producer.send(Record::new("case-10011", state)).await?;
/// }
/// let mut history = log.history("case-10011");
/// let newest = history.next_page().await?;
/// assert_eq!(newest[0].record.payload().unwrap(), "granted");
///
/// // Or read the whole history, oldest first, up to a limit.
/// let past = log.history("case-10011").oldest_first(Budget::new(1_000, 1 << 20)).await?;
/// assert_eq!(past.records[0].record.payload().unwrap(), "submitted");
/// assert_eq!(past.end, Some(HistoryEnd::First));
/// # Ok::<_, Box<dyn std::error::Error>>(()) }).unwrap();
/// ```
///
/// # Cost
/// Each record costs one lookup in the sparse index of its segment (loaded from the `.idx` file if
/// necessary), and reads of its batch header and of the block that holds it, up to 64 KiB each.
/// Records in the same block share a read. A record in a compressed batch requires decompressing
/// the whole batch. If the group's newest record is not yet synced at the first page, the active
/// segment is scanned once. Other reads of the log wait while a page is read.
///
/// # Limits
/// A page is limited by [`page`](Self::page): 1,000 records and 1 MiB by default. Its records are
/// copies and keep no read buffers alive.
#[must_use = "nothing is read until a page is asked for"]
pub struct History {
    reads: ReadClient,
    /// Reads the pages instead of `reads`, in a shared log.
    remote: Option<Arc<dyn Remote>>,
    partition: Option<Partition>,
    key: GroupKey,
    page: Budget,
    cursor: HistoryCursor,
}

/// The newest records of a group, returned by [`History::oldest_first`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Past {
    /// The records, oldest first.
    pub records: Vec<Stored>,
    /// Why there are no older records; `None` if the limit was reached first.
    pub end: Option<HistoryEnd>,
}

impl FileLog {
    /// Reads the records of one group, newest first, without scanning the log. The log's router
    /// selects the partition; override it with [`History::in_partition`]. After a resize, the history
    /// continues in the group's earlier partitions.
    pub fn history(&self, key: impl Into<GroupKey>) -> History {
        match self.backend() {
            Backend::Local(log) => History::new(&log.handles.reads, key.into()),
            Backend::Shared(log) => {
                History { remote: Some(Arc::clone(log)), ..History::new(&log.reads(), key.into()) }
            }
        }
    }
}

impl History {
    pub(crate) fn new(reads: &ReadClient, key: GroupKey) -> Self {
        let page = Budget::new(1_000, 1 << 20);
        Self {
            reads: reads.clone(),
            remote: None,
            partition: None,
            key,
            page,
            cursor: HistoryCursor::Newest,
        }
    }

    /// Starts in this partition, for records that were appended without the router.
    pub const fn in_partition(mut self, partition: Partition) -> Self {
        self.partition = Some(partition);
        self
    }

    /// Sets the page limit: 1,000 records and 1 MiB by default. A page always fits one record.
    pub const fn page(mut self, max: Budget) -> Self {
        self.page = max;
        self
    }

    /// Why the history ended; `None` until the last page has been returned.
    #[must_use]
    pub const fn end(&self) -> Option<HistoryEnd> {
        match self.cursor {
            HistoryCursor::End(end) => Some(end),
            HistoryCursor::Newest | HistoryCursor::At(..) => None,
        }
    }

    /// Returns the next page, newest record first. It is empty at the end of the history.
    ///
    /// # Cancel safety
    /// Cancel safe: after a dropped call, the next call returns the same page.
    ///
    /// # Errors
    /// - [`Corrupt`](ErrorKind::Corrupt): a record is damaged or was quarantined
    /// - [`NotFound`](ErrorKind::NotFound): the partition does not exist
    /// - [`Closed`](ErrorKind::Closed): the log is closed
    pub async fn next_page(&mut self) -> Result<Vec<Stored>, Error> {
        let (records, cursor) = self.ask(self.page).await?;
        self.cursor = cursor;
        Ok(records)
    }

    /// Collects the remaining records in memory and returns them oldest first. If they exceed
    /// `max`, only the newest ones are returned.
    ///
    /// # Cancel safety
    /// Dropping the future drops the history. The log is not affected.
    ///
    /// # Errors
    /// The same as [`next_page`](Self::next_page).
    pub async fn oldest_first(mut self, max: Budget) -> Result<Past, Error> {
        let (mut records, mut left) = (Vec::new(), max);
        while self.end().is_none() && !left.is_spent() {
            let most =
                Budget::new(self.page.records.min(left.records), self.page.bytes.min(left.bytes));
            let (page, cursor) = self.ask(most).await?;
            let bytes = page.iter().map(|stored| stored.record.size_bytes() as u64).sum();
            // A page has at least one record, even if it exceeds the limit.
            if !records.is_empty() && bytes > left.bytes {
                break;
            }
            left = left.minus(Budget::new(page.len() as u64, bytes));
            self.cursor = cursor;
            records.extend(page);
        }
        records.reverse();
        Ok(Past { records, end: self.end() })
    }

    async fn ask(&self, page: Budget) -> Result<Page, Error> {
        if self.end().is_some() {
            return Ok((Vec::new(), self.cursor));
        }
        let wanted = PageRequest {
            partition: self.partition,
            key: self.key.clone(),
            cursor: self.cursor,
            page,
        };
        if let Some(remote) = &self.remote {
            return remote.history(wanted).await;
        }
        let closed = || {
            let operation =
                format!("read the history of a group in log \"{}\"", self.reads.stream().info.name);
            Error::new(ErrorKind::Closed, operation).in_group(self.key.clone())
        };
        self.reads.mailbox().request(|reply| ReadRequest::History(wanted, reply), closed).await
    }
}

impl fmt::Debug for History {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("History")
            .field("key", &self.key)
            .field("partition", &self.partition)
            .field("step", &self.cursor)
            .finish_non_exhaustive()
    }
}
