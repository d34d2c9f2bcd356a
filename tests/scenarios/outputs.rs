//! Judges the output log by the attempts that handlers have made.

use std::collections::{BTreeMap, BTreeSet};

use procession::producer::EVENT_ID_HEADER;
use procession::{Budget, Log, Partition, Position, Record, Want};

use crate::history::{Event, Fault, Reply};
use crate::scenario::{Feature, Id, Key};
use crate::world::{World, decode};

/// One record in one turn. It has one output, whose payload is the index of the attempt.
pub(crate) struct Attempt {
    pub(crate) id: Id,
    pub(crate) key: Key,
    pub(crate) is_redriven: bool,
    /// The length of the history when the turn had begun.
    began_at: usize,
    /// The length of the history when the turn had ended, if this record succeeded.
    pub(crate) succeeded_at: Option<usize>,
}

/// Notes an attempt of the record with this payload, and returns its index and its output.
pub(crate) fn attempt(world: &World, payload: &[u8], is_redriven: bool) -> (usize, Record) {
    let began_at = world.state().events.len();
    let ((id, key, _), attempts) = (decode(payload), &mut world.state().attempts);
    attempts.push(Attempt { id, key, is_redriven, began_at, succeeded_at: None });
    (attempts.len() - 1, Record::new(key.to_string(), (attempts.len() - 1).to_string()))
}

/// Call this after the last member has stopped.
pub(crate) async fn check(world: &World, log: &dyn Log) -> Result<(), Fault> {
    let mut stored = Vec::new();
    for (number, mut from) in (0..).zip(log.ends(Position::Earliest).await?) {
        let (partition, max) = (Partition::new(number), Budget::MAX);
        let end = log.end(partition, Position::End).await?.unwrap_or_default();
        while from < end {
            for chunk in log.read(&[Want { partition, from, max }], max).await? {
                from = chunk.next;
                stored.extend(chunk.records.into_iter().map(|it| {
                    let index = String::from_utf8_lossy(it.payload()).parse().expect("an index");
                    (index, it.headers().get(EVENT_ID_HEADER).unwrap_or_default().to_vec())
                }));
            }
        }
    }
    let state = world.state();
    let (attempts, events) = (&state.attempts[..], &state.events[..]);
    check_stored(world, attempts, events, &stored)?;
    check_complete(world, attempts, events, &stored.iter().map(|(index, _)| *index).collect())
}

/// Every output is allowed, in order, and has the id of its record.
fn check_stored(
    world: &World,
    attempts: &[Attempt],
    events: &[Event],
    stored: &[(usize, Vec<u8>)],
) -> Result<(), Fault> {
    let last_seek = events
        .iter()
        .rposition(|it| matches!(it, Event::Returned(Reply::Moved { .. } | Reply::Unknown)));
    let is_resized = events.iter().any(|it| matches!(it, Event::Returned(Reply::Resized)));
    let (mut ids, mut owners) = (BTreeMap::new(), BTreeMap::new());
    let (mut seen, mut newest, mut since_seek) =
        (BTreeSet::new(), BTreeMap::new(), BTreeSet::new());
    for (index, event_id) in stored {
        let Attempt { id, key, is_redriven, succeeded_at, .. } = attempts[*index];
        let is_new = seen.insert(index);
        // After a resize, a key's dead letters are redriven in their old partition, beside its new records.
        let is_ordered = is_new && !(is_redriven && is_resized);
        let rule = if succeeded_at.is_none() {
            "output of a failed attempt"
        } else if *ids.entry(id).or_insert(event_id) != event_id {
            "output changed its event id"
        } else if *owners.entry(event_id).or_insert(id) != id {
            "outputs share an event id"
        } else if is_ordered && newest.insert(key, index) > Some(index) {
            "output out of order"
        } else if world.scenario.has(Feature::ExactlyOnce)
            && (!is_new || succeeded_at > last_seek && !since_seek.insert(id))
        {
            "output twice"
        } else {
            continue;
        };
        return Err(Fault::new(rule, format!("attempt {index} of record {id}")));
    }
    Ok(())
}

/// A record whose last attempt has succeeded has an output. After a crash, a command or a newer record may keep it from
/// running again.
fn check_complete(
    world: &World,
    attempts: &[Attempt],
    events: &[Event],
    stored: &BTreeSet<usize>,
) -> Result<(), Fault> {
    let last: BTreeMap<_, _> = attempts.iter().map(|it| (it.id, it)).collect();
    let sent: BTreeSet<_> = stored.iter().map(|index| attempts[*index].id).collect();
    for (id, at) in last.iter().filter_map(|(id, it)| Some((id, it.succeeded_at?))) {
        let is_interrupted =
            |it: &Event| matches!(it, Event::Crashed(_) | Event::Reclaimed | Event::Aborted);
        let passes = |event: &Event| match event {
            Event::Returned(Reply::Skipped { id: skipped, .. }) => skipped == id,
            Event::Returned(Reply::LetterSkipped(letter)) => letter.id == *id,
            Event::Returned(Reply::Moved { .. } | Reply::Discarded { .. } | Reply::Unknown) => true,
            _ => false,
        };
        // A command also covers a record whose turn is running.
        let (later, since_start) = (&events[at..], &events[last[id].began_at..]);
        let is_excused = later.iter().any(is_interrupted)
            && (world.scenario.has(Feature::KeepNewest) || since_start.iter().any(passes));
        if !sent.contains(id) && !is_excused {
            return Err(Fault::new("output lost", format!("record {id}")));
        }
    }
    Ok(())
}
