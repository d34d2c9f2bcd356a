//! The liveness and readiness routes.

use std::sync::Arc;

use axum::extract::State;
use axum::http::StatusCode;
use axum::{Extension, Json};
use procession_core::{Health, HealthProblem};
use serde_json::{Value, json};

use crate::access::Grant;
use crate::consumers::Consumers;

type Check = dyn Fn() -> Result<(), String> + Send + Sync;

/// The application's own conditions for readiness.
#[derive(Clone, Default)]
pub(crate) struct ReadyChecks(pub(crate) Vec<Arc<Check>>);

pub(crate) async fn live(
    State(consumers): State<Arc<Consumers>>,
    Extension(grant): Extension<Grant>,
) -> (StatusCode, Json<Value>) {
    probe(&consumers, grant, |health| health.live, &[])
}

pub(crate) async fn ready(
    State(consumers): State<Arc<Consumers>>,
    Extension(grant): Extension<Grant>,
    Extension(checks): Extension<ReadyChecks>,
) -> (StatusCode, Json<Value>) {
    probe(&consumers, grant, |health| health.ready, &checks.0)
}

fn probe(
    consumers: &Consumers,
    grant: Grant,
    passes: fn(&Health) -> bool,
    checks: &[Arc<Check>],
) -> (StatusCode, Json<Value>) {
    let (mut ok, mut problems) = (true, Vec::new());
    for (name, handle) in consumers.iter() {
        let health = handle.health();
        ok &= passes(&health);
        for mut problem in health.problems {
            // These texts can contain a key.
            match (&mut problem, grant.read()) {
                (HealthProblem::Stopped { error, .. }, Err(_)) => *error = None,
                (HealthProblem::Stalled { cause, .. }, Err(_)) => *cause = "see the status".into(),
                _ => {}
            }
            let (kind, reason) = (&json!(problem)["kind"], problem.to_string());
            problems.push(json!({"consumer": name, "kind": kind, "reason": reason}));
        }
    }
    for reason in checks.iter().filter_map(|check| check().err()) {
        ok = false;
        problems.push(json!({"consumer": null, "kind": "check", "reason": reason}));
    }
    let status = if ok { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    (status, Json(json!({"ok": ok, "problems": problems})))
}
