//! The errors, warnings and metrics of version checks.

use std::error::Error as StdError;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use procession_core::{Error, ErrorKind, GroupKey, Record};

use super::types::VersionGap;
use crate::errors::failed;

const RESOLVE_HINT: &str =
    "fix the cause and call `Versions::resume`, or send a corrected record with that version";

/// The name of each running `watch`. It is global, because an application may create a handle for every call.
static WATCHED: Mutex<Vec<Arc<str>>> = Mutex::new(Vec::new());

type WarningHook = dyn Fn(&Error) + Send + Sync;

#[derive(Clone)]
pub(super) struct Reporter {
    name: Arc<str>,
    on_warning: Option<Arc<WarningHook>>,
}

/// Lists a name in `WATCHED` until it is dropped.
pub(super) struct Watching(Arc<str>);

impl Drop for Watching {
    fn drop(&mut self) {
        let mut names = watched();
        if let Some(index) = names.iter().position(|name| *name == self.0) {
            names.swap_remove(index);
        }
    }
}

fn watched() -> MutexGuard<'static, Vec<Arc<str>>> {
    WATCHED.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Reporter {
    pub(super) const fn new(name: Arc<str>) -> Self {
        Self { name, on_warning: None }
    }

    pub(super) fn set_hook(&mut self, hook: Arc<WarningHook>) {
        self.on_warning = Some(hook);
    }

    pub(super) fn name(&self) -> &str {
        &self.name
    }

    pub(super) fn key_of(&self, record: &Record) -> Result<GroupKey, Error> {
        record.key().cloned().ok_or_else(|| {
            Error::new(ErrorKind::Config, self.operation())
                .with_hint("the record has no key; versions are kept per key")
        })
    }

    pub(super) fn buffered_failed(&self, key: &GroupKey, version: u64, error: &str) {
        #[cfg(feature = "metrics")]
        metered::count_failures(&self.name, 1);
        let hint = format!("buffered version {version} failed: {error}; {RESOLVE_HINT}");
        self.warn(&self.error(ErrorKind::Exhausted, key, hint));
    }

    pub(super) fn watching(&self) -> Watching {
        watched().push(Arc::clone(&self.name));
        Watching(Arc::clone(&self.name))
    }

    /// Without `watch`, this is the only chance to report the gap.
    pub(super) fn buffered(&self, key: &GroupKey, version: u64, next: u64) {
        if !watched().contains(&self.name) {
            let hint = format!(
                "version {version} is buffered until version {next} is applied; run `Versions::watch` to be warned only of gaps that last"
            );
            tracing::warn!("{}", self.error(ErrorKind::NotYetWritten, key, hint));
        }
    }

    pub(super) fn gap(&self, key: &GroupKey, version: u64, current: u64) {
        let hint = format!(
            "version {version} is rejected, because the key has version {current}; deliver the missing versions first, or use `Versions::accept` if they are the numbers of a pruned outbox"
        );
        tracing::warn!("{}", self.error(ErrorKind::NotYetWritten, key, hint));
    }

    pub(super) fn overdue(&self, gap: &VersionGap) {
        let (version, age, buffered) = (gap.missing.start, gap.age, gap.buffered);
        let error = gap.error.as_ref().map(|error| format!(": {error}")).unwrap_or_default();
        let hint = match gap.missing.is_empty() {
            true => format!(
                "buffered version {version} is not applied after {age:.1?} (buffered records: {buffered}){error}; {RESOLVE_HINT}"
            ),
            false => format!(
                "version {version} has been missing for {age:.1?} (buffered records: {buffered}); send it again, or call `Versions::skip_to`"
            ),
        };
        self.warn(&self.error(ErrorKind::NotYetWritten, &gap.key, hint));
    }

    #[cfg(feature = "metrics")]
    pub(super) fn count(&self, gaps: &[VersionGap]) {
        metered::set_gaps(&self.name, gaps);
    }

    #[cfg(not(feature = "metrics"))]
    pub(super) const fn count(&self, _: &[VersionGap]) {}

    pub(super) fn warn(&self, warning: &Error) {
        tracing::warn!("{}", error_chain(warning));
        if let Some(hook) = &self.on_warning {
            hook(warning);
        }
    }

    pub(super) fn operation(&self) -> String {
        format!("check the version in \"{}\"", self.name)
    }

    pub(super) fn error(&self, kind: ErrorKind, key: &GroupKey, hint: String) -> Error {
        Error::new(kind, self.operation()).in_group(key.clone()).with_hint(hint)
    }

    pub(super) fn failed(&self, key: &GroupKey) -> impl FnOnce(sqlx::Error) -> Error {
        |error| failed(self.operation(), error).in_group(key.clone())
    }
}

/// Formats an error with its sources, except those that it already quotes.
pub(super) fn error_chain(error: &(dyn StdError + 'static)) -> String {
    let sources = std::iter::successors(error.source(), |error| (*error).source());
    sources.map(ToString::to_string).fold(error.to_string(), |text, source| {
        if text.contains(&source) { text } else { format!("{text}: {source}") }
    })
}

#[cfg(feature = "metrics")]
mod metered {
    use metrics::{Unit, counter, describe_counter, describe_gauge, gauge};

    use super::VersionGap;

    const FAILURES: &str = "procession.versions.failures";
    const BUFFERED: &str = "procession.versions.buffered";
    const FAILED_KEYS: &str = "procession.versions.failed_keys";
    const OLDEST_AGE: &str = "procession.versions.oldest_age";
    const NAME: &str = "procession.versions.name";

    pub(super) fn count_failures(name: &str, failures: u64) {
        describe_counter!(FAILURES, Unit::Count, "Times that a buffered record failed.");
        counter!(FAILURES, NAME => name.to_owned()).increment(failures);
    }

    pub(super) fn set_gaps(name: &str, gaps: &[VersionGap]) {
        describe_gauge!(BUFFERED, Unit::Count, "Records in the buffer of a version check.");
        describe_gauge!(FAILED_KEYS, Unit::Count, "Keys whose next buffered record has failed.");
        describe_gauge!(OLDEST_AGE, Unit::Seconds, "Age of the oldest buffered record.");
        count_failures(name, 0);
        let oldest = gaps.iter().map(|gap| gap.age).max().unwrap_or_default();
        gauge!(OLDEST_AGE, NAME => name.to_owned()).set(oldest.as_secs_f64());
        let buffered: u64 = gaps.iter().map(|gap| gap.buffered).sum();
        let failed = gaps.iter().filter(|gap| gap.missing.is_empty()).count();
        gauge!(BUFFERED, NAME => name.to_owned()).set(buffered as f64);
        gauge!(FAILED_KEYS, NAME => name.to_owned()).set(failed as f64);
    }
}
