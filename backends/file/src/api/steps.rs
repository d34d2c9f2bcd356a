//! A log without threads: its workers, stepped by whoever holds them.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures::channel::oneshot;

use crate::api::log::{FileLog, Hold};
use crate::api::options::Parts;
use crate::append::appender::Shared;
use crate::maintenance::Keeper;
use crate::progress::Filing;
use crate::read::Reader;
use crate::worker::{Bell, Pace, Worker};

/// The workers of a log that was opened with
/// [`open_stepped`](crate::OpenOptions::open_stepped). For simulations.
///
/// Each does one unit of work a [`step`](Self::step): a round is written and synced, a read is
/// answered, what came in for the progress store is made durable. The order of the steps is the
/// caller's choice; in a log with threads it is nobody's.
///
/// Dropping this is what a kill is to a log with threads: what was not written is not written, the
/// lock of the folder is free, and whoever waits for the log waits for ever.
pub struct Steps {
    shared: Arc<Shared>,
    filing: Arc<Filing>,
    posts: Vec<Post>,
    /// Until every worker has stopped.
    hold: Option<Hold>,
}

/// One worker of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Crew {
    /// Writes rounds, syncs them, gives receipts.
    Writer,
    /// Answers reads.
    Reader,
    /// Answers claims and commits.
    Desk,
    /// Does chores: indexes, the spare segment, retention.
    Keeper,
}

struct Post {
    name: Crew,
    worker: Box<dyn Worker>,
    state: State,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Awake,
    /// Until its bell rings or this time of the log's clock has come.
    Idle(Option<Duration>),
    Stopped,
}

impl Steps {
    pub(crate) fn of(parts: Parts) -> (FileLog, Self) {
        let Parts { shared, filing, membership, report, lock, writer, desk } = parts;
        let post = |name, worker| Post { name, worker, state: State::Awake };
        let reader = Reader::new(Arc::clone(&shared));
        let keeper = Keeper::new(Arc::clone(&shared), Arc::clone(&filing));
        let posts = vec![
            post(Crew::Writer, Box::new(writer)),
            post(Crew::Reader, Box::new(reader)),
            post(Crew::Desk, Box::new(desk)),
            post(Crew::Keeper, Box::new(keeper)),
        ];
        let (ended, over) = oneshot::channel();
        let (s, f) = (Arc::clone(&shared), Arc::clone(&filing));
        let log = FileLog::start(s, f, membership, report, Vec::new(), over);
        (log, Self { shared, filing, posts, hold: Some((lock, ended)) })
    }

    /// Which workers have something to do now, by the log's clock.
    #[must_use]
    pub fn ready(&self) -> Vec<Crew> {
        self.posts.iter().filter(|post| self.is_ready(post)).map(|post| post.name).collect()
    }

    /// When the next worker has something to do though nobody rings, on the log's clock; `None` if
    /// only that could wake one.
    #[must_use]
    pub fn next_due(&self) -> Option<Duration> {
        let due = |post: &Post| match post.state {
            State::Idle(until) => until,
            State::Awake => Some(Duration::ZERO),
            State::Stopped => None,
        };
        self.posts.iter().filter_map(due).min()
    }

    /// Has one worker do one unit of work, whether it has any or not. After a
    /// [`close`](FileLog::close) a worker that has nothing left stops.
    pub fn step(&mut self, name: Crew) {
        let Some(at) = self.posts.iter().position(|post| post.name == name) else { return };
        if self.posts[at].state == State::Stopped {
            return;
        }
        // Before the work: who rings meanwhile may have come too late for it.
        self.bell(name).take();
        let state = match self.posts[at].worker.step() {
            Pace::More => State::Awake,
            Pace::Idle(limit) => State::Idle(limit.map(|limit| self.shared.clock.now() + limit)),
            Pace::Stop => State::Stopped,
        };
        self.posts[at].state = state;
        if self.is_over() {
            self.hold = None;
        }
    }

    /// Whether every worker has stopped: the log is closed, and its folder free.
    #[must_use]
    pub fn is_over(&self) -> bool {
        self.posts.iter().all(|post| post.state == State::Stopped)
    }

    fn is_ready(&self, post: &Post) -> bool {
        match post.state {
            State::Awake => true,
            State::Idle(until) => {
                self.bell(post.name).is_rung()
                    || until.is_some_and(|until| until <= self.shared.clock.now())
            }
            State::Stopped => false,
        }
    }

    fn bell(&self, name: Crew) -> &Bell {
        match name {
            Crew::Writer => &self.shared.bell,
            Crew::Reader => &self.shared.reading.bell,
            Crew::Desk => &self.filing.bell,
            Crew::Keeper => &self.shared.keeping.bell,
        }
    }
}

impl fmt::Debug for Steps {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Steps").field("ready", &self.ready()).finish_non_exhaustive()
    }
}
