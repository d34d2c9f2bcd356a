//! From what procession tells its observers to the events of a history.
//!
//! The first log that comes into sight has the plain numbers of its partitions and the plain keys
//! of its groups. The partitions of the n-th one after it have 65536 x n added, and its groups have
//! `log<n>/` before them. A record without a group is one by itself, named `(no key) <p>/<o>`.

use procession_core::{
    Asked, CommitEnd, GroupKey, Holding, LetterKind, LogUuid, Observed, Observer, Progress,
    SendEnd, Spot, TurnEnd,
};

use super::line::Optional;
use super::{Member, Recorder, State};
use crate::event::{Committed, Event, Group, Handover, Parting, Place, Sent, Verdict};
use crate::isolated::{Isolated, NO_KEY};

/// The partitions of a log, as far as a history can tell them from those of the next one.
const PARTITIONS: i64 = 1 << 16;

impl Observer for Member {
    fn observe(&self, event: &Observed<'_>) {
        match *event {
            Observed::Sent { .. } | Observed::Stored { .. } => {
                self.alive(|state| state.shared(event));
            }
            Observed::Owned { holding, asked } => {
                let partition = self.recorder.state().partition(&holding);
                self.own(holding.subscription, partition, epoch(&holding), asked.0 as i64);
            }
            Observed::Committed { holding, progress, end, asked } => {
                let partition = self.recorder.state().partition(&holding);
                let holding = (holding.subscription, partition, epoch(&holding));
                let isolated = isolated(progress, partition);
                self.commit_isolated(
                    holding,
                    covered(progress),
                    isolated.as_ref(),
                    committed(end),
                    asked.0 as i64,
                );
            }
            Observed::HandedOver { holding } => {
                self.alive(|state| {
                    let claim = state.claim(&holding);
                    state.handed_over.insert(claim);
                });
            }
            Observed::Dropped { holding, drained } => {
                self.alive(|state| {
                    let claim = state.claim(&holding);
                    let handover = state.handed_over.remove(&claim).then_some(Handover::Running);
                    self.write_drop(state, claim, drained, handover);
                });
            }
            Observed::HandoverExpired { holding } => {
                self.alive(|state| {
                    let claim = state.claim(&holding);
                    self.write_drop(state, claim, false, Some(Handover::Expired));
                });
            }
            _ => drop(self.alive(|state| {
                let event = self.turn(state, event)?;
                let ticket = state.write(&event);
                state.end_later_redrives(&event);
                Some(ticket)
            })),
        }
    }

    fn asking(&self) -> Asked {
        self.recorder.asking()
    }

    fn send(&self, log: LogUuid, group: &GroupKey, append: &mut dyn FnMut(u64)) {
        self.recorder.send(log, group, append);
    }
}

/// Observes producers, which have no name in a history. Use a [`Member`] for a consumer: a
/// `Recorder` ignores member events.
impl Observer for Recorder {
    fn observe(&self, event: &Observed<'_>) {
        self.state().shared(event);
    }

    fn asking(&self) -> Asked {
        Asked(self.ticket() as u64)
    }

    fn send(&self, log: LogUuid, group: &GroupKey, append: &mut dyn FnMut(u64)) {
        let group = {
            let log = self.state().log(log);
            name(log, group)
        };
        self.number(group, append);
    }
}

impl Member {
    fn write_drop(
        &self,
        state: &mut State,
        (sub, partition, epoch): (String, i64, i64),
        drained: bool,
        handover: Option<Handover>,
    ) {
        let event = Event::Drop { sub, partition, owner: self.owner(epoch), drained };
        state.write_with(&event, Optional { handover, ..Optional::default() });
    }

    /// An event that needs nothing but its own words.
    fn turn(&self, state: &mut State, event: &Observed<'_>) -> Option<Event> {
        Some(match *event {
            Observed::Began { holding, spot, attempt } => Event::Begin {
                place: state.place(&holding, &spot),
                attempt: i64::from(attempt),
                owner: self.owner(epoch(&holding)),
            },
            Observed::Ended { holding, spot, attempt, end } => Event::End {
                place: state.place(&holding, &spot),
                attempt: i64::from(attempt),
                owner: self.owner(epoch(&holding)),
                verdict: verdict(end),
            },
            Observed::Skipped { holding, spot, why } => Event::Part {
                place: state.place(&holding, &spot),
                parting: Parting::Skip,
                why: why.to_owned(),
            },
            Observed::Removed { holding, spot, kind, why } => Event::Part {
                place: state.place(&holding, &spot),
                parting: match kind {
                    LetterKind::Parked => Parting::ParkGroup,
                    _ => Parting::Dead,
                },
                why: why.to_owned(),
            },
            Observed::Returned { holding, spot } => {
                Event::Redrive { place: state.place(&holding, &spot) }
            }
            Observed::Moved { holding, to } => Event::Reset {
                sub: holding.subscription.to_owned(),
                partition: state.partition(&holding),
                offset: int(to.get()),
            },
            _ => return None,
        })
    }
}

