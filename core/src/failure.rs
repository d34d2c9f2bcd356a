//! The classification of handler errors.

use std::any::Any;
use std::cell::Cell;
use std::error::Error as StdError;
use std::fmt;
use std::time::Duration;

/// Any error a handler may return.
pub type BoxError = Box<dyn StdError + Send + Sync>;

/// The class of a handler failure, which decides whether it is retried.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Class {
    /// A retry may succeed. The turn is retried with backoff, within the [`Retry`](crate::Retry)
    /// limits.
    Transient,
    /// A retry cannot succeed. The [`Policy`](crate::Policy) applies at once.
    Permanent,
    /// The record cannot be decoded. The [`Policy`](crate::Policy) applies at once.
    Corrupt,
}

impl Class {
    const fn word(self) -> &'static str {
        match self {
            Self::Transient => "transient",
            Self::Permanent => "permanent",
            Self::Corrupt => "corrupt",
        }
    }

    pub(crate) fn read(word: &str) -> Option<Self> {
        [Self::Transient, Self::Permanent, Self::Corrupt].into_iter().find(|c| c.word() == word)
    }
}

impl fmt::Display for Class {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.word())
    }
}

/// A handler error with a [`Class`] and an optional retry delay.
///
/// A handler needs it only for errors that should not get the usual retries. Any other error is
/// [`Class::Transient`], unless [`classify`](crate::ConsumerBuilder::classify) decides otherwise. So the usual handler
/// returns a [`BoxError`], uses `?`, and marks the errors that a retry cannot fix:
///
/// ```
/// use procession_core::{BoxError, Failure, Turn};
/// # async fn insert(_: &[u8]) -> Result<(), std::io::Error> { Ok(()) }
///
/// async fn handler(turn: Turn) -> Result<(), BoxError> {
///     if turn.payload().is_empty() {
///         return Err(Failure::permanent("the order is empty").into());
///     }
///     insert(turn.payload()).await?; // retried with backoff
///     Ok(())
/// }
/// ```
///
/// The consumer looks for a `Failure` in the returned error and its chain of sources.
///
/// # "`?` couldn't convert the error to `Failure`"
/// Errors such as `sqlx::Error` do not convert into a `Failure`. Return a `BoxError` as above, or choose each error's
/// class with `map_err`:
///
/// ```
/// use procession_core::Failure;
/// # use procession_core::Class;
/// # async fn insert(_: u64) -> Result<(), std::fmt::Error> { Err(std::fmt::Error) }
///
/// async fn book(payload: &str) -> Result<(), Failure> {
///     let amount: u64 = payload.parse().map_err(Failure::corrupt)?;
///     insert(amount).await.map_err(Failure::transient)?; // a sqlx query, for example
///     Ok(())
/// }
/// # assert_eq!(futures::executor::block_on(book("x")).unwrap_err().class(), Class::Corrupt);
/// # assert_eq!(futures::executor::block_on(book("1")).unwrap_err().class(), Class::Transient);
/// ```
///
/// A handler may also return `anyhow::Result`: `Err(Failure::permanent(..))?` keeps its class, with or
/// without added context. With the `anyhow` feature, a handler that returns `Result<(), Failure>`
/// can use `?` on an `anyhow::Error`.
///
/// # Ways to wait
/// Usually, just return the error: its key backs off, and the other keys continue. If you know more:
///
/// | Use | When | What waits | Spends an attempt |
/// |---|---|---|---|
/// | [`retry_after`](Self::retry_after) | The record has failed, and you know when to retry it | Its key | Yes |
/// | [`postpone`](Self::postpone) | The record is fine, but cannot run yet | Its key | No |
/// | [`postpone_tenant`](Self::postpone_tenant) | The service asks for fewer calls, as with HTTP 429 | Its tenant, or without tenants the consumer | No |
/// | [`unavailable`](Self::unavailable) | The service is down, and you have set a [circuit breaker](crate::CircuitBreaker) | Its tenant or the consumer, until a probe succeeds | No |
pub struct Failure {
    class: Class,
    error: BoxError,
    after: Option<Duration>,
    /// The count from `after_first`. `None` if the handler has not said which record failed.
    done: Option<u32>,
    /// Whether the class was set explicitly. If not, `classify` may change it.
    classified: bool,
    unavailable: bool,
    symptoms: Symptoms,
    postponed: Option<Postponed>,
}

