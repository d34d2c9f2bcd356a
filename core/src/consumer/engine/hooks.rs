//! The user's hooks: told of what came and went, one after another, in the order it happened.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};

use super::Engine;
use crate::ErrorKind;
use crate::consumer::Warning;
use crate::failure::panic_message;
use crate::sync::{Mutex, MutexGuard, PoisonError};
use crate::types::{Claim, PartitionId};

/// What a hook is to be told.
#[derive(Debug)]
pub(super) enum Call {
    Assigned(Vec<Claim>),
    Revoked(Vec<Claim>),
}

/// Calls that were not made yet. Filled under the state lock, so their order is the true one;
/// bounded by the changes that one lock makes, since whoever fills it empties it.
#[derive(Default)]
pub(super) struct HookQueue {
    calls: Mutex<VecDeque<Call>>,
    /// Held while hooks run: two threads must not tell the second thing first, and whoever comes
    /// second must not go on before the first has told everything.
    turn: Mutex<()>,
}

impl HookQueue {
    pub(super) fn push(&self, call: Call) {
        self.lock().push_back(call);
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<Call>> {
        self.calls.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Engine {
    /// Tells the hooks what there is to tell.
    pub(super) fn call_hooks(&self) {
        let _turn = self.hooks.turn.lock().unwrap_or_else(PoisonError::into_inner);
        loop {
            let Some(call) = self.hooks.lock().pop_front() else { return };
            let hooks = &self.options.hooks;
            let (hook, claims, what) = match &call {
                Call::Assigned(claims) => (&hooks.assigned, claims, "assigned"),
                Call::Revoked(claims) => (&hooks.revoked, claims, "revoked"),
            };
            for claim in claims {
                tracing::info!(
                    subscription = &*self.subscription,
                    log = self.log_name(claim.partition),
                    partition = %claim.partition,
                    epoch = %claim.epoch,
                    "partition {what}"
                );
            }
            if let Some(hook) = hook {
                self.guarded(&format!("on_{what}"), || hook(claims));
            }
        }
    }

    /// Runs a hook. Whoever brought the news, perhaps another member, goes on; a panic ends the run
    /// whose hook it is.
    fn guarded(&self, name: &str, hook: impl FnOnce()) {
        if let Err(panic) = catch_unwind(AssertUnwindSafe(hook)) {
            let hint = format!("the hook `{name}` panicked; what it did may be half done");
            let cause = panic_message(&*panic);
            self.fail(self.error(ErrorKind::Unknown).with_hint(format!("{hint}: {cause}")));
        }
    }

    /// What the log of a partition is called, where there are several.
    pub(super) fn log_name(&self, partition: PartitionId) -> Option<&str> {
        let names = (self.log_names.len() > 1).then_some(&self.log_names)?;
        names.get(partition.log.get() as usize).map(String::as_str)
    }

    /// Tells of something that a person should look at, and that stops nothing.
    pub(crate) fn warn(&self, warning: &Warning) {
        let log = warning.partition().and_then(|partition| self.log_name(partition));
        tracing::warn!(subscription = &*self.subscription, log, "{warning}");
        if let Some(hook) = &self.options.hooks.warning {
            self.guarded("on_warning", || hook(warning));
        }
    }
}
