//! The rules of `ops/alerts.yml`, evaluated by Prometheus on the series of real consumers in incidents.

mod incident;
mod long;
mod series;

use procession::Failure;

use self::incident::{Call, Incident, MINUTE, Reply, START, ok};

const REFUSAL: f64 = 0.005;

fn http_422() -> Reply {
    (REFUSAL, Err(Failure::permanent("422")))
}

fn http_500() -> Reply {
    (REFUSAL, Err(Failure::transient("500")))
}

fn http_503() -> Reply {
    (REFUSAL, Err(Failure::transient("503").unanswered()))
}

fn refused() -> Reply {
    (REFUSAL, Err(Failure::unavailable("connection refused")))
}

/// A service that gives `reply` to the affected calls.
fn answer(is_affected: fn(&Call) -> bool, reply: fn() -> Reply) -> impl Fn(&Call) -> Reply {
    move |call| if is_affected(call) { reply() } else { ok() }
}

/// On a busy topic, and on one whose only record is the first of the incident.
fn busy_and_quiet(name: &str) -> [Incident; 2] {
    [("busy", 2.0), ("quiet", 0.0)]
        .map(|(traffic, rate)| Incident { rate, ..Incident::short(&format!("{name}-{traffic}")) })
}

#[test]
#[ignore = "needs promtool"]
fn one_failing_record_is_a_warning() {
    for incident in busy_and_quiet("one-record") {
        incident.run(answer(|it| it.is_first, http_500)).warns("ProcessionPartitionStuck");
    }
}

#[test]
#[ignore = "needs promtool"]
fn one_paused_key_is_a_warning() {
    for incident in busy_and_quiet("paused-key") {
        let incident = Incident { prepare: |it| _ = it.pause_group("t0/0"), ..incident };
        incident.run(|_| ok()).warns("ProcessionPartitionStuck");
    }
}

#[test]
#[ignore = "needs promtool"]
fn one_slow_turn_is_a_warning() {
    for incident in busy_and_quiet("slow-turn") {
        let incident = Incident { timeout: None, ..incident };
        incident.run(answer(|it| it.is_first, || (90.0, Ok(())))).warns("ProcessionPartitionStuck");
    }
}

#[test]
#[ignore = "needs promtool"]
fn a_third_of_the_records_parked_is_one_critical_alert() {
    Incident::new("parked").run(answer(|it| it.record < 0.33, http_422)).pages_once_after(5);
}

#[test]
#[ignore = "needs promtool"]
fn half_of_the_records_failing_is_one_critical_alert() {
    let incident = Incident { rate: 0.5, ..Incident::new("half") };
    incident.run(answer(|it| it.record < 0.5, http_503)).pages_once_after(5);
}

/// The circuit breaker opens and closes all the time.
#[test]
#[ignore = "needs promtool"]
fn a_flood_of_bad_records_is_one_critical_alert() {
    let incident = Incident { rate: 10.0, ..Incident::short("flood") };
    incident.run(answer(|it| it.record < 0.95, http_500)).pages_once_after(5);
}

#[test]
#[ignore = "needs promtool"]
fn slow_failures_of_a_third_of_the_records_are_one_critical_alert() {
    let incident = Incident::short("slow-failures");
    incident.run(answer(|it| it.record < 0.33, || (5.0, http_500().1))).pages_once_after(5);
}

#[test]
#[ignore = "needs promtool"]
fn a_total_outage_is_one_critical_alert_that_ends() {
    let incident = Incident { aftermath: 10.0 * MINUTE, ..Incident::short("outage") };
    let series = incident.run(|_| refused());
    series.pages_once_after(2);
    series.has_no_critical_alert_at_the_end();
}

#[test]
#[ignore = "needs promtool"]
fn a_service_that_crashes_every_few_seconds_is_one_critical_alert() {
    Incident::short("crash-quick")
        .run(answer(|it| it.since % 7.0 < 5.0, refused))
        .pages_once_after(5);
}

#[test]
#[ignore = "needs promtool"]
fn a_consumer_that_is_gone_is_one_critical_alert() {
    let incident = Incident { restart: START..START + 13.0 * MINUTE, ..Incident::short("gone") };
    incident.run(|_| ok()).pages_once_after(3);
}