/// What a transient failure shows about the handler's dependency.
#[derive(Clone, Copy, Default)]
struct Symptoms {
    /// The connection broke, or a gateway answered in its place.
    is_unanswered: bool,
    /// The handler has stopped waiting for it, and it may still be working.
    is_timeout: bool,
    /// The handler itself is faulty, so neither the dependency nor the record is to blame.
    is_bug: bool,
    /// The contents of a record are the cause, and not the dependency.
    is_of_record: bool,
    /// A worker process has lost its lease, which says nothing about the dependency.
    is_lost_lease: bool,
}

#[derive(Clone, Copy)]
enum Postponed {
    Record,
    /// The record is a suspect of a crash, and its retry time limit keeps running.
    Suspect,
    Tenant,
    /// The turn's bulk call has failed, and may have asked its whole tenant to wait.
    WithBulk {
        holds_tenant: bool,
    },
    /// The handler has got only the records that are `done`, and they have succeeded.
    Rest,
}

impl Failure {
    /// A failure that is retried; see [`Class::Transient`].
    #[doc(alias = "retryable")]
    pub fn transient(error: impl Into<BoxError>) -> Self {
        Self::new(Class::Transient, error.into())
    }

    /// A transient failure of a dependency that every record needs. It opens the
    /// [circuit breaker](crate::CircuitBreaker) at once, and does not count as an attempt. Without a
    /// breaker it is the same as [`transient`](Self::transient).
    ///
    /// Do not use it for a problem of one record or group, which would then be retried without limit.
    pub fn unavailable(error: impl Into<BoxError>) -> Self {
        Self { unavailable: true, ..Self::transient(error) }
    }

    /// Runs the record again after `delay`, at least a millisecond. This is not a failure: it spends no attempt, does
    /// not count for the [circuit breaker](crate::CircuitBreaker), and logs no warning. The later records of the
    /// group wait, and a retry time limit starts again.
    ///
    /// Use it when the record is fine but cannot run yet. The delay is not stored, so the record
    /// runs at once after a restart or a handoff.
    #[must_use]
    #[doc(alias = "snooze")]
    pub fn postpone(delay: Duration) -> Self {
        Self {
            postponed: Some(Postponed::Record),
            ..Self::transient("postponed").retry_after(delay)
        }
    }

    /// Like [`postpone`](Self::postpone), but the record's whole [tenant](crate::ConsumerBuilder::tenant) waits, or
    /// without tenants the whole consumer. Use it for an HTTP 429 with `Retry-After`.
    ///
    /// The wait does not count towards a retry time limit, and does not reset it. With a [circuit
    /// breaker](crate::CircuitBreaker), fewer turns run at once after the wait.
    ///
    /// Only the turns that have already started still run. The wait is at most an hour, and a shorter one does not end
    /// a longer one. It is not stored and belongs to this member: each of the others waits after its own first call.
    #[must_use]
    #[doc(alias = "rate_limited")]
    pub fn postpone_tenant(delay: Duration) -> Self {
        Self { postponed: Some(Postponed::Tenant), ..Self::postpone(delay) }
    }

