//! Describes events in words.

use crate::event::{Applied, Event, Handover, Parting, Place, Verdict};
use crate::parse::parse_all;
use crate::report::shown;

/// Whether an event is relevant to a group: it names the group, a member, or one of `partitions`.
pub fn concerns(event: &Event, group: &[u8], partitions: &[i64]) -> bool {
    match event {
        Event::Send { group: other, .. }
        | Event::Stored { group: other, .. }
        | Event::Route { group: other, .. }
        | Event::Barrier { group: other, .. } => other == group,
        Event::Begin { place, .. }
        | Event::End { place, .. }
        | Event::Effect { place, .. }
        | Event::Part { place, .. }
        | Event::Redrive { place } => place.group == group,
        Event::Own { partition, .. }
        | Event::Drop { partition, .. }
        | Event::Reset { partition, .. }
        | Event::Commit { partition, .. }
        | Event::Trim { partition, .. } => partitions.contains(partition),
        Event::Crash { .. } | Event::Pause { .. } | Event::Resume { .. } | Event::Finish => true,
    }
}

/// The partition that the event assigns to its group, if any.
pub fn partition(event: &Event) -> Option<i64> {
    match event {
        Event::Stored { partition, .. } | Event::Route { partition, .. } => Some(*partition),
        Event::Begin { place, .. } | Event::Effect { place, .. } => Some(place.partition),
        _ => None,
    }
}

/// Like [`explain`], and also describes the `handover` field of the event's `line` in the history.
pub fn explain_line(event: &Event, line: &str) -> String {
    let Event::Drop { sub, partition, owner, .. } = event else { return explain(event) };
    match parse_all(0, line).ok().and_then(|(.., extra)| extra.handover) {
        None => explain(event),
        Some(Handover::Running) => format!("{}; its open turns keep running", explain(event)),
        Some(Handover::Expired) => {
            let (member, sub, epoch) = (word(&owner.member), word(sub), owner.epoch);
            format!(
                "{member} finds the handover of partition {partition} for {sub}, epoch {epoch}, expired"
            )
        }
    }
}

/// Describes an event in one line.
pub fn explain(event: &Event) -> String {
    match event {
        Event::Send { seq, result, .. } => format!("send of seq {seq}: {result:?}").to_lowercase(),
        Event::Stored { partition, offset, seq, .. } => {
            let seq = seq.map_or_else(String::new, |seq| format!(", seq {seq}"));
            format!("stored at {partition}/{offset}{seq}")
        }
        Event::Own { sub, partition, owner } => {
            let (member, sub) = (word(&owner.member), word(sub));
            format!("{member} owns partition {partition} for {sub}, epoch {}", owner.epoch)
        }
        Event::Drop { sub, partition, owner, drained } => {
            let how = if *drained { "drained" } else { "lost" };
            let (member, sub, epoch) = (word(&owner.member), word(sub), owner.epoch);
            format!("{member} releases partition {partition} for {sub}, epoch {epoch}, {how}")
        }
        Event::Begin { place, attempt, owner } => {
            let (member, epoch) = (word(&owner.member), owner.epoch);
            format!("{} begins, attempt {attempt}, by {member}, epoch {epoch}", at(place))
        }
        Event::End { place, attempt, owner, verdict } => {
            let verdict = match verdict {
                Verdict::Ok => "ok",
                Verdict::NotOk(word) => word,
            };
            let member = word(&owner.member);
            format!("{} ends {verdict}, attempt {attempt}, by {member}", at(place))
        }
        Event::Effect { place, owner, result, .. } => {
            let result = match result {
                Applied::Applied => "applied",
                Applied::Duplicate => "a duplicate",
                Applied::Fenced => "fenced",
            };
            let (member, epoch) = (word(&owner.member), owner.epoch);
            format!("{} effect {result}, by {member}, epoch {epoch}", at(place))
        }
        Event::Part { place, parting, why } => {
            let parting = match parting {
                Parting::Skip => "skipped",
                Parting::Dead => "dead",
                Parting::ParkRecord => "parked",
                Parting::ParkGroup => "parked with its group",
            };
            let why = if why.is_empty() { String::new() } else { format!(": {why:?}") };
            format!("{} {parting}{why}", at(place))
        }
        Event::Redrive { place } => format!("{} redriven", at(place)),
        Event::Commit { sub, partition, next, done, owner, result } => {
            let result = format!("{result:?}").to_lowercase();
            let (member, sub) = (word(&owner.member), word(sub));
            format!(
                "{member} commits partition {partition} for {sub} up to {next}, finished above {done:?}: {result}"
            )
        }
        Event::Reset { sub, partition, offset } => {
            format!("partition {partition} reset to {offset} for {}", word(sub))
        }
        Event::Route { partition, epoch, .. } => {
            format!("routed to partition {partition}, routing epoch {epoch}")
        }
        Event::Barrier { epoch, .. } => format!("barrier of routing epoch {epoch}"),
        Event::Crash { member } => format!("{} crashes", word(member)),
        Event::Pause { member } => format!("{} pauses", word(member)),
        Event::Resume { member } => format!("{} resumes", word(member)),
        Event::Trim { partition, offset } => format!("partition {partition} trimmed to {offset}"),
        Event::Finish => "finish".to_owned(),
    }
}

fn at(place: &Place) -> String {
    let sub = if place.sub == "main" { String::new() } else { format!("{} ", word(&place.sub)) };
    format!("{sub}{}/{}", place.partition, place.offset)
}

/// A name as one word, which a newline in it does not end.
fn word(name: &str) -> String {
    shown(name.as_bytes())
}
