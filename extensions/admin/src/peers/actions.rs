//! Runs an action on all replicas, and reports success only if it reached those that matter.

use std::time::{Duration, Instant};

use axum::http::StatusCode;
use axum::response::Response;
use procession_core::{GroupCondition, GroupKey, Handle, HealthProblem};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::timeout;

use super::call::{Call, respond};
use super::directory::{Forwarded, PROMPT};
use super::pause_sync::SharedPauses;
use super::replica::{Replica, State, add_missing, describe_silent, items};
use super::{seek, tenant};
use crate::cli_hooks::CliHooks;
use crate::params::{optional_key, required_tenant};
use crate::refusal::Refusal;
use crate::{letters, tenants};

/// The action has taken effect by then, so a log that does not answer must not delay the reply for long.
const OWNER_WITHIN: Duration = Duration::from_secs(3);
/// A plan reads the logs.
const PLAN_WITHIN: Duration = Duration::from_secs(10);
/// A seek also waits for running turns. This stays below the limit on the whole request.
const SEEK_WITHIN: Duration = Duration::from_secs(27);

pub(super) type Outcome = (StatusCode, Value);

/// What an action applies to. Its handler validates it.
#[derive(Debug, Deserialize)]
pub(super) struct Selection {
    key: Option<String>,
    key_hex: Option<String>,
    tenant: Option<String>,
    tenant_hex: Option<String>,
    partition: Option<String>,
    log: Option<String>,
    execute: Option<String>,
    force: Option<String>,
}

impl Selection {
    fn key(&self) -> Option<GroupKey> {
        optional_key(self.key.as_deref(), self.key_hex.as_deref()).ok().flatten()
    }

    pub(super) fn required_tenant(&self) -> Result<GroupKey, Refusal> {
        required_tenant(self.tenant.as_deref(), self.tenant_hex.as_deref())
    }

    /// Whether it is a tenant or the whole subscription.
    const fn spans_members(&self) -> bool {
        self.key.is_none() && self.key_hex.is_none() && self.partition.is_none()
    }
}

/// Pauses or resumes. A partition needs only its owner; the rest needs every member, because keys move.
pub(super) async fn pause(
    call: &Call<'_>,
    selection: &Selection,
    pauses: &SharedPauses,
) -> Result<Outcome, Refusal> {
    if let Some(partition) = selection.partition.as_ref().filter(|_| call.has_peers) {
        return pause_partition(call, partition, selection.log.is_some()).await;
    }
    let forwarded = Forwarded { version: Some(pauses.next_version()), ..Forwarded::default() };
    let (status, mut body) = control(call, selection, forwarded).await;
    if call.parts.uri.path() != "/api/pause" {
        return Ok((status, body));
    }
    if body["stored"] == false && call.handle.stored_controls().is_none() {
        let end = if call.has_peers { "all replicas are down" } else { "this process ends" };
        add_note(
            &mut body,
            format!(
                "nothing was stored, so the pause ends when {end}; name a log with the setting `controls`"
            ),
        );
    }
    if body["known"] == false {
        let name = selection.required_tenant()?;
        let totals = timeout(OWNER_WITHIN, letters::of_tenant(call.handle, &name)).await;
        if totals.is_ok_and(|it| it.is_ok_and(|it| it.is_some())) {
            body["known"] = json!(true);
        } else {
            let note = "the tenant is unknown: it is idle, or its name is misspelled; the pause \
                        holds for any records that it gets";
            add_note(&mut body, note.to_owned());
        }
    }
    Ok((status, body))
}

/// Stores a tenant's limits. A misspelled name would leave the real tenant as it is, so an unknown one is refused.
pub(super) async fn limit(call: &Call<'_>, selection: &Selection) -> Result<Outcome, Refusal> {
    let name = selection.required_tenant()?;
    tenants::require_tenants(call.handle)?;
    tenants::require_controls(call.handle)?;
    if selection.force.as_deref() != Some("true") && !tenant::is_known(call, &name).await? {
        let message = "the tenant is unknown: no replica that answered has records or limits of \
                       it; check its name, or set `force=true` if it is idle (in the CLI, pass --force)";
        return Err(Refusal::new(StatusCode::NOT_FOUND, message));
    }
    Ok(control(call, selection, Forwarded::default()).await)
}