    /// Converts a handler's error as the consumer would, but makes it [`unavailable`](Self::unavailable) if it is
    /// transient and `is_outage` returns true for it. For handler wrappers that know their dependency's errors.
    ///
    /// The class, delay and done count of a `Failure` in the error are kept, and
    /// [`classify`](crate::ConsumerBuilder::classify) still applies to any other error.
    pub fn unavailable_if(
        error: impl Into<BoxError>,
        is_outage: impl FnOnce(&(dyn StdError + 'static)) -> bool,
    ) -> Self {
        let failure = Self::from_error(error.into());
        match failure.class == Class::Transient
            && !failure.is_postponed()
            && is_outage(&*failure.error)
        {
            true => Self { unavailable: true, classified: true, ..failure },
            false => failure,
        }
    }

    /// A failure that is not retried; see [`Class::Permanent`].
    #[doc(alias = "non_retryable")]
    pub fn permanent(error: impl Into<BoxError>) -> Self {
        Self::new(Class::Permanent, error.into())
    }

    /// A failure to decode the record, which is not retried; see [`Class::Corrupt`].
    pub fn corrupt(error: impl Into<BoxError>) -> Self {
        Self::new(Class::Corrupt, error.into())
    }

    fn new(class: Class, error: BoxError) -> Self {
        Self {
            class,
            error,
            after: None,
            done: None,
            classified: true,
            unavailable: false,
            symptoms: Symptoms::default(),
            postponed: None,
        }
    }

    /// Marks the first `records` of a [batch](crate::ConsumerBuilder::batch) as done, and the next
    /// one as the record that failed. The done records are not retried; the rest stay at the head
    /// of their group, in order.
    ///
    /// Without this call, no record of the batch is done, and any may be the cause. The group's turns then get shorter,
    /// without spending attempts, until one record fails alone.
    ///
    /// The count is capped at the batch size minus one, so that the failed record is never
    /// finished.
    #[must_use]
    pub const fn after_first(mut self, records: u32) -> Self {
        self.done = Some(records);
        self
    }

    /// How many leading records of the turn are done.
    #[must_use]
    pub const fn records_done(&self) -> u32 {
        match self.done {
            Some(records) => records,
            None => 0,
        }
    }

    /// Retries after `delay` instead of the backoff. The failure still counts as an attempt. Has no
    /// effect on a permanent or corrupt failure.
    ///
    /// The [circuit breaker](crate::CircuitBreaker) does not take such a failure for an outage, unless it is
    /// [`unavailable`](Self::unavailable).
    #[must_use]
    pub const fn retry_after(mut self, delay: Duration) -> Self {
        self.after = Some(delay);
        self
    }

    /// The class of the failure.
    #[must_use]
    pub const fn class(&self) -> Class {
        self.class
    }

    /// The delay set by [`retry_after`](Self::retry_after); `None` means that the backoff applies.
    #[must_use]
    pub const fn delay(&self) -> Option<Duration> {
        self.after
    }

    /// Whether it was created by [`unavailable`](Self::unavailable).
    #[must_use]
    pub const fn is_unavailable(&self) -> bool {
        self.unavailable
    }

    /// Whether it was created by [`postpone`](Self::postpone) or [`postpone_tenant`](Self::postpone_tenant).
    #[must_use]
    pub const fn is_postponed(&self) -> bool {
        self.postponed.is_some()
    }

    crate::internal! {
        /// For the protocol of worker processes.
        #[must_use]
        pub const fn postpones_tenant(&self) -> bool {
            matches!(self.postponed, Some(Postponed::Tenant))
        }
    }

    crate::internal! {
        /// For HTTP push: the connection broke, or a gateway answered. Two keys in a row with this mark are an outage.
        #[must_use]
        pub const fn unanswered(mut self) -> Self {
            self.symptoms.is_unanswered = true;
            self
        }
    }

    /// For HTTP push: adds text that may repeat the payload, such as a response's body. Only the record's dead letter
    /// gets it, in [`Letter::detail`](crate::Letter::detail).
    #[cfg(feature = "_internal")]
    #[doc(hidden)]
    #[must_use]
    pub fn with_detail(self, detail: String) -> Self {
        if detail.is_empty() {
            return self;
        }
        Self { error: Box::new(Detailed { error: self.error, detail }), ..self }
    }

    pub(crate) fn detail(&self) -> Option<&str> {
        self.error.downcast_ref::<Detailed>().map(|detailed| &*detailed.detail)
    }

    /// For HTTP push: postpones a record that may crash the service. The group's status shows `reason`, the retry time
    /// limit keeps running, and [`Handle::retry_blocked`](crate::Handle::retry_blocked) ends the wait.
    #[cfg(feature = "_internal")]
    #[doc(hidden)]
    #[must_use]
    pub fn postpone_suspect(reason: &str, delay: Duration) -> Self {
        Self { postponed: Some(Postponed::Suspect), ..Self::transient(reason).retry_after(delay) }
    }

    pub(crate) const fn postpones_suspect(&self) -> bool {
        matches!(self.postponed, Some(Postponed::Suspect))
    }

    /// Marks a transient failure as a timeout of the handler's own client. With a
    /// [circuit breaker](crate::CircuitBreaker), it then lowers the concurrency as an expired
    /// [`turn_timeout`](crate::ConsumerBuilder::turn_timeout) does.
    #[must_use]
    pub const fn timed_out(mut self) -> Self {
        self.symptoms.is_timeout = true;
        self
    }

    /// Returns the wrapped error.
    #[must_use]
    pub fn into_inner(self) -> BoxError {
        self.error
    }

    /// Like [`postpone`](Self::postpone), with a reason that the group's status shows.
    pub(crate) fn postpone_for(reason: crate::Error, delay: Duration) -> Self {
        let symptoms = Symptoms { is_of_record: true, ..Symptoms::default() };
        Self { error: reason.into(), symptoms, ..Self::postpone(delay) }
    }

    /// The reason from [`postpone_for`](Self::postpone_for) or [`postpone_suspect`](Self::postpone_suspect).
    pub(crate) fn postponed_for(&self) -> Option<String> {
        if self.postpones_suspect() {
            return Some(self.error.to_string());
        }
        self.error.downcast_ref::<crate::Error>().map(ToString::to_string)
    }

    /// Sets the class of an error, keeping any delay and done count that it carries.
    pub(crate) fn as_class(class: Class, error: BoxError) -> Self {
        Self { class, ..Self::of(error, None) }
    }

    /// Converts a caught panic into a transient failure with its message, as the consumer does.
    #[must_use]
    pub fn panic(payload: &(dyn Any + Send)) -> Self {
        Self::transient(format!("the handler panicked: {}", panic_message(payload)))
    }

    /// Converts the error of a handler that received `given` records of a turn, after `before`
    /// finished ones. The handler's done count is relative to its own records. Does not run
    /// `classify`.
    pub(crate) fn within(error: impl Into<BoxError>, before: u32, given: u32) -> Self {
        let mut failure = Self::from_error(error.into());
        // A failure never finishes the record that failed.
        let done = if given == 1 { Some(0) } else { failure.done };
        failure.done = done.map(|done| before + done.min(given.saturating_sub(1)));
        failure
    }

    /// Converts a handler's error, using `classify` unless the error carries a class.
    pub(crate) fn of(error: BoxError, classify: Option<&Classify>) -> Self {
        let mut failure = Self::from_error(error);
        if let (false, Some(classify)) = (failure.classified, classify) {
            (failure.class, failure.classified) = (classify(&*failure.error), true);
        }
        failure
    }

    /// Extracts the `Failure` from an error or its sources; otherwise returns an unclassified one.
    fn from_error(error: BoxError) -> Self {
        match error.downcast::<Self>() {
            Ok(failure) => *failure,
            Err(error) => match Metadata::find(&*error) {
                Some(Metadata {
                    class,
                    after,
                    done,
                    classified,
                    unavailable,
                    symptoms,
                    postponed,
                }) => {
                    Self { class, error, after, done, classified, unavailable, symptoms, postponed }
                }
                None => Self { classified: false, ..Self::transient(error) },
            },
        }
    }
}

/// For `Bulk` and the protocol of worker processes.
impl Failure {
    crate::internal! {
        /// The success of a turn that was cut to its first `records`. The others run next.
        #[must_use]
        pub fn partly_done(records: u32) -> Self {
            Self { postponed: Some(Postponed::Rest), ..Self::postpone(Duration::ZERO) }
                .after_first(records)
        }
    }

    /// Whether the contents of a record are known to be the cause.
    #[must_use]
    pub(crate) const fn is_of_record(&self) -> bool {
        self.symptoms.is_of_record
    }

    /// Returns a turn to the consumer, because the call that it shared has failed. Its record still counts as untried.
    #[must_use]
    pub(crate) fn with_bulk(reason: &str, delay: Duration, holds_tenant: bool) -> Self {
        let postponed = Some(Postponed::WithBulk { holds_tenant });
        Self { postponed, ..Self::transient(reason).retry_after(delay) }
    }

    crate::internal! {
        /// A transient failure that stops the consumer at the last attempt, whatever the policy is.
        pub fn bug(error: impl Into<BoxError>) -> Self {
            Self {
                symptoms: Symptoms { is_bug: true, ..Symptoms::default() },
                ..Self::transient(error)
            }
        }
    }

    /// Undoes [`after_first`](Self::after_first).
    #[must_use]
    pub(crate) const fn of_whole_turn(mut self) -> Self {
        self.done = None;
        self
    }

    crate::internal! {
        /// Whether [`after_first`](Self::after_first) was called.
        #[must_use]
        pub const fn names_record(&self) -> bool {
            self.done.is_some()
        }
    }

    /// See [`timed_out`](Self::timed_out).
    #[must_use]
    pub(crate) const fn is_timeout(&self) -> bool {
        self.symptoms.is_timeout
    }

    /// Whether it says more about the dependency than about a record.
    #[must_use]
    pub(crate) const fn shows_outage(&self) -> bool {
        self.is_unavailable() || self.is_unanswered() || self.is_timeout()
    }

    /// See [`unanswered`](Self::unanswered).
    #[must_use]
    pub(crate) const fn is_unanswered(&self) -> bool {
        self.symptoms.is_unanswered
    }

    /// See [`bug`](Self::bug).
    #[must_use]
    pub(crate) const fn is_bug(&self) -> bool {
        self.symptoms.is_bug
    }

    /// A transient failure that spends an attempt, and that the circuit breaker ignores.
    pub(crate) fn lost_lease(why: String) -> Self {
        let symptoms = Symptoms { is_lost_lease: true, ..Symptoms::default() };
        Self { symptoms, ..Self::transient(why) }
    }

    pub(crate) const fn is_lost_lease(&self) -> bool {
        self.symptoms.is_lost_lease
    }

    pub(crate) const fn is_with_bulk(&self) -> bool {
        matches!(self.postponed, Some(Postponed::WithBulk { .. }))
    }

    pub(crate) const fn is_partly_done(&self) -> bool {
        matches!(self.postponed, Some(Postponed::Rest))
    }

    pub(crate) const fn holds_tenant(&self) -> bool {
        matches!(self.postponed, Some(Postponed::WithBulk { holds_tenant: true }))
    }
}

/// Keeps the class of a [`Failure`] inside the error. Any other error is transient, unless
/// [`classify`](crate::ConsumerBuilder::classify) decides otherwise. The backtrace is dropped, so
/// that `classify` can downcast the error.
#[cfg(feature = "anyhow")]
impl From<anyhow::Error> for Failure {
    fn from(error: anyhow::Error) -> Self {
        Self::from_error(error.reallocate_into_boxed_dyn_error_without_backtrace())
    }
}

/// An error with a [detail](Failure::with_detail), which no formatting shows.
struct Detailed {
    error: BoxError,
    detail: String,
}

impl fmt::Display for Detailed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.error, f)
    }
}

