//! Counts the runs in which each feature had an effect.

use std::collections::BTreeMap;

use crate::driver::Outcome;
use crate::history::{Event, Reply};
use crate::scenario::{Feature, OnFailure, Scenario};

/// The oracle stops at a command whose outcome is unknown.
pub(crate) const UNJUDGED: &str = "not judged to the end";
/// A redrive was refused after a crash and a seek, so the operator released the keys.
pub(crate) const PASSED_BY_SEEK: &str = "passed by a seek";

/// Each feature's name, and whether it had an effect in this run.
pub(crate) fn fired(scenario: &Scenario, outcome: &Outcome) -> BTreeMap<&'static str, bool> {
    macro_rules! saw {
        ($($pattern:tt)+) => {
            outcome.events.iter().any(|event| matches!(event, $($pattern)+))
        };
    }
    let ran = saw!(Event::Began { .. });
    let ran_with = |feature| ran && scenario.has(feature);
    let applied =
        |policy| scenario.policy == policy && saw!(Event::Ended { rejected: Some(_), .. });
    let noted = [
        "breaker",
        "isolation",
        "overflow",
        "retired letters",
        "summary",
        "takeover",
        "tenant breaker",
        "tenant isolation",
        "postpone",
    ];
    let seen = [
        ("extractor", ran && scenario.has_extractor()),
        ("filter", ran && saw!(Event::Sent(id, _) if scenario.filters(*id))),
        ("keep newest", ran_with(Feature::KeepNewest)),
        ("tenant pause", scenario.has(Feature::TenantPauses) && saw!(Event::Paused(_, Some(_)))),
        ("slots", ran_with(Feature::Slots)),
        ("stream", ran_with(Feature::Stream)),
        ("leases", ran_with(Feature::Leases)),
        ("sharing", ran_with(Feature::Sharing)),
        ("batches", saw!(Event::Began { records, .. } if records.len() > 1)),
        ("policy stop", applied(OnFailure::Stop)),
        ("policy skip", applied(OnFailure::Skip)),
        ("policy block", applied(OnFailure::Block)),
        ("policy dead letter", applied(OnFailure::DeadLetter)),
        ("policy cascade", applied(OnFailure::Cascade)),
        ("policy park", applied(OnFailure::Park)),
        ("park when full", saw!(Event::ParkedWhenFull(_))),
        ("crash", saw!(Event::Crashed(_))),
        ("pause", saw!(Event::Paused(..))),
        ("discard", saw!(Event::Returned(Reply::Discarded { .. }))),
        ("redrive", saw!(Event::Returned(Reply::Redriven(_)))),
        ("release", saw!(Event::Returned(Reply::Released(..)))),
        ("unblock", saw!(Event::Returned(Reply::Unblocked(_)))),
        ("skip letter", saw!(Event::Returned(Reply::LetterSkipped(_)))),
        ("supersede", saw!(Event::Began { records, .. } if records[0].1 > 0)),
        ("skip", saw!(Event::Returned(Reply::Skipped { was_finished: false, .. }))),
        ("seek", saw!(Event::Returned(Reply::Moved { .. }))),
        ("resize", saw!(Event::Returned(Reply::Resized))),
        ("retention", saw!(Event::Returned(Reply::Trimmed))),
        (UNJUDGED, saw!(Event::Returned(Reply::Unknown))),
        ("refused command", saw!(Event::Returned(Reply::Refused(why)) if !why.is_empty())),
        ("refused combination", saw!(Event::Stopped(_, Err((procession::ErrorKind::Config, _))))),
    ];
    let live = ["live seek", "live skip"].into_iter().filter(|_| scenario.has(Feature::Live));
    let bulks = scenario.has(Feature::Bulk).then_some("failed bulk");
    let noted =
        noted.into_iter().chain(live).chain(bulks).map(|name| (name, outcome.fired.contains(name)));
    let outputs = [
        ("outputs", ran),
        ("exactly once", ran_with(Feature::ExactlyOnce)),
        ("reclaim", saw!(Event::Reclaimed)),
    ];
    let outputs = outputs.into_iter().filter(|_| scenario.has(Feature::Outputs));
    let stored = [
        ("stored pause", saw!(Event::StoredPause(..))),
        ("tenant discard", outcome.fired.contains("tenant discard")),
        ("tenant redrive", outcome.fired.contains("tenant redrive")),
    ];
    let stored = stored.into_iter().filter(|_| scenario.has(Feature::StoredControls));
    let handovers = crate::handovers::features().filter(|_| scenario.has(Feature::Handovers));
    let handovers = handovers.map(|name| (name, outcome.fired.contains(name)));
    // It is too rare to be required of a sample.
    let passed = outcome.fired.contains(PASSED_BY_SEEK).then_some((PASSED_BY_SEEK, true));
    noted.chain(seen).chain(outputs).chain(stored).chain(handovers).chain(passed).collect()
}
