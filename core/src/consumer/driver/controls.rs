//! Reads, follows and changes the stored controls.
//!
//! Each load is applied under `Engine::control_loads`, so that an earlier one cannot replace a later one.

use std::collections::BTreeMap;
use std::pin::pin;
use std::time::{Duration, Instant};

use futures::FutureExt;
use futures::future::select;

use super::wait::{RETRY_AFTER, report_if_slow, sleep};
use crate::consumer::engine::Engine;
use crate::consumer::report::Warning;
use crate::controls::handover::is_handover;
use crate::controls::{Control, ControlStore, encode};
use crate::log::Version;
use crate::sync::atomic::Ordering;
use crate::{Error, ErrorKind};

/// The shortest time between two loads, because a store may report changes that concern something else.
const INTERVAL: Duration = Duration::from_millis(500);
/// A claim waits no longer for the store, and then runs with the controls that the member has.
const CLAIM_WAITS_MAX: Duration = Duration::from_secs(2);
const CONTROLS_MAX: usize = 10_000;

/// Returns when the controls are applied.
pub(super) async fn load_at_start(engine: &Engine) -> Result<(), Error> {
    let mut reported = None;
    loop {
        match refresh_and_report(engine, &mut reported).await {
            Err(error) if !is_final(&error) => sleep(engine, RETRY_AFTER).await,
            result => return result,
        }
    }
}

pub(super) async fn follow_loop(engine: &Engine) {
    let Some(store) = &engine.options().controls else { return };
    let (mut seen, mut reported) = (Version::NEVER, None);
    loop {
        if reported.is_none() {
            // After an error, the store is polled.
            seen = store.changed(seen).await.unwrap_or(seen);
        }
        _ = refresh_and_report(engine, &mut reported).await;
        sleep(engine, INTERVAL).await;
    }
}

/// The last owner of a partition may have applied a pause that this member has not seen yet.
pub(super) async fn refresh_for_claim(engine: &Engine) {
    if engine.options().controls.is_some() {
        // `follow_loop` reports a failure.
        select(refresh(engine).boxed(), pin!(sleep(engine, CLAIM_WAITS_MAX))).await;
    }
}

/// Applies every control that was stored before the call. Concurrent calls share a load.
pub(crate) async fn refresh(engine: &Engine) -> Result<(), Error> {
    let Some(store) = &engine.options().controls else { return Ok(()) };
    let ticket = engine.control_requests.fetch_add(1, Ordering::SeqCst);
    let mut served = engine.control_loads.lock().await;
    if *served <= ticket {
        let requests = engine.control_requests.load(Ordering::SeqCst);
        let began = engine.runtime.now();
        apply(engine, &store.load().await?, began);
        *served = requests;
    }
    drop(served);
    Ok(())
}

/// Stores the control and applies it. Returns whether the stored controls have changed.
pub(crate) async fn store(
    engine: &Engine,
    store: &dyn ControlStore,
    control: &Control,
) -> Result<bool, Error> {
    let (name, value) = encode(control);
    let _exclusive = engine.control_loads.lock().await;
    let began = engine.runtime.now();
    let mut entries = store.load().await?;
    let before = match &value {
        Some(value) => entries.insert(name.clone(), value.clone()),
        None => entries.remove(&name),
    };
    let controls = entries.keys().filter(|name| !is_handover(name)).count();
    if before.is_none() && value.is_some() && controls > CONTROLS_MAX {
        return Err(Error::new(ErrorKind::Full, "store a control").with_hint(format!(
            "the subscription has {CONTROLS_MAX} pauses and limits; remove some, or pause a tenant instead of its keys"
        )));
    }
    if before != value {
        store.put(&name, value.as_deref()).await?;
    }
    apply(engine, &entries, began);
    Ok(before != value)
}

/// `reported` is the kind of the present failure, so that it is reported once.
async fn refresh_and_report(
    engine: &Engine,
    reported: &mut Option<ErrorKind>,
) -> Result<(), Error> {
    if engine.options().controls.is_none() {
        return Ok(());
    }
    let mut report = |kind, error| {
        if reported.replace(kind) != Some(kind) {
            engine.warn(&Warning::ControlsUnread { error });
        }
    };
    let result =
        report_if_slow(engine, refresh(engine).boxed(), |it| report(ErrorKind::Timeout, it)).await;
    match &result {
        Ok(()) => *reported = None,
        // The consumer stops with its own error.
        Err(error) if is_final(error) => {}
        Err(error) => report(error.kind(), error.to_string()),
    }
    result
}

fn is_final(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::Closed | ErrorKind::Poisoned)
}

/// `began` is when the load of these entries was requested.
fn apply(engine: &Engine, entries: &BTreeMap<String, String>, began: Instant) {
    if engine.locked(|state| state.resumes_with(entries)) {
        engine.request_commands();
    }
    let now = engine.runtime.now();
    let (loaded, expired) = engine.update(|state, effects| {
        let loaded = state.load_controls(entries, now, effects);
        (loaded, state.load_handovers(entries, began, now, effects))
    });
    for (partition, member) in expired {
        tracing::warn!(
            subscription = &*engine.config.subscription,
            log = engine.config.log_name(partition),
            "partition {}: member {member:?} has stopped renewing the turns that it handed over; their records run again",
            engine.config.describe(partition)
        );
    }
    if !loaded.changes.is_empty() {
        engine.notify_cancelled();
    }
    for control in &loaded.changes {
        let (name, value) = encode(control);
        let value = value.as_deref().unwrap_or("removed");
        let subscription = &*engine.config.subscription;
        tracing::info!(subscription, "stored control applied: {name}: {value}");
    }
    for entry in loaded.unknown {
        let error = format!("{entry:?} needs a newer release, and is ignored");
        engine.warn(&Warning::ControlsUnread { error });
    }
}
