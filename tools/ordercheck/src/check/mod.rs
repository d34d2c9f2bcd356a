//! The checker: one line at a time, each event to the rules it concerns.

mod claims;
mod effects;
mod end;
mod log;
mod pauses;
mod peaks;
mod progress;
mod records;
mod repeats;
mod sends;
mod sent;
mod subscription;
mod turns;

use std::collections::{HashMap, HashSet};

use self::log::{Lane, Log, Pos, Record};
use self::subscription::{Standing, Sub};
use crate::event::{Event, Place, Seen};
use crate::hash::Map;
use crate::parse::{Extra, Malformed, parse_all};
use crate::report::{Anomaly, Counts, Report, shown};

/// The optional rules to check.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Options {
    /// A11: the maximum replays per crash or handoff.
    pub max_replay: Option<u64>,
    /// A12: no effect may be applied twice.
    pub dedup: bool,
    /// A14: allow records that never started and are above every commit.
    pub allow_backlog: bool,
    /// A15: no record of a group may succeed after a dead-lettered one.
    pub cascade: bool,
    /// Equal keys in different partitions are different groups. Disables A8 and A9.
    pub partition_scope: bool,
}

/// Checks a history line by line.
#[derive(Debug, Default)]
pub struct Checker {
    options: Options,
    strict_zombies: bool,
    line: u64,
    blank: Option<u64>,
    ticket: Option<i64>,
    log: Log,
    subs: Vec<Sub>,
    sub_ids: Map<String, usize>,
    members: Map<String, u32>,
    pauses: pauses::Pauses,
    last_crash: Option<u64>,
    /// Replays by the line of the crash or handoff they are charged to.
    charges: HashMap<u64, u64>,
    /// What turns and effects said of records, where it is not judged yet.
    claims: claims::Claims,
    /// The contradictions already named.
    contradicted: HashSet<(i64, i64, u32)>,
    /// How every subscription stood at `finish`, and where the log began.
    finished: Option<Finished>,
    counts: Counts,
    found: Vec<Anomaly>,
}

#[derive(Debug, Default)]
struct Finished {
    standings: Vec<Map<i64, Standing>>,
    trims: HashMap<i64, i64>,
}

impl Checker {
    /// Creates a checker for a new history.
    pub fn new(options: Options) -> Self {
        Self { options, log: Log::new(options.partition_scope), ..Self::default() }
    }

    /// Whether a zombie is excused only if its member was frozen or blocked. False by default, which
    /// excuses every zombie.
    ///
    /// The history must then show the member between `pause` and `resume` at some time while it held
    /// the claim. A1, A3 and A13 apply to all other zombies, and A7 reports those that begin after a
    /// turn of a later owner. Call this before the first line.
    #[must_use]
    pub const fn strict_zombies(mut self, strict: bool) -> Self {
        self.strict_zombies = strict;
        self
    }

    /// Reads the next line, without its newline.
    ///
    /// # Errors
    /// If the line is malformed. The history cannot be checked then.
    pub fn line(&mut self, text: &str) -> Result<(), Malformed> {
        self.line += 1;
        // Only the very last line may be blank, and that shows when another one follows.
        if let Some(line) = self.blank {
            return Err(Malformed { line, column: None, why: "a blank line".into() });
        }
        if text.trim().is_empty() {
            self.blank = Some(self.line);
            return Ok(());
        }
        let (ticket, event, extra) = parse_all(self.line, text)?;
        self.next(ticket, event.seen(), extra)
    }

    fn next(&mut self, ticket: i64, event: Seen<'_>, extra: Extra) -> Result<(), Malformed> {
        if let Some(before) = self.ticket.filter(|before| ticket <= *before) {
            let why = format!("the ticket {ticket} is not above {before}, the one before");
            return Err(Malformed { line: self.line, column: None, why });
        }
        self.ticket = Some(ticket);
        self.counts.events += 1;
        self.event(event, extra)
    }

    /// Checks the rules that need the whole history, and returns the report.
    pub fn finish(mut self) -> Report {
        self.judge_end();
        self.found.sort_by_key(|anomaly| (anomaly.lines.last().copied(), anomaly.code));
        self.counts.groups = self.log.groups.len() as u64;
        Report { anomalies: self.found, counts: self.counts }
    }

