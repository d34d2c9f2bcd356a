//! One member of a run, as the history names it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::line::Optional;
use super::{Recorder, State};
use crate::event::{Applied, Committed, Event, Owner, Place};
use crate::isolated::Isolated;

/// A member of a recorded run. Clones are the same member.
///
/// With the feature `observer`, pass it to a consumer's builder as the observer.
///
/// ```
/// use procession_ordercheck::Recorder;
///
/// let recorder = Recorder::in_memory();
/// let member = recorder.member("m1");
/// member.pause();
/// member.crash();
/// member.resume(); // not written after a crash
/// assert_eq!(
///     recorder.lines(),
///     "{\"t\":1,\"e\":\"pause\",\"m\":\"m1\"}\n{\"t\":2,\"e\":\"crash\",\"m\":\"m1\"}\n",
/// );
/// ```
#[derive(Clone, Debug)]
pub struct Member {
    pub(super) recorder: Recorder,
    name: Arc<str>,
    /// Set and read under the recorder's lock alone.
    gone: Arc<AtomicBool>,
}

impl Member {
    pub(super) fn new(recorder: Recorder, name: String) -> Self {
        Self { recorder, name: name.into(), gone: Arc::default() }
    }

    /// The member's name in the history.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Writes an event and returns its ticket, or `None` if the member has crashed.
    pub fn write(&self, event: &Event) -> Option<i64> {
        self.alive(|state| state.write(event))
    }

    /// Writes `crash`, which ends the member's open turns. Later events of this member and its
    /// clones are not written.
    pub fn crash(&self) {
        self.alive(|state| {
            state.write(&Event::Crash { member: self.name().to_owned() });
            self.gone.store(true, Ordering::Relaxed);
        });
    }

    /// Writes `pause`. The member's open turns stay open.
    pub fn pause(&self) {
        self.write(&Event::Pause { member: self.name().to_owned() });
    }

    /// Writes `resume`.
    pub fn resume(&self) {
        self.write(&Event::Resume { member: self.name().to_owned() });
    }

    /// Writes that the member owns a partition from `epoch` on. `asked` is the
    /// [ticket](Recorder::ticket) taken before the request to the store.
    ///
    /// A claim and its line are not atomic. If a newer claim was written after `asked`, this one
    /// may still have come first: it is omitted, and the member's turns under it count as zombies.
    /// If the newer claim was written before `asked`, this one should have been refused, and is
    /// written.
    pub fn own(&self, sub: &str, partition: i64, epoch: i64, asked: i64) {
        self.alive(|state| {
            if !state.raced(sub, partition, epoch, asked) {
                let (sub, owner) = (sub.to_owned(), self.owner(epoch));
                let optional = Optional { asked: Some(asked), ..Optional::default() };
                state.write_with(&Event::Own { sub, partition, owner }, optional);
            }
        });
    }

    /// Writes the result of a commit, with the [ticket](Recorder::ticket) taken before the request.
    ///
    /// If a newer claim was written in between, an `ok` may predate it and is written as `unknown`.
    pub fn commit(
        &self,
        (sub, partition, epoch): (&str, i64, i64),
        (next, done): (i64, Vec<(i64, i64)>),
        result: Committed,
        asked: i64,
    ) {
        self.commit_isolated((sub, partition, epoch), (next, done), None, result, asked);
    }

    /// Like [`commit`](Self::commit), with the exact progress if groups are isolated.
    pub fn commit_isolated(
        &self,
        (sub, partition, epoch): (&str, i64, i64),
        (next, done): (i64, Vec<(i64, i64)>),
        isolated: Option<&Isolated>,
        result: Committed,
        asked: i64,
    ) {
        self.alive(|state| {
            let raced = state.raced(sub, partition, epoch, asked);
            let result = if raced && result == Committed::Ok { Committed::Unknown } else { result };
            let (sub, owner) = (sub.to_owned(), self.owner(epoch));
            let event = Event::Commit { sub, partition, next, done, owner, result };
            state.write_with(&event, Optional { isolated, handover: None, asked: Some(asked) });
        });
    }

    /// Writes what a sink did with a record's effect under `epoch`. Call it inside the sink, where
    /// the order of effects is decided.
    pub fn effect(&self, place: Place, seq: Option<i64>, epoch: i64, result: Applied) {
        self.write(&Event::Effect { place, seq, owner: self.owner(epoch), result });
    }

    pub(super) fn owner(&self, epoch: i64) -> Owner {
        Owner { member: self.name().to_owned(), epoch }
    }

    /// Does something to the history, unless this life is over.
    pub(super) fn alive<T>(&self, act: impl FnOnce(&mut State) -> T) -> Option<T> {
        let mut state = self.recorder.state();
        (!self.gone.load(Ordering::Relaxed)).then(|| act(&mut state))
    }
}
