//! Reads the events, and compares the result with them.

use std::collections::HashMap;
use std::fs::File;
use std::path::Path;

use procession::BoxError;
use procession_input::{Format, Options, Reader};

#[derive(Debug, PartialEq, Eq, Hash, serde::Serialize, serde::Deserialize)]
pub(crate) struct Event {
    pub(crate) case_id: String,
    pub(crate) activity: String,
    pub(crate) timestamp: String,
}

pub(crate) fn read(path: &Path) -> Result<Vec<Event>, BoxError> {
    let columns = ["case", "activity", "timestamp"];
    let mut reader = Reader::new(File::open(path)?, &columns, Options::default())?;
    if reader.format() == Format::Empty {
        return Err("line 1: the file is empty; expected a header".into());
    }
    let mut events = Vec::new();
    for row in reader.by_ref() {
        let row = row?;
        let [case_id, activity, timestamp] = [0, 1, 2].map(|at| row.field(at).to_owned());
        events.push(Event { case_id, activity, timestamp });
    }
    reader.take_notes().iter().for_each(|note| eprintln!("{}: {note}", path.display()));
    Ok(events)
}

/// Counts the events without an effect, the surplus effects, and the effects that follow a later event of their case.
pub(crate) fn compare(events: &[Event], effects: &[Event]) -> [usize; 3] {
    // The file may have equal events, so each has a stack of positions.
    let mut positions: HashMap<&Event, Vec<usize>> = HashMap::new();
    for (position, event) in events.iter().enumerate().rev() {
        positions.entry(event).or_default().push(position);
    }
    let (mut duplicated, mut reordered, mut reached) = (0, 0, HashMap::new());
    for effect in effects {
        let reached = reached.entry(&effect.case_id).or_insert(0);
        match positions.get_mut(effect).and_then(Vec::pop) {
            None => duplicated += 1,
            Some(position) if position < *reached => reordered += 1,
            Some(position) => *reached = position,
        }
    }
    [positions.values().map(Vec::len).sum(), duplicated, reordered]
}
