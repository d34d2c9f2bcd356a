//! Recording a run: events in, lines of a history out, under one ticket counter.

mod history_writer;
mod known;
mod line;
mod member;
#[cfg(feature = "observer")]
mod observe;
mod resume;
mod sends;

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use self::history_writer::HistoryWriter;
use self::known::Known;
use self::line::Optional;
pub use self::member::Member;
use self::sends::Sends;
use crate::event::{Event, Group};

/// Records the history of a run.
///
/// Clones share one history. A write error never stops the run: the recorder keeps the first error,
/// writes nothing more, and returns it from [`flush`](Self::flush).
///
/// # Ordering
/// Each event gets its *ticket* (sequence number) and is written under one lock. If one call
/// returns before another starts, their lines are in that order, on any threads.
///
/// # Durability
/// Up to 64 KiB of lines are buffered. Dropping the last clone writes them; killing the process
/// loses them, unless the recorder is [`unbuffered`](Self::unbuffered). Nothing is synced to disk.
///
/// # Cost
/// About a microsecond per event, under one lock that all members share. Memory: a few bytes per
/// gap in a partition's stored offsets, 16 per handoff, and one entry per group that an observed
/// producer sends to. [`in_memory`](Self::in_memory) also keeps every line.
///
/// ```
/// use procession_ordercheck::{Checker, Event, Options, Owner, Place, Recorder, Verdict};
///
/// let recorder = Recorder::in_memory();
/// let place = Place { sub: "main".into(), partition: 0, offset: 0, group: b"case-7".to_vec() };
/// let owner = Owner { member: "m1".into(), epoch: 1 };
/// recorder.write(&Event::Stored { partition: 0, offset: 0, group: b"case-7".to_vec(), seq: None });
/// recorder.write(&Event::Begin { place: place.clone(), attempt: 1, owner: owner.clone() });
/// // ... the handler runs ...
/// recorder.write(&Event::End { place, attempt: 1, owner, verdict: Verdict::Ok });
/// recorder.finish();
///
/// let mut checker = Checker::new(Options::default());
/// recorder.lines().lines().try_for_each(|line| checker.line(line))?;
/// assert!(checker.finish().is_sound());
/// # Ok::<(), procession_ordercheck::Malformed>(())
/// ```
#[derive(Clone, Debug)]
pub struct Recorder(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    state: Mutex<State>,
    sends: Sends,
}

/// What the lock guards.
#[derive(Debug)]
struct State {
    history: HistoryWriter,
    known: Known,
    /// Logs in the order in which they came into sight.
    #[cfg(feature = "observer")]
    logs: Vec<procession_core::LogUuid>,
    /// The claims that were handed over and are not dropped yet: subscription, partition and epoch.
    #[cfg(feature = "observer")]
    handed_over: std::collections::HashSet<(String, i64, i64)>,
}

impl State {
    fn write(&mut self, event: &Event) -> i64 {
        self.write_with(event, Optional::default())
    }

    fn write_with(&mut self, event: &Event, optional: Optional<'_>) -> i64 {
        let ticket = self.history.write(event, optional);
        self.known.note(ticket, event);
        ticket
    }

    fn stored(&mut self, partition: i64, offset: i64, group: Group, seq: Option<i64>) {
        if !self.known.is_stored(partition, offset) {
            self.write(&Event::Stored { partition, offset, group, seq });
        }
    }

    /// Whether a newer epoch came into sight after the ticket, and so perhaps before the answer to
    /// what was asked then.
    fn raced(&self, sub: &str, partition: i64, epoch: i64, asked: i64) -> bool {
        self.known.newer(sub, partition, epoch).is_some_and(|since| since > asked)
    }
}

