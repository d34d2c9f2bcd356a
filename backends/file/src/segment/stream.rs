//! The readable state of an open log: its segments and watermarks.

use std::future::poll_fn;
use std::num::NonZeroU32;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, RwLock};
use std::task::Waker;

use procession_core::{Error, LogInfo, Resize, Version};

use super::file::Segment;
use super::folder::Folder;
use super::lookup::GroupHash;
use super::open_files::OpenFiles;
use super::routes::Routes;
use super::watermarks::Watermarks;
use crate::format::meta::Meta;
use crate::sync::IgnorePoison;

/// The segments that all partitions share. The writer or the follower extends the stream, retention
/// shortens it, and the reader scans it. The visible fields are fixed at open.
///
/// Lock order: `watermarks`, then `segments` or `routes`.
#[derive(Debug)]
pub(crate) struct SegmentStream {
    /// As at open. For the partition count and the routing epoch, use [`current_info`](Self::current_info).
    pub(crate) info: Arc<LogInfo>,
    pub(crate) folder: Folder,
    /// The UUID of the log.
    pub(crate) log: u128,
    pub(crate) hash: GroupHash,
    /// Whether reads skip damaged bytes.
    pub(crate) skip_corruption: bool,
    pub(crate) files: OpenFiles,
    watermarks: Mutex<Watermarks>,
    segments: RwLock<Arc<Vec<Arc<Segment>>>>,
    routes: RwLock<Arc<Routes>>,
    /// Whether `routes` has changed since the open. Until then, a send does not lock it.
    rerouted: AtomicBool,
    width: AtomicU32,
}

impl SegmentStream {
    /// An empty stream; [`reset`](Self::reset) fills it.
    pub(crate) fn new(
        info: &LogInfo,
        meta: Meta,
        folder: Folder,
        skip_corruption: bool,
        files_max: usize,
    ) -> Self {
        let log = info.uuid.as_u128();
        let (width, routes) = (meta.width().get(), Routes::new(info, meta));
        let mut watermarks = Watermarks::default();
        watermarks.widen(width as usize);
        Self {
            info: Arc::clone(routes.info()),
            routes: RwLock::new(Arc::new(routes)),
            rerouted: AtomicBool::new(false),
            width: AtomicU32::new(width),
            folder,
            log,
            hash: GroupHash::of(log),
            skip_corruption,
            files: OpenFiles::new(files_max),
            watermarks: Mutex::new(watermarks),
            segments: RwLock::default(),
        }
    }

    /// The routing as of the last durable resize.
    pub(crate) fn routes(&self) -> Arc<Routes> {
        Arc::clone(&self.routes.read().ignore_poison())
    }

    pub(crate) fn current_info(&self) -> Arc<LogInfo> {
        match self.rerouted.load(Ordering::Acquire) {
            false => Arc::clone(&self.info),
            true => Arc::clone(self.routes.read().ignore_poison().info()),
        }
    }

    /// The number of partitions that can be read.
    pub(crate) fn readable(&self) -> NonZeroU32 {
        self.routes.read().ignore_poison().meta().width()
    }

    pub(crate) fn resizes(&self) -> Vec<Resize> {
        self.routes().meta().resizes.clone()
    }

    /// The number of valid partition numbers. During a resize, it grows before [`readable`](Self::readable) does.
    pub(crate) fn width(&self) -> usize {
        self.width.load(Ordering::Acquire) as usize
    }

    pub(crate) fn widen(&self, partitions: NonZeroU32) {
        self.width.fetch_max(partitions.get(), Ordering::AcqRel);
    }

    /// Announces a resize. Call it before a record of the new epoch becomes readable.
    pub(crate) fn publish_routes(&self, routes: Arc<Routes>) {
        self.widen(routes.meta().width());
        self.wake(|watermarks| {
            watermarks.widen(routes.meta().width().get() as usize);
            self.rerouted.store(true, Ordering::Release);
            *self.routes.write().ignore_poison() = routes;
            watermarks.advance(None)
        });
    }

    /// A snapshot of the segments, oldest first.
    pub(crate) fn segments(&self) -> Arc<Vec<Arc<Segment>>> {
        Arc::clone(&self.segments.read().ignore_poison())
    }

    /// Locks the watermarks. No segment is removed while the guard is held.
    pub(crate) fn watermarks(&self) -> MutexGuard<'_, Watermarks> {
        self.watermarks.lock().ignore_poison()
    }

    /// Replaces all segments and watermarks.
    pub(crate) fn reset(&self, segments: Vec<Arc<Segment>>, ends: Vec<u64>) {
        let mut watermarks = self.watermarks();
        watermarks.set_ends(ends);
        if let Some(oldest) = segments.first() {
            watermarks.set_earliest(&oldest.header.base);
        }
        *self.segments.write().ignore_poison() = Arc::new(segments);
    }

    pub(crate) fn push(&self, segment: Arc<Segment>) {
        Arc::make_mut(&mut self.segments.write().ignore_poison()).push(segment);
    }

    /// Removes segments from the stream and returns them; their files stay. `ids` is sorted.
    pub(crate) fn remove(&self, ids: &[u64]) -> Vec<Arc<Segment>> {
        // Under the watermark lock: a read that saw the shorter list with the old earliest offsets
        // would silently skip the removed records.
        let mut watermarks = self.watermarks();
        let mut segments = self.segments.write().ignore_poison();
        let (removed, kept): (Vec<_>, Vec<_>) =
            segments.iter().cloned().partition(|segment| ids.binary_search(&segment.id()).is_ok());
        if let Some(oldest) = kept.first() {
            watermarks.set_earliest(&oldest.header.base);
        }
        *segments = Arc::new(kept);
        // A read that holds an older snapshot sees this flag before the file changes.
        removed.iter().for_each(|segment| segment.mark_removed());
        drop((segments, watermarks));
        removed.iter().for_each(|segment| self.files.forget(segment));
        removed
    }

    /// Makes the records below `ends` readable.
    pub(crate) fn publish(&self, ends: Vec<u64>) {
        self.wake(|watermarks| watermarks.advance(Some(ends)));
    }

    /// Wakes the tasks in [`changed`](Self::changed) although there are no new records.
    pub(crate) fn notify(&self) {
        self.wake(|watermarks| watermarks.advance(None));
    }

    /// Records that no more records will become readable.
    pub(crate) fn close(&self, error: Error) {
        self.wake(|watermarks| watermarks.close(error));
    }

    /// Waits for a version after `seen`.
    pub(crate) async fn changed(&self, seen: Version) -> Result<Version, Error> {
        poll_fn(|cx| self.watermarks().poll_changed(seen, cx.waker())).await
    }

    fn wake(&self, change: impl FnOnce(&mut Watermarks) -> Vec<Waker>) {
        let wakers = change(&mut self.watermarks());
        wakers.into_iter().for_each(Waker::wake);
    }
}
