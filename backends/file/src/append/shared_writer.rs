//! Lets a blocking append run the writer on its own thread, which saves two thread wake-ups.

use std::sync::{Arc, Weak};

use super::writer::Writer;
use crate::sync::Mutex;
use crate::sync::atomic::{AtomicBool, Ordering};
use crate::worker::{Parker, StepOutcome, Worker};

/// The worker of the writer thread. It owns the writer, so the files close when the thread ends.
pub(crate) struct SharedWriter {
    shared: Arc<Shared>,
    parker: Arc<Parker>,
}

/// The access of blocking appends to the writer. The default has none, as in a stepped log.
#[derive(Default)]
pub(crate) struct WriterHandle(Weak<Shared>);

struct Shared {
    /// Held for a whole write and sync. Taken before the append lock.
    writer: Mutex<Writer>,
    /// The writer thread waits for the lock. Callers then leave it alone, so that they cannot starve a
    /// timed sync or a resize.
    is_wanted: AtomicBool,
}

impl SharedWriter {
    pub(crate) fn new(writer: Writer) -> (Self, WriterHandle) {
        let parker = Arc::clone(writer.parker());
        let shared =
            Arc::new(Shared { writer: Mutex::new(writer), is_wanted: AtomicBool::new(false) });
        let handle = WriterHandle(Arc::downgrade(&shared));
        (Self { shared, parker }, handle)
    }
}

impl Worker for SharedWriter {
    fn parker(&self) -> &Arc<Parker> {
        &self.parker
    }

    fn step(&mut self) -> StepOutcome {
        self.shared.is_wanted.store(true, Ordering::SeqCst);
        let writer = self.shared.writer.lock();
        self.shared.is_wanted.store(false, Ordering::SeqCst);
        match writer {
            Ok(mut writer) => writer.step(),
            // A caller panicked during a write, so the position in the segment is unknown.
            Err(panicked) => {
                panicked.into_inner().abandon();
                StepOutcome::Stop
            }
        }
    }
}

impl WriterHandle {
    /// Use instead of waking the writer thread with `parker`. If the writer is idle, this thread writes
    /// the oldest write group. The writer thread is woken for whatever is left.
    pub(crate) fn write_or_wake(&self, parker: &Parker) {
        let mut wake = WakeOnDrop(Some(parker));
        if let Some(shared) = self.0.upgrade()
            && !shared.is_wanted.load(Ordering::SeqCst)
            && let Ok(mut writer) = shared.writer.try_lock()
            && !writer.write_for_caller()
        {
            wake.0 = None;
        }
    }
}

/// Also wakes the writer thread after a panic.
struct WakeOnDrop<'a>(Option<&'a Parker>);

impl Drop for WakeOnDrop<'_> {
    fn drop(&mut self) {
        if let Some(parker) = self.0 {
            parker.unpark();
        }
    }
}
