//! What a life and its driver say to each other: lines on standard output and input.

use std::io::{self, BufRead, Write};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::thread;
use std::time::Duration;

/// Whether a life was asked to end.
#[derive(Debug, Default)]
pub(crate) struct Ending {
    asked: Mutex<bool>,
    changed: Condvar,
}

impl Ending {
    pub(crate) fn is_asked(&self) -> bool {
        *self.asked.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for so long, or until it is asked for. Whether it is.
    pub(crate) fn wait(&self, most: Duration) -> bool {
        let asked = self.asked.lock().unwrap_or_else(PoisonError::into_inner);
        let waited = self.changed.wait_timeout_while(asked, most, |asked| !*asked);
        *waited.unwrap_or_else(PoisonError::into_inner).0
    }

    pub(crate) fn ask(&self) {
        *self.asked.lock().unwrap_or_else(PoisonError::into_inner) = true;
        self.changed.notify_all();
    }
}

/// From here on this process dies with its driver, and listens to it.
pub(crate) fn get_ready() -> io::Result<Arc<Ending>> {
    quiet_panics();
    #[cfg(target_os = "linux")]
    rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::KILL))?;
    let ending = Arc::new(Ending::default());
    let listener = Arc::clone(&ending);
    thread::spawn(move || {
        for line in io::stdin().lock().lines().map_while(Result::ok) {
            if line == "end" {
                listener.ask();
            }
        }
        std::process::exit(4)
    });
    Ok(ending)
}

/// Ends this process at once with a reason that the driver shows: something happened that must not.
pub(crate) fn fail(what: impl std::fmt::Display) -> ! {
    say(&format!("failed {what}"));
    std::process::exit(3)
}

pub(crate) fn say(line: &str) {
    let mut out = io::stdout().lock();
    // Nobody listens any more: the driver is gone, and its death ends this process.
    let _ = writeln!(out, "{line}").and_then(|()| out.flush());
}

/// What panics of handlers begin with: they are part of the plan.
pub(crate) const PLANNED: &str = "planned";

fn quiet_panics() {
    let others = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        if info.payload().downcast_ref::<&str>() != Some(&PLANNED) {
            others(info);
        }
    }));
}
