//! Further incidents, which take too long for CI. `scripts/soak monitoring` runs them.

use std::time::Duration;

use procession::{Budget, Failure, Policy, Retry};
use procession_memory::MemoryLog;

use super::incident::{Call, Incident, MINUTE, ok};
use super::{REFUSAL, answer, http_422, http_500, http_503, refused};

#[test]
#[ignore = "needs promtool"]
fn one_key_that_has_all_records_is_a_warning() {
    let parks = Incident { keys: 1, ..Incident::new("only-key-parked") };
    parks.run(|_| http_422()).warns("ProcessionGroupsHeld");
    let dead_letters = Incident {
        keys: 1,
        configure: |it| it.on_exhausted(Policy::dead_letter(MemoryLog::new(1))),
        ..Incident::new("only-key-dead")
    };
    dead_letters.run(|_| http_422()).warns("ProcessionDeadLetters");
}

/// Most failed turns are then retries, which must not count as further records.
#[test]
#[ignore = "needs promtool"]
fn a_small_share_of_bad_records_is_a_warning() {
    let incident = Incident { rate: 5.0, ..Incident::new("few-bad") };
    incident.run(answer(|it| it.record < 0.04, http_500)).warns("ProcessionGroupsHeld");
}

#[test]
#[ignore = "needs promtool"]
fn one_small_tenant_that_is_down_is_a_warning() {
    let incident = Incident { has_tenants: true, ..Incident::new("one-tenant") };
    incident.run(answer(|it| it.tenant == 0, refused)).warns("ProcessionTenantWaiting");
}

#[test]
#[ignore = "needs promtool"]
fn a_pause_of_everything_is_a_warning() {
    let incident = Incident { prepare: |it| _ = it.pause(), ..Incident::new("paused") };
    incident.run(|_| ok()).warns("ProcessionPartitionBehind");
}

#[test]
#[ignore = "needs promtool"]
fn a_restart_and_an_outage_of_half_a_minute_fire_nothing() {
    Incident::short("blip").run(answer(|it| it.since < 30.0, refused)).is_silent();
}

#[test]
#[ignore = "needs promtool"]
fn a_third_parked_is_one_critical_alert_with_few_keys_or_few_records() {
    for (name, keys, rate) in [("parked-few-keys", 200, 5.0), ("parked-few-records", 500, 0.2)] {
        let incident = Incident { keys, rate, ..Incident::new(name) };
        incident.run(answer(|it| it.record < 0.33, http_422)).pages_once_after(7);
    }
}

#[test]
#[ignore = "needs promtool"]
fn half_failing_is_one_critical_alert_with_tenants_or_few_keys() {
    let tenants = Incident { has_tenants: true, ..Incident::new("half-tenants") };
    for incident in [tenants, Incident { keys: 200, ..Incident::new("half-few-keys") }] {
        incident.run(answer(|it| it.record < 0.5, http_503)).pages_once_after(5);
    }
}

#[test]
#[ignore = "needs promtool"]
fn half_of_the_calls_failing_is_one_critical_alert_that_ends() {
    let incident = Incident { aftermath: 10.0 * MINUTE, ..Incident::new("half-calls") };
    let series = incident.run(answer(|it| it.call < 0.5, http_503));
    series.pages_once_after(5);
    series.has_no_critical_alert_at_the_end();
}

/// Once these keys all wait for a retry, no further record fails.
#[test]
#[ignore = "needs promtool"]
fn half_of_the_keys_failing_is_one_critical_alert() {
    let shard = |name| Incident { keys: 60, rate: 5.0, ..Incident::new(name) };
    let isolated = Incident {
        configure: |it| it.budget(Budget::new(120, 1 << 20)),
        ..shard("shard-isolated")
    };
    let blocked =
        Incident { configure: |it| it.on_exhausted(Policy::Block), ..shard("shard-blocked") };
    for incident in [shard("shard"), isolated, blocked] {
        incident.run(answer(|it| it.key.is_multiple_of(2), http_503)).pages_once_after(5);
    }
}

/// Their retries take every place, so most of these keys are ready instead of waiting.
#[test]
#[ignore = "needs promtool"]
fn slow_failures_of_a_third_of_the_keys_are_one_critical_alert() {
    let incident = Incident {
        keys: 600,
        rate: 4.0,
        configure: |it| it.concurrency(4).retry(Retry::unlimited()),
        ..Incident::new("shard-slow")
    };
    incident.run(answer(|it| it.key.is_multiple_of(3), || (5.0, http_500().1))).pages_once_after(5);
}

#[test]
#[ignore = "needs promtool"]
fn a_service_that_rejects_or_throttles_every_record_is_one_critical_alert() {
    Incident::new("all-rejected").run(|_| http_422()).pages_once_after(2);
    let throttled = || (REFUSAL, Err(Failure::postpone_tenant(Duration::from_secs(10))));
    Incident::new("all-throttled").run(|_| throttled()).pages_once_after(5);
}

#[test]
#[ignore = "needs promtool"]
fn hung_handlers_are_one_critical_alert() {
    let incident = Incident { timeout: None, ..Incident::new("hung") };
    incident.run(|_| (incident.lasts, Ok(()))).pages_once_after(5);
}

#[test]
#[ignore = "needs promtool"]
fn a_crash_loop_with_a_backoff_is_one_critical_alert() {
    /// Kubernetes restarts the service after 10, 20, 40 … 300 s, and it runs for 2 s each time.
    fn is_down(call: &Call) -> bool {
        let (mut left, mut backoff) = (call.since, 10.0_f64);
        while left >= backoff + 2.0 {
            left -= backoff + 2.0;
            backoff = (backoff * 2.0).min(300.0);
        }
        left < backoff
    }
    Incident::new("crash-backoff").run(answer(is_down, refused)).pages_once_after(5);
}
