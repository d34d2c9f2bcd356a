//! Checks the database against the source.

use std::collections::HashMap;
use std::fmt;

use rusqlite::Connection;

use crate::source::{Source, State};
use crate::store::JobError;

/// Counts of violations. All must be zero, even after a crash.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Verdict {
    orders: usize,
    effects: usize,
    /// States that an order went through, without an effect.
    lost: usize,
    /// Repeated effects.
    duplicated: usize,
    /// Effects that overtook an earlier one, or belong to no order.
    reordered: usize,
    /// Orders that are not in their last state.
    wrong_states: usize,
}

impl Verdict {
    pub(crate) const fn holds(&self) -> bool {
        self.lost == 0 && self.duplicated == 0 && self.reordered == 0 && self.wrong_states == 0
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { orders, effects, lost, duplicated, reordered, wrong_states } = self;
        write!(
            f,
            "orders={orders} effects={effects} lost={lost} duplicated={duplicated} \
             reordered={reordered} wrong_states={wrong_states}"
        )
    }
}

pub(crate) fn check(connection: &Connection, source: &Source) -> Result<Verdict, JobError> {
    let pairs = |sql: &str| -> Result<Vec<(String, Option<State>)>, JobError> {
        let mut select = connection.prepare(sql)?;
        let row = |row: &rusqlite::Row<'_>| Ok((row.get(0)?, row.get::<_, String>(1)?));
        let rows = select.query_map([], row)?.collect::<Result<Vec<_>, _>>()?;
        Ok(rows.into_iter().map(|(name, word)| (name, State::read(word.as_bytes()))).collect())
    };
    let effects = pairs("SELECT name, state FROM effects ORDER BY position")?;
    let states: HashMap<_, _> = pairs("SELECT name, state FROM orders")?.into_iter().collect();

    let mut verdict =
        Verdict { orders: source.orders.len(), effects: effects.len(), ..Verdict::default() };
    let mut done: HashMap<&str, Vec<State>> = HashMap::new();
    let last: HashMap<&str, State> =
        source.orders.iter().map(|(name, last)| (name.as_str(), *last)).collect();
    for (name, state) in &effects {
        match (last.get(name.as_str()), *state) {
            (Some(last), Some(state)) if state <= *last => {
                let done = done.entry(name).or_default();
                if done.contains(&state) {
                    verdict.duplicated += 1;
                    continue;
                }
                let follows = state.before().is_none_or(|before| done.last() == Some(&before));
                verdict.reordered += usize::from(!follows);
                done.push(state);
            }
            _ => verdict.reordered += 1,
        }
    }
    for (name, last) in &source.orders {
        let done = done.get(name.as_str()).map_or(0, Vec::len);
        verdict.lost += State::ALL.iter().filter(|state| *state <= last).count() - done;
        verdict.wrong_states += usize::from(states.get(name) != Some(&Some(*last)));
    }
    verdict.wrong_states += states.keys().filter(|name| !last.contains_key(name.as_str())).count();
    Ok(verdict)
}