/// Runs a control in all replicas that can be asked, and says which of them do not follow the stored controls.
async fn control(call: &Call<'_>, selection: &Selection, forwarded: Forwarded) -> Outcome {
    if !call.has_peers {
        return alone(call, selection).await;
    }
    let replicas = match run_everywhere(call, forwarded).await {
        Ok(replicas) => replicas,
        Err(refused) => return (refused.status, refused.body),
    };
    let field = |name| replicas.iter().map(move |it| &it.body[name]).filter(|it| !it.is_null());
    let any = |name| field(name).filter_map(Value::as_bool).max().map(Value::from);
    let fields = [
        ("stored", any("stored")),
        ("known", any("known")),
        ("limits", field("limits").next().cloned()),
    ];
    let in_memory = replicas.iter().filter(|it| it.is_ok() && it.body["stored"] != true);
    let in_memory = Vec::from_iter(in_memory.map(Replica::name)).join(", ");

    let (status, mut body) = conclude(call, selection.key(), replicas).await;
    for (name, value) in fields {
        if let Some(value) = value {
            body[name] = value;
        }
    }
    if body["stored"] == true {
        if let Some(error) = body["error"].as_str() {
            body["error"] = json!(format!("it is stored, but {error}"));
        }
        if !in_memory.is_empty() {
            let note = format!(
                "{in_memory} applied it only in memory, for lack of an upgrade or of a log for controls"
            );
            add_note(&mut body, note);
        }
    }
    (status, body)
}

/// Adds to what an operator should know about an action that has taken effect.
fn add_note(body: &mut Value, note: String) {
    let mut notes = items(&body["notes"]).to_vec();
    notes.push(note.into());
    body["notes"] = notes.into();
}

/// Only the member that runs a turn can cancel it. After a handover, that is not the owner, and may be no member at all.
pub(super) async fn release(call: &Call<'_>, selection: &Selection) -> Outcome {
    let (status, mut body) = release_everywhere(call, selection).await;
    let is_missed = status == StatusCode::OK && body["changed"] != true;
    let key = selection.key().filter(|_| is_missed && selection.force.as_deref() == Some("true"));
    let Some(key) = key else { return (status, body) };
    let owners = owners(call.handle, key).await.unwrap_or_default();
    let Some(member) = owners.into_iter().find_map(|it| it.runs_on) else { return (status, body) };
    let cause = format!(
        "the key's turn still runs on the member {member}, which has handed its partition over and was not reached; \
         repeat it at the admin address of {member}, or wait: once that process has ended, the key runs again within \
         five minutes"
    );
    body["complete"] = json!(false);
    // As in `alone`, the status stays 200 without peers.
    let (status, field) =
        if call.has_peers { (StatusCode::BAD_GATEWAY, "error") } else { (status, "warning") };
    body[field] = json!(cause);
    (status, body)
}

async fn release_everywhere(call: &Call<'_>, selection: &Selection) -> Outcome {
    if !call.has_peers {
        return alone(call, selection).await;
    }
    // Only this process releases a parked key, through the log. The peers retry a blocked one.
    let here = call.run_here(None).await;
    if !here.is_ok() {
        return (here.status, here.body);
    }
    let mut replicas = vec![here];
    replicas.extend(call.ask_peers(Forwarded::default(), PROMPT).await);
    if has_changed(&replicas) {
        return success(&replicas);
    }
    conclude(call, selection.key(), replicas).await
}

/// Seeks or skips. Each replica moves its own partitions, all at the same time.
pub(super) async fn seek(mut call: Call<'_>, selection: &Selection) -> Response {
    call.query = seek::pin_replay(&seek::pin_time(&call.query));
    let is_executed = selection.execute.as_deref() == Some("true");
    let (started, peers) = (Instant::now(), call.find_peers().await);
    // A replay cannot be undone, and the operator may have meant the other log.
    let (strangers, peers): (Vec<_>, Vec<_>) =
        peers.into_iter().partition(|it| it.state == State::OtherLog);
    if !strangers.is_empty() {
        let error = format!("nothing was moved, because of {}", describe_silent(&strangers));
        return respond(StatusCode::CONFLICT, json!({"error": error, "replicas": strangers}));
    }
    let within =
        if is_executed { SEEK_WITHIN.saturating_sub(started.elapsed()) } else { PLAN_WITHIN };
    let peers = call.ask(peers, Forwarded::default(), within);
    let (here, peers) = tokio::join!(call.run_here(None), peers);
    if !call.has_peers || !(here.is_ok() || peers.iter().any(Replica::is_ok)) {
        return respond(here.status, here.body);
    }
    let replicas = Vec::from_iter([here].into_iter().chain(peers));
    let (answered, silent): (Vec<_>, Vec<_>) = replicas.iter().partition(|it| it.is_ok());
    let silent = Vec::from_iter(silent.iter().map(|it| it.name().to_owned()));
    let mut body = seek::merge(answered.iter().map(|it| it.body.clone()).collect(), &silent);
    body["replicas"] = json!(replicas);
    if is_executed && body["complete"] == false {
        body["error"] = json!("not all partitions were moved; `partitions` has the reasons");
        return respond(StatusCode::BAD_GATEWAY, body);
    }
    respond(StatusCode::OK, body)
}