impl State {
    /// What producers and members tell alike.
    fn shared(&mut self, event: &Observed<'_>) {
        match *event {
            Observed::Sent { log, group, number, end } => {
                let group = name(self.log(log), group);
                self.write(&Event::Send { group, seq: int(number), result: sent(end) });
            }
            Observed::Stored { spot, number } => {
                let (partition, offset, group) = self.spot(&spot);
                self.stored(partition, offset, group, number.map(int));
            }
            _ => {}
        }
    }

    /// A record that fails again stays in its log with its successors. The consumer reports only that record: it
    /// cannot know that a member began to redrive a successor before it crashed.
    fn end_later_redrives(&mut self, event: &Event) {
        if let Event::Part { place, parting, why } = event
            && why == "again"
        {
            for place in self.known.redriven_after(place) {
                let why = "an earlier record failed again".to_owned();
                self.write(&Event::Part { place, parting: *parting, why });
            }
        }
    }

    fn place(&mut self, holding: &Holding<'_>, spot: &Spot<'_>) -> Place {
        let (partition, offset, group) = self.spot(spot);
        Place { sub: holding.subscription.to_owned(), partition, offset, group }
    }

    fn spot(&mut self, spot: &Spot<'_>) -> (i64, i64, Group) {
        let log = self.log(spot.log);
        let (partition, offset) = (number(log, spot.partition.get()), int(spot.offset.get()));
        let group = spot.group.map(|group| name(log, group));
        let group = group.unwrap_or_else(|| format!("{NO_KEY}{partition}/{offset}").into_bytes());
        (partition, offset, group)
    }

    /// The subscription, the partition and the epoch.
    fn claim(&mut self, holding: &Holding<'_>) -> (String, i64, i64) {
        (holding.subscription.to_owned(), self.partition(holding), epoch(holding))
    }

    fn partition(&mut self, holding: &Holding<'_>) -> i64 {
        number(self.log(holding.log), holding.partition.get())
    }

    /// Which one it is, counted from 0.
    fn log(&mut self, uuid: LogUuid) -> usize {
        let known = self.logs.iter().position(|log| *log == uuid);
        known.unwrap_or_else(|| {
            self.logs.push(uuid);
            self.logs.len() - 1
        })
    }
}

fn number(log: usize, partition: u32) -> i64 {
    log as i64 * PARTITIONS + i64::from(partition)
}

fn name(log: usize, group: &GroupKey) -> Group {
    if log == 0 {
        return group.as_bytes().to_vec();
    }
    [prefix(log).as_bytes(), group.as_bytes()].concat()
}

fn prefix(log: usize) -> String {
    if log == 0 { String::new() } else { format!("log{log}/") }
}

fn epoch(holding: &Holding<'_>) -> i64 {
    int(holding.epoch.get())
}

fn int(value: u64) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}

fn covered(progress: &Progress) -> (i64, Vec<(i64, i64)>) {
    let done = progress.done.iter().map(|(from, to)| (int(from.get()), int(to.get())));
    (int(progress.next.get()), done.collect())
}

fn isolated(progress: &Progress, partition: i64) -> Option<Isolated> {
    let exact = progress.isolated()?;
    let tenants = int(exact.isolated_tenants() as u64);
    // The history does not say which groups belong to a tenant.
    let (next, done) = covered(if tenants == 0 { &exact.others } else { progress });
    let cursors = exact.cursors.iter().map(|it| (it.group, int(it.next.get()))).collect();
    Some(Isolated {
        next,
        done,
        cursors,
        prefix: prefix((partition / PARTITIONS) as usize),
        tenants,
    })
}

const fn sent(end: SendEnd) -> Sent {
    match end {
        SendEnd::Stored => Sent::Ok,
        SendEnd::Refused => Sent::Fail,
        _ => Sent::Unknown,
    }
}

const fn committed(end: CommitEnd) -> Committed {
    match end {
        CommitEnd::Done => Committed::Ok,
        CommitEnd::Refused => Committed::Refused,
        _ => Committed::Unknown,
    }
}

const fn verdict(end: TurnEnd) -> Verdict {
    match end {
        TurnEnd::Done => Verdict::Ok,
        TurnEnd::Transient => Verdict::NotOk("transient"),
        TurnEnd::Permanent => Verdict::NotOk("permanent"),
        TurnEnd::Panicked => Verdict::NotOk("panic"),
        TurnEnd::TimedOut => Verdict::NotOk("timeout"),
        TurnEnd::Cancelled | TurnEnd::Postponed => Verdict::NotOk("cancelled"),
        _ => Verdict::NotOk("released"),
    }
}
