//! Writes a sound history to standard output, as long as you like: something to time the checker
//! with, and to look at.
//!
//! ```text
//! cargo run --release -p procession-ordercheck --example generate -- --events 10000000 \
//!     | cargo run --release -p procession-ordercheck -- check -
//! ```

use std::collections::{BTreeSet, VecDeque};
use std::io::{self, BufWriter};

use clap::Parser;
use fastrand::Rng;
use procession_ordercheck::{Applied, Committed, Event, Owner, Place, Recorder, Sent, Verdict};

/// Writes a sound history of a made-up run.
#[derive(Debug, Parser)]
struct Args {
    /// How many lines, about: what is open then is still finished.
    #[arg(long, default_value_t = 1_000_000)]
    events: i64,
    /// Groups that all stay alive.
    #[arg(long, default_value_t = 100_000)]
    groups: usize,
    /// Partitions they are spread over.
    #[arg(long, default_value_t = 16)]
    partitions: usize,
    /// Records stored and not done, over all partitions.
    #[arg(long, default_value_t = 10_000)]
    backlog: usize,
    /// One turn in so many fails and is tried again; 0: none.
    #[arg(long, default_value_t = 50)]
    retry: u32,
    /// A partition changes hands once in so many lines; 0: never.
    #[arg(long, default_value_t = 100_000)]
    handoff: i64,
    /// Each good end comes with an applied effect.
    #[arg(long)]
    effects: bool,
    /// The seed of it all.
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

struct Partition {
    number: i64,
    next: i64,
    unfinished: BTreeSet<i64>,
    /// Groups with something to do and nothing running.
    ready: VecDeque<usize>,
    running: VecDeque<usize>,
    epoch: i64,
    ended: u32,
}

#[derive(Default)]
struct Group {
    sent: i64,
    /// Offsets waiting, the first of them perhaps running, and its attempt.
    waiting: VecDeque<i64>,
    attempt: i64,
}

struct Run {
    args: Args,
    rng: Rng,
    recorder: Recorder,
    partitions: Vec<Partition>,
    groups: Vec<Group>,
    open: usize,
}

fn main() -> io::Result<()> {
    let args = Args::parse();
    let partition = |number| Partition {
        number: number as i64,
        next: 0,
        unfinished: BTreeSet::new(),
        ready: VecDeque::new(),
        running: VecDeque::new(),
        epoch: 0,
        ended: 0,
    };
    let mut run = Run {
        rng: Rng::with_seed(args.seed),
        recorder: Recorder::to(BufWriter::new(io::stdout())),
        partitions: (0..args.partitions.max(1)).map(partition).collect(),
        groups: std::iter::repeat_with(Group::default).take(args.groups.max(1)).collect(),
        open: 0,
        args,
    };
    let mut handed = 0;
    (0..run.partitions.len()).for_each(|at| run.own(at));
    while run.recorder.ticket() < run.args.events {
        if run.open < run.args.backlog {
            run.store();
        }
        let at = run.rng.usize(..run.partitions.len());
        run.work(at);
        if run.args.handoff > 0 && run.recorder.ticket() / run.args.handoff > handed {
            handed = run.recorder.ticket() / run.args.handoff;
            run.hand_off(at);
        }
    }
    for at in 0..run.partitions.len() {
        while !run.partitions[at].unfinished.is_empty() {
            run.work(at);
        }
        run.commit(at);
    }
    run.recorder.finish();
    run.recorder.flush()
}

impl Run {
    fn store(&mut self) {
        let group = self.rng.usize(..self.groups.len());
        let at = group % self.partitions.len();
        let (partition, state) = (&mut self.partitions[at], &mut self.groups[group]);
        let (offset, seq) = (partition.next, state.sent);
        partition.next += 1;
        partition.unfinished.insert(offset);
        state.sent += 1;
        state.waiting.push_back(offset);
        if state.waiting.len() == 1 {
            state.attempt = 1;
            partition.ready.push_back(group);
        }
        self.open += 1;
        let partition = at as i64;
        self.recorder.write(&Event::Stored {
            partition,
            offset,
            group: name(group),
            seq: Some(seq),
        });
        self.recorder.write(&Event::Send { group: name(group), seq, result: Sent::Ok });
    }