async fn pause_partition(
    call: &Call<'_>,
    partition: &str,
    has_log: bool,
) -> Result<Outcome, Refusal> {
    let members = members(call).await;
    let owned = items(&members).iter().flat_map(|it| items(&it["partitions"]));
    if !has_log && owned.filter(|it| it.as_u64() == partition.parse().ok()).count() > 1 {
        let message = format!("several logs have a partition {partition}; set `log` (--log)");
        return Err(Refusal::bad_request(message));
    }
    let mut replicas = match run_everywhere(call, Forwarded::default()).await {
        Ok(replicas) => replicas,
        Err(refused) => return Ok((refused.status, refused.body)),
    };
    let has_owner = replicas.iter().any(Replica::is_ok);
    for other in replicas.iter_mut().filter(|it| it.status == StatusCode::NOT_FOUND) {
        (other.state, other.error) = (State::Ok, None);
    }
    if has_owner {
        return Ok(success(&replicas));
    }
    if has_reached_all(&mut replicas, &members) {
        let message = format!("no member owns partition {partition}; it is moving, or unknown");
        return Err(Refusal::new(StatusCode::NOT_FOUND, message));
    }
    let error = format!("the owner did not confirm it: {}", describe_silent(&replicas));
    Ok(failure(&replicas, &error, None))
}

/// A request that this process refuses as invalid goes no further.
async fn run_everywhere(
    call: &Call<'_>,
    mut forwarded: Forwarded,
) -> Result<Vec<Replica>, Box<Replica>> {
    let here = call.run_here(Some(forwarded.clone())).await;
    if here.status.is_client_error() && here.status != StatusCode::NOT_FOUND {
        return Err(Box::new(here));
    }
    forwarded.stored = here.body["stored"] == true;
    let mut replicas = vec![here];
    replicas.extend(call.ask_peers(forwarded, PROMPT).await);
    Ok(replicas)
}

/// Lists the members after the action, so that one that joined meanwhile is noticed.
async fn conclude(call: &Call<'_>, key: Option<GroupKey>, mut replicas: Vec<Replica>) -> Outcome {
    if has_reached_all(&mut replicas, &members(call).await) {
        return success(&replicas);
    }
    let owner = match key {
        Some(key) => owners(call.handle, key).await.into_iter().flatten().find_map(|it| it.name),
        None => None,
    };
    let is_reached = |owner: &str| replicas.iter().any(|it| it.is_ok() && it.name() == owner);
    let of_owner = match &owner {
        Some(owner) if is_reached(owner) => format!("; the key's owner {owner} has applied it"),
        Some(owner) => format!("; the key's owner {owner} has not confirmed it"),
        None => String::new(),
    };
    let silent = describe_silent(&replicas);
    let error = format!("not confirmed by {silent}{of_owner}; it is safe to repeat");
    failure(&replicas, &error, owner.as_deref())
}

/// A peer that is down does not count, if the membership confirms that it is no member.
fn has_reached_all(replicas: &mut Vec<Replica>, members: &Value) -> bool {
    add_missing(replicas, members);
    replicas.iter().all(|it| it.is_ok() || (it.is_down() && members.is_array()))
}

fn has_changed(replicas: &[Replica]) -> bool {
    replicas.iter().any(|it| it.body["changed"] == true)
}

fn success(replicas: &[Replica]) -> Outcome {
    let body = json!({"changed": has_changed(replicas), "complete": true, "replicas": replicas});
    (StatusCode::OK, body)
}

fn failure(replicas: &[Replica], error: &str, owner: Option<&str>) -> Outcome {
    let changed = has_changed(replicas);
    let body = json!({
        "error": error, "changed": changed, "complete": false, "owner": owner, "replicas": replicas,
    });
    (StatusCode::BAD_GATEWAY, body)
}

