//! Waits for another process to change a folder.

use std::fmt;
use std::sync::{Condvar, Mutex};
use std::time::Duration;

use crate::sync::IgnorePoison;

/// Waits for changes to the segment files in a folder.
pub trait Watch: Send + Sync + fmt::Debug {
    /// Blocks until a segment may have been written, created or removed since the last return,
    /// until [`wake`](Self::wake) is called, or until `limit` elapses. Spurious returns are
    /// allowed.
    fn wait(&self, limit: Option<Duration>);

    /// Makes the current or next call to [`wait`](Self::wait) return.
    fn wake(&self);
}

/// The polling fallback for disks that cannot be watched: returns after [`EVERY`](Self::EVERY).
#[derive(Debug, Default)]
pub(crate) struct TimedWatch {
    woken: Mutex<bool>,
    changed: Condvar,
}

impl TimedWatch {
    pub(crate) const EVERY: Duration = Duration::from_millis(100);
}

impl Watch for TimedWatch {
    fn wait(&self, limit: Option<Duration>) {
        let limit = limit.map_or(Self::EVERY, |limit| limit.min(Self::EVERY));
        let woken = self.woken.lock().ignore_poison();
        let waited = self.changed.wait_timeout_while(woken, limit, |woken| !*woken);
        *waited.ignore_poison().0 = false;
    }

    fn wake(&self) {
        *self.woken.lock().ignore_poison() = true;
        self.changed.notify_all();
    }
}

#[cfg(target_os = "linux")]
pub(super) use linux::FolderWatch;

#[cfg(target_os = "linux")]
mod linux {
    use std::io;
    use std::mem::MaybeUninit;
    use std::os::fd::OwnedFd;
    use std::path::Path;
    use std::time::{Duration, Instant};

    use rustix::event::{EventfdFlags, PollFd, PollFlags, Timespec, eventfd, poll};
    use rustix::fs::inotify::{CreateFlags, ReadFlags, Reader, WatchFlags, add_watch, init};

    use super::Watch;

    /// inotify on a folder. It reports only changes made on this machine.
    #[derive(Debug)]
    pub(crate) struct FolderWatch {
        changes: OwnedFd,
        wakes: OwnedFd,
    }

    impl FolderWatch {
        pub(crate) fn new(folder: &Path) -> io::Result<Self> {
            let changes = init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)?;
            let what = WatchFlags::MODIFY
                | WatchFlags::CREATE
                | WatchFlags::DELETE
                | WatchFlags::MOVE
                | WatchFlags::DELETE_SELF
                | WatchFlags::MOVE_SELF;
            add_watch(&changes, folder, what)?;
            let wakes = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?;
            Ok(Self { changes, wakes })
        }

        /// Consumes the pending events. Returns whether any is relevant.
        fn drain(&self) -> bool {
            let mut buffer = [MaybeUninit::uninit(); 4096];
            let mut reader = Reader::new(&self.changes, &mut buffer);
            let mut matters = false;
            // Ends with "would block".
            while let Ok(event) = reader.next() {
                // An event without a name concerns the folder itself, or a queue overflow.
                let name = event.file_name().map(|name| name.to_bytes().ends_with(b".seg"));
                matters |=
                    name.unwrap_or(true) || event.events().contains(ReadFlags::QUEUE_OVERFLOW);
            }
            matters
        }
    }

    impl Watch for FolderWatch {
        fn wait(&self, limit: Option<Duration>) {
            let until = limit.map(|limit| Instant::now() + limit);
            loop {
                let left = until.map(|until| until.saturating_duration_since(Instant::now()));
                let timeout = left.and_then(|left| Timespec::try_from(left).ok());
                let mut both = [
                    PollFd::new(&self.changes, PollFlags::IN),
                    PollFd::new(&self.wakes, PollFlags::IN),
                ];
                // After an interruption the loop polls again.
                let _ = poll(&mut both, timeout.as_ref());
                let woken = !both[1].revents().is_empty();
                if woken {
                    // If this read fails, the only effect is a spurious wake-up.
                    let _ = rustix::io::read(&self.wakes, &mut [0; 8]);
                }
                // Always drain: unread events would end the next wait immediately.
                if self.drain() || woken || left.is_some_and(|left| left.is_zero()) {
                    return;
                }
            }
        }

        fn wake(&self) {
            // A full counter already wakes the waiter.
            let _ = rustix::io::write(&self.wakes, &1_u64.to_ne_bytes());
        }
    }

    #[cfg(test)]
    mod tests {
        use std::fs;

        use super::*;

        #[test]
        fn a_watch_returns_for_segments_and_for_a_wake_and_for_nothing_else() {
            let folder = tempfile::tempdir().unwrap();
            fs::write(folder.path().join("1.seg"), b"1").unwrap();
            let watch = FolderWatch::new(folder.path()).unwrap();
            let returns = || {
                let begin = Instant::now();
                watch.wait(Some(Duration::from_secs(60)));
                assert!(begin.elapsed() < Duration::from_secs(30), "it slept");
            };
            fs::write(folder.path().join("1.seg"), b"2").unwrap();
            returns();
            fs::write(folder.path().join("2.seg"), b"2").unwrap();
            returns();
            fs::rename(folder.path().join("2.seg"), folder.path().join("3.seg")).unwrap();
            returns();
            fs::remove_file(folder.path().join("1.seg")).unwrap();
            returns();
            watch.wake();
            returns();
            // Commits are of no concern: only the limit ends this.
            fs::write(folder.path().join("progress.a"), b"x").unwrap();
            assert!(!watch.drain());
            let begin = Instant::now();
            watch.wait(Some(Duration::from_millis(1)));
            assert!(begin.elapsed() >= Duration::from_millis(1));
        }
    }
}
