//! The events that stop a long-running command: a signal, or the reader of its output exiting.
//!
//! Both are detected only on Unix. Elsewhere Ctrl-C ends the process as a crash would, and a closed
//! pipe is noticed at the next write.

#[cfg(not(unix))]
pub(crate) use self::other::{
    exit_on_signal_as_init, is_stdout_a_pipe, is_stdout_closed, on_signal, on_stdout_closed,
    wait_until_stdout_is_read,
};
#[cfg(unix)]
pub(crate) use self::unix::{
    exit_on_signal_as_init, is_stdout_a_pipe, is_stdout_closed, on_signal, on_stdout_closed,
    wait_until_stdout_is_read,
};

#[cfg(unix)]
mod unix {
    use std::fs::File;
    use std::os::fd::AsFd;
    use std::os::unix::fs::FileTypeExt;
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::sync::{Mutex, PoisonError};
    use std::{io, process, thread};

    use async_signal::{Signal, Signals};
    use futures::executor::block_on_stream;
    use rustix::event::{PollFd, PollFlags, Timespec, poll};

    use crate::error::CliError;

    type Action = Box<dyn FnOnce() + Send>;

    /// The arguments of [`on_signal`]. Without them, the first signal ends the process.
    static ACTIONS: Mutex<Option<[Action; 2]>> = Mutex::new(None);

    /// The kernel drops a signal for process 1 of a container unless that has a handler.
    pub(crate) fn exit_on_signal_as_init() {
        if process::id() == 1 {
            // A command that needs signals tries again, and reports the error.
            let _ = listen();
        }
    }

    /// Calls `first` at the first SIGINT or SIGTERM. At the second, calls `second` and exits with
    /// 128 plus the signal's number. Call it at most once.
    pub(crate) fn on_signal(
        first: impl FnOnce() + Send + 'static,
        second: impl FnOnce() + Send + 'static,
    ) -> Result<(), CliError> {
        *ACTIONS.lock().unwrap_or_else(PoisonError::into_inner) =
            Some([Box::new(first), Box::new(second)]);
        listen()
    }

    /// Starts the thread that waits for signals, unless it runs already.
    fn listen() -> Result<(), CliError> {
        static IS_LISTENING: AtomicBool = AtomicBool::new(false);
        if IS_LISTENING.load(Ordering::Relaxed) {
            return Ok(());
        }
        let signals = Signals::new([Signal::Int, Signal::Term]);
        let signals = signals.map_err(|e| format!("cannot handle signals: {e}"))?;
        spawn(move || {
            let mut signals = block_on_stream(signals);
            let mut next = || signals.next().and_then(Result::ok).unwrap_or(Signal::Int);
            let mut signal = next();
            let actions = ACTIONS.lock().unwrap_or_else(PoisonError::into_inner).take();
            if let Some([first, second]) = actions {
                first();
                signal = next();
                second();
            }
            process::exit(128 + signal as i32);
        })?;
        IS_LISTENING.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Calls `closed` when standard output has lost its reader, even if nothing is being written.
    pub(crate) fn on_stdout_closed(closed: impl FnOnce() + Send + 'static) -> Result<(), CliError> {
        spawn(move || {
            if closes_within(None) {
                closed();
            }
        })
    }

    pub(crate) fn is_stdout_closed() -> bool {
        closes_within(Some(&Timespec::default()))
    }

    pub(crate) fn is_stdout_a_pipe() -> bool {
        let file = io::stdout().as_fd().try_clone_to_owned().map(File::from);
        file.and_then(|file| file.metadata()).is_ok_and(|file| file.file_type().is_fifo())
    }

    /// Blocks until the pipe is empty, which only Linux tells its writer. Returns `false` if its reader exits first.
    pub(crate) fn wait_until_stdout_is_read() -> bool {
        let is_read = || !rustix::io::ioctl_fionread(io::stdout()).is_ok_and(|unread| unread > 0);
        // There is no event for an empty pipe. A reader that is waiting needs only a few microseconds.
        for _ in 0..64 {
            if is_read() {
                return true;
            }
            thread::yield_now();
        }
        let mut pause = Timespec { tv_sec: 0, tv_nsec: 50_000 };
        while !is_read() {
            if closes_within(Some(&pause)) {
                return is_read();
            }
            pause.tv_nsec = (pause.tv_nsec / 4 * 5).min(50_000_000);
        }
        true
    }

    fn closes_within(timeout: Option<&Timespec>) -> bool {
        let stdout = io::stdout();
        // Linux reports a hang-up without being asked, but macOS does not. There, a socket whose peer has only stopped
        // writing would hang up too, so it is requested only for a pipe.
        let mut requested = PollFlags::empty();
        requested.set(PollFlags::HUP, cfg!(target_vendor = "apple") && is_stdout_a_pipe());
        let mut watched = [PollFd::new(&stdout, requested)];
        let polled = rustix::io::retry_on_intr(|| poll(&mut watched, timeout));
        polled.is_ok() && watched[0].revents().intersects(PollFlags::ERR | PollFlags::HUP)
    }

    fn spawn(work: impl FnOnce() + Send + 'static) -> Result<(), CliError> {
        let spawned = thread::Builder::new().spawn(work);
        spawned.map(drop).map_err(|e| format!("cannot start a thread: {e}").into())
    }
}

#[cfg(not(unix))]
mod other {
    use crate::error::CliError;

    pub(crate) const fn exit_on_signal_as_init() {}

    pub(crate) fn on_signal(_: impl FnOnce(), _: impl FnOnce()) -> Result<(), CliError> {
        Ok(())
    }

    pub(crate) fn on_stdout_closed(_: impl FnOnce()) -> Result<(), CliError> {
        Ok(())
    }

    pub(crate) const fn is_stdout_closed() -> bool {
        false
    }

    pub(crate) const fn is_stdout_a_pipe() -> bool {
        false
    }

    pub(crate) const fn wait_until_stdout_is_read() -> bool {
        true
    }
}
