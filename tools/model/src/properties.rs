//! What must hold in every state. The letters are those of the history checker.

use stateright::{Model, Property};

use crate::Protocol;
use crate::state::{Effect, State};

/// Two turns of a group run at once, none of them a zombie of another member.
pub(crate) const OVERLAP: u16 = 1 << 1;
/// The first effect of a record came after that of a later one of its group.
pub(crate) const INVERSION: u16 = 1 << 2;
/// A record began before an earlier one of its group had ended well.
pub(crate) const OVERTAKE: u16 = 1 << 3;
/// A commit covers what has not ended well.
pub(crate) const COMMIT_AHEAD: u16 = 1 << 5;
/// A commit covers less than the one before.
pub(crate) const REGRESS: u16 = 1 << 6;
/// An effect or a commit of an older epoch was taken, or a claim did not raise the epoch.
pub(crate) const ZOMBIE_COUNTS: u16 = 1 << 7;
/// What had ended well ran again, although nobody crashed and nothing was forced or lost.
pub(crate) const REPEAT: u16 = 1 << 11;
/// A turn of the past ran beside its successor, although nothing was forced.
pub(crate) const ZOMBIE_BESIDE: u16 = 1 << 12;

pub(crate) fn all(protocol: &Protocol) -> Vec<Property<Protocol>> {
    let mut all = vec![
        Property::always("A1 no overlap", |_, state: &State| without(state, OVERLAP)),
        Property::always("A2 effects in order", |_, state: &State| without(state, INVERSION)),
        Property::always("A3 no overtaking", |_, state: &State| without(state, OVERTAKE)),
        Property::always("A4 nothing lost", |_, state: &State| {
            state.places.iter().all(|place| place.progress & !place.terminal == 0)
        }),
        Property::always("A5 no commit ahead", |_, state: &State| without(state, COMMIT_AHEAD)),
        Property::always("A6 no commit regress", |_, state: &State| without(state, REGRESS)),
        Property::always("A7 no zombie counts", |_, state: &State| without(state, ZOMBIE_COUNTS)),
        Property::always("A11 a drain repeats nothing", |_, state: &State| without(state, REPEAT)),
        Property::always("a drain leaves no zombie", |_, state: &State| {
            without(state, ZOMBIE_BESIDE)
        }),
        // No way goes in circles (`tests/sound.rs`), so every way ends, and each ends like this.
        Property::always("every way ends drained", |model: &Protocol, state: &State| {
            let mut steps = Vec::new();
            model.actions(state, &mut steps);
            !steps.is_empty() || is_drained(model, state)
        }),
        // The search would be worth nothing if it never came to where it matters.
        Property::sometimes("all is finished and durable", is_drained),
    ];
    if protocol.forces > 0 {
        all.extend([
            Property::sometimes("two members believe they own it", |_, state: &State| {
                let owners = state.members.iter().filter(|m| m.here[0].claim.is_some());
                owners.count() > 1
            }),
            Property::sometimes("an effect is refused", |_, state: &State| {
                state.turns.iter().any(|turn| turn.effect == Effect::Fenced)
            }),
            Property::sometimes("a commit of the past is under way", |_, state: &State| {
                let mut snapshots = state.wire.iter().flat_map(|message| &message.snapshots);
                snapshots.any(|snapshot| snapshot.epoch < state.place(snapshot.partition).epoch)
            }),
        ]);
    }
    if protocol.forces > 1 {
        all.push(Property::sometimes(
            "an old turn runs where it comes back to",
            |_, state: &State| {
                state.turns.iter().any(|turn| {
                    let claim = state.here(turn.member, turn.partition).claim;
                    claim.is_some_and(|claim| claim.epoch > turn.epoch)
                })
            },
        ));
    }
    all
}

fn without(state: &State, broken: u16) -> bool {
    state.broken & broken == 0
}

/// Every record ended well, and the store knows.
fn is_drained(protocol: &Protocol, state: &State) -> bool {
    let mut places = state.places.iter().zip(&protocol.records);
    let whole = places.all(|(place, records)| {
        let all = ((1_u16 << records.len()) - 1) as u8;
        place.progress == all && place.terminal == all
    });
    whole && state.turns.is_empty() && state.wire.is_empty()
}