impl fmt::Debug for Detailed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.error, f)
    }
}

impl StdError for Detailed {
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        self.error.source()
    }
}

/// The fields of a [`Failure`] other than its error.
#[derive(Clone, Copy)]
struct Metadata {
    class: Class,
    after: Option<Duration>,
    done: Option<u32>,
    classified: bool,
    unavailable: bool,
    symptoms: Symptoms,
    postponed: Option<Postponed>,
}

thread_local! {
    /// Set by `Failure::source` for [`Metadata::find`].
    static VISITED: Cell<Option<Metadata>> = const { Cell::new(None) };
}

impl Metadata {
    /// Finds the outermost [`Failure`] in a chain of errors.
    ///
    /// Transparent wrappers (a boxed `anyhow::Error`, `Arc`, `io::Error`) defeat downcasting, but they
    /// forward `source`, so a `Failure` reports itself from there. `Error::provide` is unstable, and a
    /// marker in the chain would break callers that downcast the source of a `Failure`.
    fn find(mut error: &(dyn StdError + 'static)) -> Option<Self> {
        VISITED.set(None);
        loop {
            let source = error.source();
            if let Some(found) = VISITED.take() {
                return Some(found);
            }
            error = source?;
        }
    }
}

/// The message of a panic.
pub(crate) fn panic_message(payload: &(dyn Any + Send)) -> &str {
    payload
        .downcast_ref::<&str>()
        .copied()
        .or_else(|| payload.downcast_ref::<String>().map(String::as_str))
        .unwrap_or("(no message)")
}

/// The start of an error's text, in at most `bytes_max` bytes.
pub(crate) fn truncate(error: &str, bytes_max: usize) -> &str {
    let mut end = error.len().min(bytes_max);
    while !error.is_char_boundary(end) {
        end -= 1;
    }
    &error[..end]
}

/// The words of an error, without those that contain a digit. A status code, as in "answered 422", is kept.
pub fn without_ids(error: &str) -> impl Iterator<Item = &str> {
    let mut before = "";
    error.split([' ', '"', ',']).filter(move |word| {
        let previous = std::mem::replace(&mut before, word).trim_end_matches(':');
        matches!(previous, "answered" | "status" | "code")
            || !word.contains(|it: char| it.is_ascii_digit())
    })
}

/// The user's function that classifies handler errors.
pub(crate) type Classify = dyn Fn(&(dyn StdError + 'static)) -> Class + Send + Sync;

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} failure", self.class)
    }
}

