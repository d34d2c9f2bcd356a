//! A lease that lets one crash suspect at a time run in a process, across all its consumers. If the process
//! then dies, that record was the cause.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Instant;

use crate::signal::Signal;
use crate::sorted_map::SortedMap;

/// One consumer's handle to the lease.
pub(super) struct SuspectLease {
    /// See [`Runtime::process`](crate::Runtime::process). Simulations have several.
    process: u64,
    /// Identifies the consumer, and is notified when another consumer releases the lease.
    signal: Arc<Signal>,
    held: bool,
}

#[derive(Default)]
struct ProcessLease {
    /// The holder and its deadline, so that an unresponsive store does not stop other consumers.
    holder: Option<(Weak<Signal>, Instant)>,
    waiting: Vec<Weak<Signal>>,
}

/// The leases that are held or awaited, by process.
static LEASES: Mutex<SortedMap<u64, ProcessLease>> = Mutex::new(SortedMap::new());

impl SuspectLease {
    pub(super) const fn new(process: u64, signal: Arc<Signal>) -> Self {
        Self { process, signal, held: false }
    }

    pub(super) const fn is_held(&self) -> bool {
        self.held
    }

    /// Takes the lease until `until`. If another consumer has it, returns that one's deadline.
    pub(super) fn acquire(&mut self, now: Instant, until: Instant) -> Result<(), Instant> {
        let is_alive = |consumer: &Weak<Signal>| consumer.strong_count() > 0;
        let mut leases = leases();
        leases.retain(|_, it| it.holder.iter().map(|it| &it.0).chain(&it.waiting).any(is_alive));
        let (lease, me) =
            (leases.get_or_insert_default(self.process), Arc::downgrade(&self.signal));
        if let Some((holder, deadline)) = &lease.holder
            && now < *deadline
            && is_alive(holder)
            && !holder.ptr_eq(&me)
        {
            if !lease.waiting.iter().any(|waiting| waiting.ptr_eq(&me)) {
                lease.waiting.push(me);
            }
            return Err(*deadline);
        }
        (lease.holder, self.held) = (Some((me, until)), true);
        Ok(())
    }

    /// Releases the lease if this consumer has it, and returns the consumers to notify.
    pub(super) fn release(&mut self) -> Vec<Arc<Signal>> {
        if !std::mem::take(&mut self.held) {
            return Vec::new();
        }
        let (mut leases, me) = (leases(), Arc::downgrade(&self.signal));
        let Some(lease) = leases.get_mut(&self.process) else { return Vec::new() };
        if lease.holder.take_if(|(holder, _)| holder.ptr_eq(&me)).is_none() {
            return Vec::new();
        }
        lease.waiting.drain(..).filter_map(|waiting| waiting.upgrade()).collect()
    }
}

/// A static needs the standard mutex, also under shuttle.
fn leases() -> MutexGuard<'static, SortedMap<u64, ProcessLease>> {
    LEASES.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn the_lease_is_exclusive_until_it_is_released_expires_or_its_holder_is_dropped() {
        // No other test uses these process numbers.
        let [mut a, mut b, mut c] = [1, 1, 2].map(|id| SuspectLease::new(id, Arc::default()));
        let now = Instant::now();
        let [soon, late] = [1, 2].map(|hours| now + Duration::from_secs(3600 * hours));
        assert_eq!(a.acquire(now, soon), Ok(()));
        assert_eq!([b.acquire(now, late), b.acquire(now, late)], [Err(soon); 2]);
        assert_eq!(a.acquire(now, soon), Ok(()), "it holds the lease already");
        assert_eq!(c.acquire(now, soon), Ok(()), "another process");
        assert!(b.release().is_empty(), "it did not hold the lease");
        let waiting = a.release();
        assert!(waiting.len() == 1 && Arc::ptr_eq(&waiting[0], &b.signal), "{}", waiting.len());
        assert_eq!(b.acquire(now, soon), Ok(()));
        assert_eq!(a.acquire(soon, late), Ok(()), "the other lease has expired");
        assert_eq!(b.acquire(soon, late), Err(late));
        drop(a);
        assert_eq!(b.acquire(soon, late), Ok(()));
    }
}
