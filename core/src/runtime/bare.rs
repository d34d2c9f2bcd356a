//! The fallback runtime: `std` threads and one timer thread per process.

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::{Instant, SystemTime};

use super::{BoxFuture, Runtime, Timer};
use crate::sync::ignore_poison;

/// A [`Runtime`] that needs only `std`. Each spawned future gets its own thread. All timers of the
/// process share one thread, which starts on first use and sleeps until the next deadline.
///
/// # Panics
/// `spawn` and the first timer panic if the system cannot create a thread.
#[derive(Clone, Copy, Debug, Default)]
pub struct Bare;

/// Runs a future to completion on this thread. Unlike `futures::executor::block_on`, it may be
/// nested.
pub(crate) fn block_on<T>(future: impl Future<Output = T>) -> T {
    let signal = Arc::new(ThreadWaker { thread: thread::current(), woken: AtomicBool::new(false) });
    let waker = Waker::from(Arc::clone(&signal));
    let mut future = pin!(future);
    loop {
        if let Poll::Ready(value) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
            return value;
        }
        // A nested call may consume the thread's unpark token, but not this flag.
        while !signal.woken.swap(false, Ordering::SeqCst) {
            thread::park();
        }
    }
}

struct ThreadWaker {
    thread: Thread,
    woken: AtomicBool,
}

impl Wake for ThreadWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.woken.store(true, Ordering::SeqCst);
        self.thread.unpark();
    }
}

impl Runtime for Bare {
    fn now(&self) -> Instant {
        Instant::now()
    }

    fn wall(&self) -> SystemTime {
        SystemTime::now()
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        thread::Builder::new()
            .name("procession-worker".to_owned())
            .spawn(move || block_on(task))
            .expect("cannot spawn a worker thread");
    }

    fn timer(&self) -> Box<dyn Timer> {
        Box::new(BareTimer { armed: None })
    }
}

/// A deadline, and a number that distinguishes equal deadlines.
type AlarmId = (Instant, u64);

struct BareTimer {
    armed: Option<AlarmId>,
}

impl Timer for BareTimer {
    fn poll_at(&mut self, at: Instant, cx: &mut Context<'_>) -> Poll<()> {
        if at <= Instant::now() {
            self.disarm();
            return Poll::Ready(());
        }
        let timers = timer_thread();
        let mut alarms = timers.lock();
        if let Some(id) = self.armed.take() {
            if id.0 == at
                && let Some(waker) = alarms.waiting.get_mut(&id)
            {
                waker.clone_from(cx.waker());
                self.armed = Some(id);
                return Poll::Pending;
            }
            alarms.waiting.remove(&id);
        }
        alarms.last_id += 1;
        let id = (at, alarms.last_id);
        alarms.waiting.insert(id, cx.waker().clone());
        self.armed = Some(id);
        if alarms.waiting.first_key_value().is_some_and(|(first, _)| *first == id) {
            drop(alarms);
            timers.earliest_changed.notify_one();
        }
        Poll::Pending
    }
}

impl BareTimer {
    fn disarm(&mut self) {
        if let Some(id) = self.armed.take() {
            timer_thread().lock().waiting.remove(&id);
        }
    }
}

impl Drop for BareTimer {
    fn drop(&mut self) {
        self.disarm();
    }
}

/// All alarms of the process. Bounded by the number of live timers: each has at most one.
#[derive(Default)]
struct Alarms {
    waiting: BTreeMap<AlarmId, Waker>,
    last_id: u64,
}

#[derive(Default)]
struct TimerThread {
    alarms: Mutex<Alarms>,
    earliest_changed: Condvar,
}

impl TimerThread {
    fn lock(&self) -> MutexGuard<'_, Alarms> {
        ignore_poison(self.alarms.lock())
    }

    fn run(&self) -> ! {
        let mut due = Vec::new();
        let mut alarms = self.lock();
        loop {
            let now = Instant::now();
            while let Some(first) = alarms.waiting.first_entry() {
                if first.key().0 > now {
                    break;
                }
                due.push(first.remove());
            }
            if !due.is_empty() {
                drop(alarms);
                due.drain(..).for_each(Waker::wake);
                alarms = self.lock();
                continue;
            }
            alarms = match alarms.waiting.first_key_value() {
                None => ignore_poison(self.earliest_changed.wait(alarms)),
                Some((first, _)) => {
                    let left = first.0.saturating_duration_since(now);
                    ignore_poison(self.earliest_changed.wait_timeout(alarms, left)).0
                }
            };
        }
    }
}

fn timer_thread() -> &'static Arc<TimerThread> {
    static TIMER_THREAD: OnceLock<Arc<TimerThread>> = OnceLock::new();
    TIMER_THREAD.get_or_init(|| {
        let timers = Arc::<TimerThread>::default();
        let run = Arc::clone(&timers);
        thread::Builder::new()
            .name("procession-timer".to_owned())
            .spawn(move || run.run())
            .expect("cannot spawn the timer thread");
        timers
    })
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::time::Duration;

    use super::*;

    #[test]
    fn timers_fire_in_time_order_and_never_early() {
        let start = Instant::now();
        let after = |ms| {
            let mut timer = Bare.timer();
            let at = start + Duration::from_millis(ms);
            async move {
                poll_fn(|cx| timer.poll_at(at, cx)).await;
                assert!(Instant::now() >= at);
                ms
            }
        };
        let mut all: futures::stream::FuturesUnordered<_> =
            [30, 10, 20].map(after).into_iter().collect();
        let order = futures::executor::block_on(async {
            let mut order = Vec::new();
            while let Some(ms) = futures::StreamExt::next(&mut all).await {
                order.push(ms);
            }
            order
        });
        assert_eq!(order, [10, 20, 30]);
    }

    #[test]
    fn a_dropped_timer_leaves_no_alarm_behind() {
        let far = Instant::now() + Duration::from_secs(3600);
        let mut timer = BareTimer { armed: None };
        let waker = futures::task::noop_waker();
        assert!(timer.poll_at(far, &mut Context::from_waker(&waker)).is_pending());
        let id = timer.armed.expect("armed");
        assert!(timer_thread().lock().waiting.contains_key(&id));
        drop(timer);
        assert!(!timer_thread().lock().waiting.contains_key(&id));
    }
}
