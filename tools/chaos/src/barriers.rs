//! Derives the `barrier` events of a history with one subscription, whose `stored` and `route` events
//! come first.

use std::collections::{HashMap, HashSet, VecDeque};

use procession_ordercheck::{Event, Group, Verdict};

/// A group's records under one route that have never been terminal, as partitions and offsets.
type Unfinished = HashSet<(i64, i64)>;

/// Each group's routes with their epochs, from the oldest that has unfinished records.
#[derive(Debug, Default)]
pub(crate) struct Barriers(HashMap<Group, VecDeque<(i64, Unfinished)>>);

impl Barriers {
    /// Returns the barriers that hold after this event, without tickets and braces.
    pub(crate) fn note(&mut self, event: &Event) -> Vec<String> {
        let mut barriers = Vec::new();
        match event {
            Event::Route { group, epoch, .. } => {
                self.0.entry(group.clone()).or_default().push_back((*epoch, Unfinished::new()));
            }
            Event::Stored { partition, offset, group, .. } => {
                let first = || VecDeque::from([(0, Unfinished::new())]);
                if let Some((_, last)) =
                    self.0.entry(group.clone()).or_insert_with(first).back_mut()
                {
                    last.insert((*partition, *offset));
                }
            }
            Event::End { place, verdict: Verdict::Ok, .. } | Event::Part { place, .. } => {
                let Some(routes) = self.0.get_mut(&place.group) else { return barriers };
                for (_, unfinished) in routes.iter_mut() {
                    unfinished.remove(&(place.partition, place.offset));
                }
                while routes.len() > 1 && routes[0].1.is_empty() {
                    routes.pop_front();
                    let (group, epoch) = (String::from_utf8_lossy(&place.group), routes[0].0);
                    barriers.push(format!(r#""e":"barrier","g":"{group}","re":{epoch}"#));
                }
            }
            _ => {}
        }
        barriers
    }
}