impl fmt::Debug for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}: {:?}", self.error)
    }
}

impl StdError for Failure {
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        let Self { class, after, done, classified, unavailable, symptoms, postponed, .. } = *self;
        VISITED.set(Some(Metadata {
            class,
            after,
            done,
            classified,
            unavailable,
            symptoms,
            postponed,
        }));
        Some(&*self.error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug)]
    struct Context(Failure);

    impl fmt::Display for Context {
        fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("while booking")
        }
    }

    impl StdError for Context {
        fn source(&self) -> Option<&(dyn StdError + 'static)> {
            Some(&self.0)
        }
    }

    #[test]
    fn a_failure_is_found_behind_a_transparent_wrapper() {
        let delay = Duration::from_secs(1);
        let failure = || Failure::corrupt("closed").retry_after(delay).after_first(2);
        let wrapped: [BoxError; 2] =
            [std::sync::Arc::new(failure()).into(), std::io::Error::other(failure()).into()];
        for error in wrapped {
            let found = Failure::of(error, Some(&|_| Class::Transient));
            assert_eq!(
                (found.class(), found.delay(), found.records_done()),
                (Class::Corrupt, Some(delay), 2)
            );
        }
    }

    #[test]
    fn reading_the_source_of_a_failure_does_not_classify_the_next_error() {
        assert!(Failure::permanent(fmt::Error).source().unwrap().is::<fmt::Error>());
        assert_eq!(Failure::of("unrelated".into(), None).class(), Class::Transient);
    }

    #[test]
    fn a_failure_is_found_inside_the_error_that_carries_it() {
        let inner = Failure::permanent("closed").retry_after(Duration::from_secs(1));
        let found = Failure::of(Context(inner).into(), Some(&|_| Class::Transient));
        assert_eq!(
            (found.class(), found.delay()),
            (Class::Permanent, Some(Duration::from_secs(1)))
        );
        assert_eq!(found.into_inner().to_string(), "while booking");
    }
}