impl Recorder {
    /// Starts a history in a file, replacing its contents.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn create(path: impl AsRef<Path>) -> io::Result<Self> {
        Ok(Self::to(File::create(path)?))
    }

    /// Continues the history in a file, or starts one if the file does not exist.
    ///
    /// A partial last line from a killed process is truncated. Tickets continue after the last one,
    /// and events already in the file are remembered. Record numbers continue at the next million,
    /// so that those of sends in flight at the kill are not reused. Several logs must first appear
    /// in the same order as before.
    ///
    /// # Errors
    /// If the file cannot be read or written, or a complete line in it is malformed.
    pub fn append_to(path: impl AsRef<Path>) -> io::Result<Self> {
        let mut options = OpenOptions::new();
        let mut file = options.read(true).write(true).create(true).truncate(false).open(path)?;
        let resumed = resume::resume(&mut file)?;
        let first = if resumed.ticket.is_some() { resumed.known.next_life() } else { 0 };
        let history = HistoryWriter::new(Some(Box::new(file)), resumed.ticket.unwrap_or(0));
        Ok(Self::new(history, resumed.known, first))
    }

    /// Starts a history that is written to `writer`.
    pub fn to(writer: impl Write + Send + 'static) -> Self {
        Self::fresh(HistoryWriter::new(Some(Box::new(writer)), 0))
    }

    /// Starts a history that stays in memory; see [`lines`](Self::lines).
    pub fn in_memory() -> Self {
        Self::fresh(HistoryWriter::new(None, 0))
    }

    /// Writes each line with one call, so that a killed process loses nothing it has recorded.
    #[must_use]
    pub fn unbuffered(self) -> Self {
        self.state().history.unbuffered = true;
        self
    }

    /// Takes tickets from a clock shared with recorders in other processes, such as the machine's
    /// monotonic clock, so that their histories can be merged by ticket. Tickets still strictly
    /// increase.
    ///
    /// Only the merged history shows which of two claims came first. The `own` and `commit` lines
    /// therefore get the field `asked`: the ticket before the request to the store.
    #[must_use]
    pub fn by_clock(self, now: fn() -> i64) -> Self {
        self.state().history.clock = Some(now);
        self
    }

    /// Writes an event and returns its ticket. The first is 1.
    pub fn write(&self, event: &Event) -> i64 {
        self.state().write(event)
    }

    /// Writes a `stored` event, unless the history already has it. Every reader of the log may call
    /// this.
    pub fn stored(&self, partition: i64, offset: i64, group: Group, seq: Option<i64>) {
        self.state().stored(partition, offset, group, seq);
    }

    /// Calls `append` once with the group's next record number, counted from 0. The number is the
    /// `seq` of the record's `send` and `stored` events.
    ///
    /// The group is locked while `append` runs, so numbers follow the order of the appends.
    /// `append` must not call this method.
    pub fn number(&self, group: Group, append: impl FnOnce(u64)) {
        self.0.sends.number(group, append);
    }

    /// The last ticket issued. Take it before sending a claim or a commit to a store; see
    /// [`Member::own`].
    pub fn ticket(&self) -> i64 {
        self.state().history.now()
    }

    /// Writes `finish`: the run is over, and every record should be terminal.
    pub fn finish(&self) {
        self.write(&Event::Finish);
    }

    /// Creates a member with this name.
    ///
    /// A [`Member`] records until it crashes. After a restart, create another, with the same or a
    /// new name.
    ///
    /// With the feature `observer`, it records a consumer:
    ///
    /// ```
    /// use procession_ordercheck::Recorder;
    /// # use procession_core::*;
    /// # #[cfg(feature = "observer")]
    /// # fn f(log: std::sync::Arc<dyn Log>, builder: ConsumerBuilder) -> std::io::Result<()> {
    /// let recorder = Recorder::create("history.jsonl")?;
    /// let producer = Producer::builder(log).observer(recorder.clone()).build();
    /// let consumer = builder.observer(recorder.member("m1")).build();
    /// // … run, then: recorder.finish(); and `ordercheck check history.jsonl`
    /// # Ok(()) }
    /// ```
    pub fn member(&self, name: impl Into<String>) -> Member {
        Member::new(self.clone(), name.into())
    }

    /// The lines so far, if the history is [in memory](Self::in_memory). Otherwise empty.
    pub fn lines(&self) -> String {
        String::from_utf8_lossy(self.state().history.lines()).into_owned()
    }

    /// Writes the buffered lines, without syncing.
    ///
    /// # Errors
    /// The first write error, on every call after it occurred.
    pub fn flush(&self) -> io::Result<()> {
        self.state().history.flush()
    }

    fn fresh(history: HistoryWriter) -> Self {
        Self::new(history, Known::default(), 0)
    }

    fn new(history: HistoryWriter, known: Known, first: u64) -> Self {
        let state = State {
            history,
            known,
            #[cfg(feature = "observer")]
            logs: Vec::new(),
            #[cfg(feature = "observer")]
            handed_over: std::collections::HashSet::new(),
        };
        Self(Arc::new(Shared { state: Mutex::new(state), sends: Sends::from(first) }))
    }

    /// A panic elsewhere under the lock leaves whole lines behind: the history goes on.
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