/// Without peers, the status stays 200, because a script may call each replica in turn.
async fn alone(call: &Call<'_>, selection: &Selection) -> Outcome {
    let mut here = call.run_here(None).await;
    if !here.is_ok() {
        return (here.status, here.body);
    }
    let mut body = here.body.take();
    if body["stored"] == true {
        let members = members(call).await;
        let others = add_missing(&mut vec![here], &members).into_iter();
        let others = Vec::from_iter(others.filter_map(|it| it["name"].as_str())).join(", ");
        if !others.is_empty() {
            let note = format!(
                "{others} could not be asked, and will ignore it if of a release without stored controls; \
                 configure `Admin::peers` or `--admin-peer` to confirm it"
            );
            add_note(&mut body, note);
        }
        body["complete"] = json!(true);
        return (StatusCode::OK, body);
    }
    let is_released = call.parts.uri.path() == "/api/release" && body["changed"] == true;
    let mut doubt = None;
    if let Some(others) = members_beside_outsider(call).await.filter(|_| !is_released) {
        if !others.is_empty() {
            doubt = Some(format!("the subscription's partitions are with {}", others.join(", ")));
        } else if has_left(call.handle) {
            let note = "the subscription has no member now; if other replicas also wait for their \
                        service, repeat it there, or configure `--admin-peer`";
            add_note(&mut body, note.to_owned());
        }
    } else if let Some(key) = selection.key().filter(|_| !is_released) {
        match owners(call.handle, key).await.map(|it| it.into_iter().find(|it| !it.is_here)) {
            Some(None) => {}
            Some(Some(Owner { name: Some(name), .. })) => {
                doubt = Some(format!("the member {name} owns the key"));
                body["owner"] = json!(name);
            }
            _ => doubt = Some("the key's owner is not known".to_owned()),
        }
    } else if selection.spans_members() && items(&members(call).await).len() > 1 {
        doubt = Some("the subscription has other members".to_owned());
    } else if selection.spans_members() && has_left(call.handle) {
        doubt = Some("this member has left the subscription, which may have others".to_owned());
    }
    body["complete"] = json!(doubt.is_none());
    if let Some(doubt) = doubt {
        let member = call.handle.member();
        body["warning"] = json!(format!(
            "it applies only to {member}, but {doubt}; repeat it there, or configure `Admin::peers` or `--admin-peer`"
        ));
    }
    (StatusCode::OK, body)
}

struct Owner {
    name: Option<String>,
    is_here: bool,
    /// The earlier owner that still runs the key's turn.
    runs_on: Option<String>,
}

/// The owner of the key in each log, or `None` if a log does not answer.
async fn owners(handle: &Handle, key: GroupKey) -> Option<Vec<Owner>> {
    let groups = timeout(OWNER_WITHIN, handle.explain_group(key)).await.ok()?.ok()?.into_iter();
    Some(Vec::from_iter(groups.map(|it| Owner {
        is_here: match it.state {
            GroupCondition::HandedOver | GroupCondition::Cancelled => {
                handle.partitions().contains(&it.partition)
            }
            state => state != GroupCondition::NotOwned,
        },
        name: it.owner,
        runs_on: it.runs_on,
    })))
}

/// `Null` if they are unknown. A consumer that is no member cannot list them, so the CLI asks the log.
async fn members(call: &Call<'_>) -> Value {
    let members = call.handle.status().await.members;
    match call.parts.extensions.get::<CliHooks>() {
        _ if !members.is_empty() => json!(members),
        Some(hooks) => json!(timeout(OWNER_WITHIN, hooks.members()).await.ok().flatten()),
        None => Value::Null,
    }
}

/// The names of the other members, if this consumer is outside its subscription and they are known.
async fn members_beside_outsider(call: &Call<'_>) -> Option<Vec<String>> {
    let is_joining = call.handle.health().problems.contains(&HealthProblem::Joining);
    if !is_joining && !has_left(call.handle) {
        return None;
    }
    let members = members(call).await;
    let names = members.as_array()?.iter().filter_map(|it| it["name"].as_str());
    let mut names = Vec::from_iter(names.map(str::to_owned));
    // It may be listed a moment before its first assignment, or after it has left.
    if let Some(own) = names.iter().position(|name| name == call.handle.member()) {
        names.remove(own);
    }
    Some(names)
}

/// Whether it is a sidecar that waits outside its subscription for its service, or has given up its partitions in a
/// shutdown and waits for its turns.
fn has_left(handle: &Handle) -> bool {
    let problems = handle.health().problems;
    problems.contains(&HealthProblem::Joining) && problems.contains(&HealthProblem::CircuitOpen)
        || problems.contains(&HealthProblem::ShuttingDown) && handle.partitions().is_empty()
}
