//! Runs `on_claim` for the claims that the store has accepted.
//!
//! Another member or a backend's thread may poll a claim, so the claim only waits, and the hook runs in the driver.

use std::panic::AssertUnwindSafe;
use std::pin::pin;

use futures::FutureExt;
use futures::future::select;

use super::wait::{Causes, RETRY_AFTER, run_jobs, sleep, until};
use crate::consumer::attempt::error_chain;
use crate::consumer::config::RestoreHook;
use crate::consumer::engine::Engine;
use crate::consumer::report::Warning;
use crate::failure::{BoxError, Class, Failure, panic_message};
use crate::types::Claim;
use crate::{Error, ErrorKind};

/// Returns when the claim's state is restored, or the claim is no longer wanted.
pub(super) async fn before_first_turn(engine: &Engine, claim: Claim) {
    if engine.options().hooks.restore.is_none() {
        return;
    }
    let now = engine.runtime.now();
    engine.locked(|state| state.restores().request(claim, now));
    engine.changed.notify();
    let is_done = || {
        engine.locked(|state| {
            let is_wanted = state.assignment().wants(claim.partition)
                && state.lifecycle().stop_reason().is_none();
            if !is_wanted {
                state.restores().abandon(claim);
            }
            (!is_wanted || state.restores().is_done(claim)).then_some(())
        })
    };
    until(engine, is_done).await;
    engine.changed.notify();
}

pub(super) async fn run(engine: &Engine) {
    let Some(hook) = &engine.options().hooks.restore else { return };
    run_jobs(engine, |jobs, _| {
        let started = engine.locked(|state| state.restores().start());
        jobs.extend(started.into_iter().map(|claim| restore(engine, &**hook, claim)));
    })
    .await;
}

/// Reports the end of the claims that were not owned. Call this after [`run`] was dropped.
pub(super) fn end_all(engine: &Engine) {
    for claim in engine.locked(|state| state.restores().claims()) {
        engine.update(|state, effects| state.end_restore(claim, effects));
    }
}

async fn restore(engine: &Engine, hook: &RestoreHook, claim: Claim) {
    // Another thread may still be reporting the end of the previous claim.
    engine.run_hooks();
    let is_settled = || {
        engine.locked(|state| {
            let restores = state.restores();
            (restores.is_abandoned(claim) || !restores.contains(claim)).then_some(())
        })
    };
    let calls = async {
        match call_until_done(engine, hook, claim).await {
            Ok(()) => engine.locked(|state| state.restores().succeeded(claim)),
            Err(error) => engine.fail(error.in_partition(claim.partition)),
        }
        engine.changed.notify();
        std::future::pending::<()>().await;
    };
    select(pin!(until(engine, is_settled)), pin!(calls)).await;
    engine.update(|state, effects| state.end_restore(claim, effects));
}

async fn call_until_done(engine: &Engine, hook: &RestoreHook, claim: Claim) -> Result<(), Error> {
    let mut causes = Causes::default();
    loop {
        let cause = match AssertUnwindSafe(async { hook(claim).await }).catch_unwind().await {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(cause)) => transient(engine, cause)?,
            Err(panic) => {
                let hint = format!("the hook `on_claim` panicked: {}", panic_message(&*panic));
                return Err(engine.config.error(ErrorKind::Unknown).with_hint(hint));
            }
        };
        let error = error_chain(&*cause);
        engine.locked(|state| state.restores().failed(claim, error.clone()));
        if causes.is_new(&error) {
            let error = format!("`on_claim` failed: {error}");
            engine.warn(&Warning::ClaimWaits { partition: claim.partition, error });
        }
        sleep(engine, RETRY_AFTER).await;
    }
}

/// Returns a cause that may pass, and otherwise the error with which the consumer stops.
fn transient(engine: &Engine, cause: BoxError) -> Result<BoxError, Error> {
    let failure = Failure::of(cause, None);
    let is_permanent = failure.class() != Class::Transient;
    let cause = failure.into_inner();
    let kind = match cause.downcast_ref::<Error>() {
        Some(error) if !error.is_transient() => error.kind(),
        _ if is_permanent => ErrorKind::Exhausted,
        _ => return Ok(cause),
    };
    let hint = "`on_claim` failed permanently; nothing was skipped; fix the cause and restart";
    Err(engine.config.error(kind).with_hint(hint).caused_by(cause))
}
