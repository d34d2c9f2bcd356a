//! Prints the result of a run.

use std::fmt;

use crate::args::{Args, PolicyName};
use crate::check::{Tally, Verdict};
use crate::flow::Ran;
use crate::poison::Poison;

pub(crate) struct Report<'a> {
    pub(crate) args: &'a Args,
    pub(crate) poison: &'a Poison,
    pub(crate) verdict: &'a Verdict,
    pub(crate) ran: &'a Ran,
    /// The output holds every event of every case, in file order.
    pub(crate) in_file_order: bool,
    pub(crate) slowdown: Option<f64>,
}

impl fmt::Display for Report<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { args, poison, verdict, ran, .. } = self;
        let Verdict { bad, others, .. } = verdict;
        writeln!(
            f,
            "{:<22} {:>6} {:>7} {:>8} {:>8} {:>8} {:>8} {:>5}",
            "", "cases", "events", "handled", "skipped", "moved", "blocked", "lost"
        )?;
        for (name, tally) in [("with a bad event", bad), ("all others", others)] {
            let Tally { cases, events, handled, skipped, moved, blocked, lost } = tally;
            writeln!(
                f,
                "{name:<22} {cases:>6} {events:>7} {handled:>8} {skipped:>8} {moved:>8} {blocked:>8} {lost:>5}"
            )?;
        }
        if !verdict.sample.is_empty() {
            writeln!(f, "\n+ handled   x refused   . waits behind it")?;
        }
        for (case, signs) in &verdict.sample {
            writeln!(f, "{case:<22} {signs}")?;
        }
        let redriven = ran.summary.records_redriven;
        if args.redrive {
            let all = bad.handled == bad.events && others.handled == others.events;
            let now = match args.policy {
                _ if self.in_file_order => "has every event of every case, in file order",
                PolicyName::Skip => "lacks the skipped events, which cannot be redriven",
                PolicyName::DeadLetter if all => {
                    "has every event; redriven dead letters come after the later events of their case"
                }
                _ => "is wrong",
            };
            writeln!(f, "\n{redriven} events were redriven. The output {now}.")?;
        }
        let moved = bad.moved + others.moved;
        let (dead, parked) = if args.policy == PolicyName::Park { (0, moved) } else { (moved, 0) };
        write!(
            f,
            "\npolicy={} records={} bad={} skipped={} dead={dead} parked={parked} lost={} reordered={}",
            args.policy,
            poison.events(),
            poison.count(),
            bad.skipped,
            verdict.lost(),
            verdict.reordered,
        )?;
        match self.slowdown {
            Some(slowdown) => write!(f, " others_slowdown={slowdown:.2}")?,
            None => f.write_str(" others_slowdown=unmeasured")?,
        }
        if args.redrive {
            write!(f, " redriven={redriven} in_file_order={}", self.in_file_order)?;
        }
        writeln!(f)
    }
}