    fn event(&mut self, event: Seen<'_>, extra: Extra) -> Result<(), Malformed> {
        let Extra { isolated, handover } = extra;
        match event {
            Event::Send { group, seq, result } => self.send(group, seq, result),
            Event::Stored { partition, offset, group, seq } => {
                self.stored(partition, offset, group, seq);
            }
            Event::Route { group, partition, epoch } => {
                self.log.route(group, partition, epoch, self.line);
            }
            Event::Barrier { group, epoch } => self.log.barrier(group, epoch),
            Event::Trim { partition, offset } => self.trim(partition, offset),
            Event::Own { sub, partition, owner } => self.own(sub, partition, &owner),
            Event::Drop { sub, partition, owner, drained } => {
                self.drop_ownership(sub, partition, &owner, drained, handover);
            }
            Event::Begin { place, attempt, owner } => self.begin(&place, attempt, &owner),
            Event::End { place, attempt, owner, verdict } => {
                return self.end(&place, attempt, &owner, verdict);
            }
            Event::Effect { place, seq, owner, result } => {
                self.effect(&place, seq, &owner, result);
            }
            Event::Part { place, parting, .. } => self.part(&place, parting),
            Event::Redrive { place } => self.redrive(&place),
            Event::Commit { sub, partition, next, done, owner, result } => {
                self.commit(
                    sub,
                    partition,
                    progress::Progress { next, done, isolated, line: self.line },
                    owner.epoch,
                    result,
                );
            }
            Event::Reset { sub, partition, offset } => self.reset(sub, partition, offset),
            Event::Crash { member } => self.crash(member),
            Event::Pause { member } => {
                let member = self.member(member);
                self.pauses.pause(member, self.line);
            }
            Event::Resume { member } => {
                let member = self.member(member);
                self.pauses.resume(member, self.line);
            }
            Event::Finish => self.note_finish(),
        }
        Ok(())
    }

    fn note_finish(&mut self) {
        let standings = self.subs.iter().map(Sub::standings).collect();
        let parts = self.log.partitions.iter();
        let trims = parts.map(|(partition, part)| (*partition, part.trim)).collect();
        self.finished = Some(Finished { standings, trims });
    }

    /// The subscription of that name; a new one has everything stored before it.
    fn sub(&mut self, name: &str) -> usize {
        if self.subs.first().is_some_and(|first| first.name == name) {
            return 0;
        }
        if let Some(sub) = self.sub_ids.get(name) {
            return *sub;
        }
        self.subs.push(Sub::new(name, &mut self.log));
        self.sub_ids.insert(name.to_owned(), self.subs.len() - 1);
        self.subs.len() - 1
    }

    fn member(&mut self, name: &str) -> u32 {
        if let Some(member) = self.members.get(name) {
            return *member;
        }
        let member = self.members.len() as u32;
        self.members.insert(name.to_owned(), member);
        member
    }

    fn locate(&mut self, place: &Spot<'_>) -> Located {
        let sub = self.sub(place.sub);
        let group = self.log.group(place.group);
        let lane = self.log.lane(place.partition, group);
        let record = self.log.record(place.partition, place.offset);
        let pos = self.log.pos(place.partition, place.offset, group, record.as_ref());
        Located { sub, group, lane, pos, record }
    }

    fn report(
        &mut self,
        code: usize,
        group: Option<u32>,
        at: At,
        mut lines: Vec<u64>,
        why: String,
    ) {
        lines.sort_unstable();
        lines.dedup();
        let (partition, offset, sub) = match at {
            At::Log(partition, offset) => (partition, offset, None),
            At::Sub(sub, partition, offset) => (Some(partition), offset, Some(sub)),
        };
        let sub = sub.map(|sub| self.subs[sub].name.as_str()).filter(|name| *name != "main");
        let why = match sub {
            Some(sub) => format!("{why} (subscription {})", shown(sub.as_bytes())),
            None => why,
        };
        let group = group.map(|group| self.log.groups[group as usize].name.to_vec());
        self.found.push(Anomaly { code, group, partition, offset, lines, why });
    }
}

/// A record, as a line names it.
type Spot<'a> = Place<&'a str, &'a [u8]>;

/// A record, as the checker knows it.
struct Located {
    sub: usize,
    group: u32,
    lane: Lane,
    pos: Pos,
    /// What is stored there, if anything is.
    record: Option<Record>,
}

/// Where an anomaly is: in the log itself, or as a subscription sees it.
enum At {
    Log(Option<i64>, Option<i64>),
    Sub(usize, i64, Option<i64>),
}
