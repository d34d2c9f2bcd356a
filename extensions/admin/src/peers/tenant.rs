//! Finds a tenant by its name in all replicas.

use axum::http::StatusCode;
use axum::response::Response;
use procession_core::GroupKey;
use serde_json::json;

use super::call::{Call, respond};
use super::replica::{Replica, add_missing, describe_silent};
use super::view;
use crate::cli_hooks::CliHooks;
use crate::refusal::Refusal;
use crate::{letters, tenants};

pub(super) async fn tenant(call: &Call<'_>, name: &GroupKey) -> Result<Response, Refusal> {
    let here = call.run_here(None).await;
    if !here.is_ok() {
        return Ok(respond(here.status, here.body));
    }
    let (mut replicas, letters) =
        tokio::join!(ask(call, name, here), letters::of_tenant(call.handle, name));
    let listed = view::tenants(&replicas).pop();
    let is_listed = is_known_to(&replicas);
    let mut body = listed.unwrap_or_else(|| json!({"name": name}));
    body["known"] = json!(is_listed || letters.as_ref().is_ok_and(Option::is_some));
    body["stored_limits"] = json!(tenants::stored_limits(call.handle, name));
    let mut missing = Vec::new();
    match letters {
        Ok(totals) => body["letters"] = json!(totals),
        Err(refusal) => missing.push(format!("its dead letters ({})", refusal.message())),
    }
    add_missing(&mut replicas, &json!(call.handle.status().await.members));
    let silent = describe_silent(&replicas);
    if !silent.is_empty() {
        missing.push(silent);
    }
    body["complete"] = json!(missing.is_empty());
    if !missing.is_empty() {
        body["warning"] = json!(format!("the answer lacks {}", missing.join(", and ")));
    }
    Ok(respond(StatusCode::OK, body))
}

/// Whether a replica that answers has records, dead letters, a pause or limits of the tenant.
pub(super) async fn is_known(call: &Call<'_>, name: &GroupKey) -> Result<bool, Refusal> {
    Ok(tenants::status(call.handle, name)?.is_some()
        || call.parts.extensions.get::<CliHooks>().is_some_and(|it| it.has_seen(name))
        || is_known_to(&call.ask_about_tenant(name).await)
        || letters::of_tenant(call.handle, name).await?.is_some())
}

fn is_known_to(replicas: &[Replica]) -> bool {
    !view::tenants(replicas).is_empty() || replicas.iter().any(|it| it.body["seen"] == true)
}

async fn ask(call: &Call<'_>, name: &GroupKey, here: Replica) -> Vec<Replica> {
    Vec::from_iter([here].into_iter().chain(call.ask_about_tenant(name).await))
}
