//! The readable offset range of each partition, and the tasks that wait for it to change.

use std::task::{Poll, Waker};

use procession_core::{Error, Version};

/// Methods return the wakers to call after the caller has released its lock.
#[derive(Debug, Default)]
pub(crate) struct Watermarks {
    earliest: Vec<u64>,
    ends: Vec<u64>,
    width: usize,
    version: u64,
    wakers: Vec<Waker>,
    /// Set once no more records will become readable.
    closed: Option<Error>,
}

impl Watermarks {
    /// The lowest offset of each partition.
    pub(crate) fn earliest(&self) -> &[u64] {
        &self.earliest
    }

    /// One past the highest readable offset of each partition.
    pub(crate) fn ends(&self) -> &[u64] {
        &self.ends
    }

    pub(crate) const fn version(&self) -> Version {
        Version(self.version)
    }

    pub(super) fn set_earliest(&mut self, earliest: &[u64]) {
        earliest.clone_into(&mut self.earliest);
        self.widen(0);
    }

    /// Sets the ends and starts a new version, without waking any task.
    pub(super) fn set_ends(&mut self, ends: Vec<u64>) {
        self.ends = ends;
        self.widen(0);
        self.version += 1;
    }

    /// Adds empty partitions until there are at least `partitions`. The number never decreases.
    pub(super) fn widen(&mut self, partitions: usize) {
        self.width = self.width.max(partitions).max(self.ends.len());
        self.ends.resize(self.width, 0);
        self.earliest.resize(self.width, 0);
    }

    /// Starts a new version, with new ends if given.
    #[must_use]
    pub(super) fn advance(&mut self, ends: Option<Vec<u64>>) -> Vec<Waker> {
        match ends {
            Some(ends) => self.set_ends(ends),
            None => self.version += 1,
        }
        std::mem::take(&mut self.wakers)
    }

    /// Fails later waits with `error`. The first error is kept.
    #[must_use]
    pub(super) fn close(&mut self, error: Error) -> Vec<Waker> {
        self.closed.get_or_insert(error);
        std::mem::take(&mut self.wakers)
    }

    /// Ready when there is a version after `seen`, or when there will be none.
    pub(crate) fn poll_changed(
        &mut self,
        seen: Version,
        waker: &Waker,
    ) -> Poll<Result<Version, Error>> {
        if self.version > seen.0 {
            return Poll::Ready(Ok(self.version()));
        }
        if let Some(error) = &self.closed {
            return Poll::Ready(Err(error.clone()));
        }
        // Bounded by the number of tasks: each waker is stored once.
        if !self.wakers.iter().any(|stored| stored.will_wake(waker)) {
            self.wakers.push(waker.clone());
        }
        Poll::Pending
    }
}

#[cfg(test)]
mod tests {
    use procession_core::ErrorKind;

    use super::*;

    #[test]
    fn a_waiting_task_is_stored_once_and_woken_by_the_next_version() {
        let (mut marks, waker) = (Watermarks::default(), Waker::noop().clone());
        assert!((0..3).all(|_| marks.poll_changed(Version(0), &waker).is_pending()));
        assert_eq!(marks.advance(Some(vec![4])).len(), 1);
        assert!(matches!(marks.poll_changed(Version(0), &waker), Poll::Ready(Ok(Version(1)))));
        assert!(marks.advance(None).is_empty());
        assert_eq!((marks.ends(), marks.version()), (&[4][..], Version(2)));
    }

    #[test]
    fn the_first_close_error_is_reported_after_unseen_versions() {
        let mut marks = Watermarks::default();
        marks.set_ends(vec![1]);
        drop(marks.close(Error::new(ErrorKind::Poisoned, "first")));
        drop(marks.close(Error::new(ErrorKind::Closed, "second")));
        let mut poll =
            |seen| marks.poll_changed(Version(seen), Waker::noop()).map_err(|e| e.kind());
        assert_eq!(poll(0), Poll::Ready(Ok(Version(1))));
        assert_eq!(poll(1), Poll::Ready(Err(ErrorKind::Poisoned)));
    }
}
