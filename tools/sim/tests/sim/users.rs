//! Handlers of users, right and wrong.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use procession_sim::{Coverage, Failed, Simulation};

/// How often each record took effect, by partition and offset.
type Effects = Mutex<BTreeMap<(u32, u64), u32>>;

fn each_once(effects: &Effects, records: usize) -> Result<(), String> {
    let effects = effects.lock().unwrap();
    if let Some((record, times)) = effects.iter().find(|(_, times)| **times != 1) {
        return Err(format!("{record:?} took effect {times} times"));
    }
    if effects.len() == records {
        return Ok(());
    }
    Err(format!("{} of {records} records took effect", effects.len()))
}

fn simulation() -> Simulation<Effects> {
    Simulation::new(Effects::default)
        .seeds(40)
        .groups(8)
        .records(60)
        .check(|effects, records| each_once(effects, records.len()))
}

#[test]
fn a_handler_that_is_not_idempotent_is_found_out_by_redelivery() {
    let failed = simulation()
        .run(|turn, context, effects| async move {
            context.step().await;
            let place = (turn.partition().partition.get(), turn.offset().get());
            *effects.lock().unwrap().entry(place).or_default() += 1;
            context.step().await;
            Ok::<_, io::Error>(())
        })
        .unwrap_err();
    assert_eq!((&*failed.failure.code, &*failed.shortest.code), ("check", "check"));
    assert!(failed.shortest.why.contains("took effect 2 times"), "{failed}");
    assert!(failed.to_string().contains(&format!("PROCESSION_SEED={}", failed.seed)));
    assert!(failed.history.lines().count() > 5);
}

#[test]
fn a_handler_that_marks_what_it_did_passes_through_every_crash() {
    let coverage = simulation()
        .run(|turn, context, effects| async move {
            context.step().await;
            let place = (turn.partition().partition.get(), turn.offset().get());
            effects.lock().unwrap().insert(place, 1);
            context.step().await;
            Ok::<_, io::Error>(())
        })
        .unwrap_or_else(|failed| panic!("{failed}"));
    assert!(coverage.replays > 0 && coverage.crashes > 0 && coverage.handoffs > 0, "{coverage}");
    assert_eq!(coverage.zombies, 0);
}

/// How many turns of each group are open, and how often that was more than one.
#[derive(Default)]
struct Open {
    groups: BTreeMap<String, u32>,
    overlaps: u32,
}

/// An open turn: closed when it ends, or is dropped where it stands.
struct Entered(Arc<Mutex<Open>>, String);

impl Entered {
    fn new(open: Arc<Mutex<Open>>, group: String) -> Self {
        {
            let mut open = open.lock().unwrap();
            let turns = open.groups.entry(group.clone()).or_default();
            *turns += 1;
            open.overlaps += u32::from(*turns > 1);
        }
        Self(open, group)
    }
}

impl Drop for Entered {
    fn drop(&mut self) {
        *self.0.lock().unwrap().groups.get_mut(&self.1).unwrap() -= 1;
    }
}

fn overlaps(zombies: bool, seeds: u64) -> Result<Coverage, Box<Failed>> {
    Simulation::new(|| Mutex::new(Open::default()))
        .seeds(seeds)
        .groups(3)
        .records(60)
        .zombies(zombies)
        .check(|open, _| match open.lock().unwrap().overlaps {
            0 => Ok(()),
            n => Err(format!("{n} overlaps")),
        })
        .run(|turn, context, open| async move {
            let _open = Entered::new(open, turn.group().unwrap().to_string());
            context.sleep(Duration::from_millis(u64::from(context.random(200)))).await;
            Ok::<_, io::Error>(())
        })
}

#[test]
fn turns_of_a_group_never_overlap_for_a_handler_of_a_user() {
    let coverage = overlaps(false, 40).unwrap_or_else(|failed| panic!("{failed}"));
    assert!(coverage.stalls > 0 && coverage.handoffs > 0, "{coverage}");
}

#[test]
fn a_handler_meets_zombies_where_it_asks_for_them() {
    let failed = overlaps(true, 400).unwrap_err();
    assert!(failed.failure.why.contains("overlaps"), "{failed}");
}
