//! The public suite over slots.

use procession_conformance::{ExecutorSetup, Knob, Subject};
use procession_slots::{Slots, SlotsOptions};

fn subject(setup: ExecutorSetup, options: SlotsOptions) -> Subject {
    let slots = Slots::new(options.budget(setup.budget).seed((setup.seed, !setup.seed)));
    // Several groups share a slot; every body is kept; a record is a turn of its own.
    Subject::new(slots)
        .lacks(Knob::LaneOfItsOwn)
        .lacks(Knob::BodiesPerGroup)
        .lacks(Knob::RecordsPerTurn)
        .lacks(Knob::ProgressBytes)
}

mod many_slots {
    use super::*;
    procession_conformance::executor_suite!(|setup| subject(setup, SlotsOptions::new()));
}

mod few_slots {
    use super::*;
    procession_conformance::executor_suite!(|setup| subject(setup, SlotsOptions::new().slots(3)));
}

mod shared_slots {
    use super::*;
    procession_conformance::executor_suite!(|setup| {
        subject(setup, SlotsOptions::new().slots(5).shared(true))
    });
}

mod small_batches {
    use super::*;
    procession_conformance::executor_suite!(|setup| {
        subject(setup, SlotsOptions::new().slots(8).batch(1, 3))
    });
}