    /// Something begins, or ends: the longer there is to choose from, the more is running.
    fn work(&mut self, at: usize) {
        let partition = &mut self.partitions[at];
        let begins = partition.running.len() < 8 || self.rng.bool();
        if begins && let Some(group) = partition.ready.pop_front() {
            partition.running.push_back(group);
            let (place, attempt, owner) = self.turn(at, group);
            self.recorder.write(&Event::Begin { place, attempt, owner });
        } else {
            self.end(at);
        }
    }

    fn end(&mut self, at: usize) {
        let partition = &mut self.partitions[at];
        if partition.running.is_empty() {
            return;
        }
        let which = self.rng.usize(..partition.running.len());
        let Some(group) = partition.running.swap_remove_back(which) else { return };
        let (place, attempt, owner) = self.turn(at, group);
        if self.args.retry > 0 && self.rng.u32(..self.args.retry) == 0 {
            self.groups[group].attempt += 1;
            self.partitions[at].ready.push_back(group);
            let verdict = Verdict::NotOk("transient");
            self.recorder.write(&Event::End { place, attempt, owner, verdict });
            return;
        }
        if self.args.effects {
            let (place, owner, result) = (place.clone(), owner.clone(), Applied::Applied);
            self.recorder.write(&Event::Effect { place, seq: None, owner, result });
        }
        self.partitions[at].unfinished.remove(&place.offset);
        self.recorder.write(&Event::End { place, attempt, owner, verdict: Verdict::Ok });
        let (partition, state) = (&mut self.partitions[at], &mut self.groups[group]);
        state.waiting.pop_front();
        state.attempt = 1;
        if !state.waiting.is_empty() {
            partition.ready.push_back(group);
        }
        self.open -= 1;
        partition.ended += 1;
        if partition.ended.is_multiple_of(1000) {
            self.commit(at);
        }
    }

    fn commit(&self, at: usize) {
        let partition = &self.partitions[at];
        let mut unfinished = partition.unfinished.iter().copied().chain([partition.next]);
        let next = unfinished.next().unwrap_or(0);
        let mut last = next;
        let mut done = Vec::new();
        for offset in unfinished {
            if offset > last + 1 {
                done.push((last + 1, offset));
            }
            last = offset;
        }
        let (sub, owner) = ("main".to_owned(), self.owner(at));
        let partition = partition.number;
        let result = Committed::Ok;
        self.recorder.write(&Event::Commit { sub, partition, next, done, owner, result });
    }

    /// What is running ends, then somebody else owns it.
    fn hand_off(&mut self, at: usize) {
        while !self.partitions[at].running.is_empty() {
            self.end(at);
        }
        self.commit(at);
        let (sub, owner, partition) = ("main".to_owned(), self.owner(at), at as i64);
        self.recorder.write(&Event::Drop { sub, partition, owner, drained: true });
        self.own(at);
    }

    fn own(&mut self, at: usize) {
        self.partitions[at].epoch += 1;
        let (sub, owner) = ("main".to_owned(), self.owner(at));
        self.recorder.write(&Event::Own { sub, partition: at as i64, owner });
    }

    fn owner(&self, at: usize) -> Owner {
        let epoch = self.partitions[at].epoch;
        Owner { member: format!("m{}", (epoch as usize + at) % 4), epoch }
    }

    fn turn(&self, at: usize, group: usize) -> (Place, i64, Owner) {
        let state = &self.groups[group];
        let offset = state.waiting.front().copied().unwrap_or(0);
        let sub = "main".to_owned();
        let place = Place { sub, partition: at as i64, offset, group: name(group) };
        (place, state.attempt, self.owner(at))
    }
}

fn name(group: usize) -> Vec<u8> {
    format!("case-{group}").into_bytes()
}
