//! Logs assignments and warnings, and calls the user's hooks for them.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};

use super::Engine;
use crate::ErrorKind;
use crate::consumer::attempt::Running;
use crate::consumer::config::{Action, ClaimsHook};
use crate::consumer::report::{ClaimEnd, Warning, WarningFields};
use crate::consumer::state::HookCall;
use crate::failure::panic_message;
use crate::sync::{Mutex, lock};
use crate::types::{Claim, GroupKey, Offset};
use crate::wording;

/// Hook calls that are not made yet. Each thread that adds one then empties the queue, which bounds it.
#[derive(Default)]
pub(super) struct HookQueue {
    calls: Mutex<VecDeque<HookCall>>,
    /// Held while hooks run. It keeps their order, and makes a second thread wait until its call was made.
    running: Mutex<()>,
}

impl HookQueue {
    pub(super) fn push(&self, call: HookCall) {
        lock(&self.calls).push_back(call);
    }
}

impl Engine {
    /// Logs a warning and passes it to `on_warning`.
    pub(crate) fn warn(&self, warning: &Warning) {
        let log = warning.partition().and_then(|partition| self.config.log_name(partition));
        let subscription = &*self.config.subscription;
        let admit = |kind: usize| lock(&self.log_limiters)[kind].admit(self.runtime.now());
        let admitted = match warning {
            Warning::KeepsFailing { .. } => admit(0),
            Warning::CircuitOpened { .. } => admit(1),
            Warning::GroupHot { .. } => admit(2),
            Warning::GroupIsolated { .. } | Warning::TenantIsolated { .. } => admit(3),
            Warning::IsolationFull { .. } => admit(4),
            Warning::TurnSlow { .. } => admit(5),
            Warning::GroupRejoined { .. } | Warning::TenantRejoined { .. } => admit(6),
            Warning::DeliveryDropped { .. } => admit(7),
            Warning::EndWaits { .. } => admit(8),
            Warning::Overloaded { .. } => admit(9),
            Warning::KeepsWaiting { .. } => admit(10),
            // The dead-letter log keeps the key and the error of each.
            Warning::Failed { becomes, .. } if Action::is_word_of_letter(becomes) => admit(11),
            _ => Some(0),
        };
        let fields = WarningFields::of(warning);
        // The level of an event must be a constant.
        macro_rules! emit {
            ($level:ident) => {
                tracing::$level!(
                    subscription,
                    log,
                    warning = fields.kind,
                    partition = warning.partition().map(|id| id.number()),
                    offset = fields.offset.map(|offset| offset.get()),
                    group = fields.group.map(wording::key).map(tracing::field::display),
                    tenant = fields.tenant.map(wording::tenant).map(tracing::field::display),
                    attempts = fields.attempts,
                    suppressed = admitted.filter(|&count| count > 0),
                    "{}",
                    self.describe_warning(warning)
                )
            };
        }
        match admitted {
            Some(_)
                if matches!(
                    warning,
                    Warning::GroupRejoined { .. }
                        | Warning::TenantRejoined { .. }
                        | Warning::PartitionsChanged { ordered: true, .. }
                ) =>
            {
                emit!(info);
            }
            Some(_) => emit!(warn),
            None => emit!(debug),
        }
        if let Some(hook) = &self.options().hooks.warning {
            self.call_hook("warning", || hook(warning));
        }
    }

    /// Logs a failed attempt of the record at `offset`, which will be retried.
    pub(super) fn log_retry(&self, running: &Running, offset: Offset, attempt: u32, error: &str) {
        let admitted = lock(&self.retry_log_limiter).admit(self.runtime.now());
        macro_rules! emit {
            ($level:ident) => {
                tracing::$level!(
                    subscription = &*self.config.subscription,
                    log = self.config.log_name(running.claim.partition),
                    partition = running.claim.partition.number(),
                    offset = offset.get(),
                    group = running.group.as_ref().map(wording::key).map(tracing::field::display),
                    attempt,
                    error,
                    suppressed = admitted.filter(|&count| count > 0),
                    "turn failed and will be retried"
                )
            };
        }
        if admitted.is_some() { emit!(info) } else { emit!(debug) }
    }

    /// Logs that a circuit breaker has closed. Among bad records, that happens many times a minute.
    pub(super) fn log_closed(&self, tenant: Option<&GroupKey>) {
        let admitted = lock(&self.closed_log_limiter).admit(self.runtime.now());
        let subscription = &*self.config.subscription;
        let tenant = tenant.map(tracing::field::display);
        let suppressed = admitted.filter(|&count| count > 0);
        match admitted {
            Some(_) => tracing::info!(subscription, tenant, suppressed, "circuit breaker closed"),
            None => tracing::debug!(subscription, tenant, "circuit breaker closed"),
        }
    }

    /// A `Warning` has only the index of its log, so its `Display` cannot name it.
    fn describe_warning(&self, warning: &Warning) -> String {
        let text = warning.to_string();
        let Some(id) = warning.partition() else { return text };
        let named = format!("partition {}", self.config.describe(id));
        text.replacen(&format!("partition {id}"), &named, 1)
    }

    /// Returns once every hook call that was queued has been made.
    pub(crate) fn run_hooks(&self) {
        let _running = lock(&self.hooks.running);
        loop {
            let Some(call) = lock(&self.hooks.calls).pop_front() else { return };
            let hooks = &self.options().hooks;
            match call {
                HookCall::Assigned(claims) => {
                    self.report_claims("assigned", &claims, hooks.assigned.as_deref());
                }
                HookCall::Revoked(ends) => {
                    let claims: Vec<_> = ends.iter().map(|(claim, _)| *claim).collect();
                    self.report_claims("revoked", &claims, hooks.revoked.as_deref());
                    ends.into_iter().for_each(|(claim, end)| self.report_end(claim, end));
                }
                HookCall::Abandoned(claim) => self.report_end(claim, ClaimEnd::Lost),
            }
        }
    }

    fn report_claims(&self, event: &str, claims: &[Claim], hook: Option<&ClaimsHook>) {
        for claim in claims {
            tracing::info!(
                subscription = &*self.config.subscription,
                log = self.config.log_name(claim.partition),
                partition = %claim.partition.partition,
                epoch = %claim.epoch,
                "partition {event}"
            );
        }
        if let Some(hook) = hook {
            self.call_hook(event, || hook(claims));
        }
    }

    fn report_end(&self, claim: Claim, end: ClaimEnd) {
        if let Some(hook) = &self.options().hooks.claim_end {
            self.call_hook("claim_end", || hook(claim, end));
        }
    }

    /// A panic stops the consumer that owns the hook, not the caller, which may be another member.
    fn call_hook(&self, event: &str, hook: impl FnOnce()) {
        if let Err(panic) = catch_unwind(AssertUnwindSafe(hook)) {
            let cause = panic_message(&*panic);
            let hint =
                format!("the hook `on_{event}` panicked and may not have completed: {cause}");
            self.fail(self.config.error(ErrorKind::Unknown).with_hint(hint));
        }
    }
}
