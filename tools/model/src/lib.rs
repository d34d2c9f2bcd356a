//! Ownership, claims, drains, commits and returns as a model, small enough to be searched in full.
//!
//! The library's own tests run the code under many schedules. This runs no code of it: it is the
//! *protocol* between a coordinator, its members, a store with epochs and a sink that fences, with
//! every order of every step, crashes and lost messages included. Its steps have the names of what
//! they stand for in `core/src/consumer/engine` and `core/src/membership/local`.
//!
//! ```text
//!  state.rs       what there is: places, members, turns, commits under way
//!  step.rs        which steps can be taken, and by whom
//!  walk.rs        what a step does
//!  properties.rs  what must hold in every state, named as the history checker names its anomalies
//!  guards.rs      what the protocol rests on, each of which can be taken away
//! ```
//!
//! ```
//! use procession_model::{Guards, Protocol};
//! use stateright::{Checker, Model};
//!
//! let small = Protocol { plans: 1, ..Protocol::new(2, &[&[0]]) };
//! small.clone().checker().spawn_bfs().join().assert_properties();
//! // Without its guard a handoff lets go while a turn runs, and the turns of two members overlap.
//! let broken = Protocol { guards: Guards { drain_waits: false, ..Guards::ALL }, ..small };
//! broken.checker().spawn_bfs().join().assert_any_discovery("A1 no overlap");
//! ```

mod guards;
mod properties;
mod state;
mod step;
mod walk;

use stateright::{Model, Property};

pub use guards::Guards;
pub use state::{
    Effect, Event, Flight, Here, Member, Message, Owned, Owner, Pending, Place, Snapshot, State,
    Turn,
};
pub use step::Step;

/// What is searched: how many members and records, and how often what may happen.
#[derive(Clone, Debug)]
pub struct Protocol {
    /// Members; at least one.
    pub members: u8,
    /// The records of each partition, as the groups they belong to. At most 8 a partition.
    pub records: Vec<Vec<u8>>,
    /// How often the coordinator changes its mind about who should own what.
    pub plans: u8,
    /// How often it takes a partition away without asking.
    pub forces: u8,
    /// How often a member crashes; it comes back with nothing.
    pub crashes: u8,
    /// How often a turn fails and runs again.
    pub failures: u8,
    /// How often a commit does not reach the store.
    pub losses: u8,
    /// What the protocol rests on.
    pub guards: Guards,
}

impl Protocol {
    /// So many members, these records, and nothing that may happen beside the work.
    #[must_use]
    pub fn new(members: u8, records: &[&[u8]]) -> Self {
        let records = records.iter().map(|groups| groups.to_vec()).collect();
        let (plans, forces, crashes, failures, losses) = (0, 0, 0, 0, 0);
        Self { members, records, plans, forces, crashes, failures, losses, guards: Guards::ALL }
    }
}

impl Model for Protocol {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        vec![State::first(self)]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        self.steps(state, steps);
    }

    fn next_state(&self, state: &State, step: Step) -> Option<State> {
        Some(self.walk(state.clone(), step))
    }

    fn properties(&self) -> Vec<Property<Self>> {
        properties::all(self)
    }
}
