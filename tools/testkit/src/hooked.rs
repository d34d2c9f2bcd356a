//! A log or an offset store whose calls a test can delay, fail or replace.

use std::future::{poll_fn, ready};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;

use async_trait::async_trait;
use procession_core::{
    Appending, Batch, BoxFuture, Budget, Chunk, CleanupPolicy, Commit, Committed, Epoch, Error,
    ErrorKind, Growth, Key, Log, LogInfo, Offset, OffsetStore, OneOrMany, Outcome, Position,
    Progress, Receipts, Runtime, Version, Want,
};

/// Forwards only the required methods of `Log` and `OffsetStore`; the others keep their defaults.
///
/// The `before` hooks of a call run in the order in which they were added. An `on_*` hook replaces
/// the call, and gets the inner log or store. An async hook is cloned for each call.
#[derive(Clone)]
pub struct Hooked<T> {
    pub inner: T,
    cleanup_policy: CleanupPolicy,
    later_policy: Arc<OnceLock<CleanupPolicy>>,
    growth: Growth,
    before: Vec<(Call, Arc<Hook<(), ()>>)>,
    info: Option<Arc<InfoHook<T>>>,
    append: Option<Arc<AppendHook<T>>>,
    read: Option<Arc<ReadHook>>,
    ends: Option<Arc<Hook<Position, Vec<Offset>>>>,
    changed: Option<Arc<Hook<Version, Version>>>,
    claim: Option<Arc<ClaimHook>>,
    commit: Option<Arc<CommitHook<T>>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Call {
    Read,
    Ends,
    Claim,
    Commit,
    List,
}

type Reply<'a, R> = BoxFuture<'a, Result<R, Error>>;
type Hook<A, R> = dyn Fn(A) -> Reply<'static, R> + Send + Sync;
type InfoHook<T> = dyn Fn(&T) -> Arc<LogInfo> + Send + Sync;
type AppendHook<T> = dyn Fn(&T, Batch) -> Appending + Send + Sync;
type ReadHook = Hook<(Vec<Want>, Budget), Vec<Chunk>>;
type ClaimHook = Hook<(Key, Epoch, Option<Offset>), Claimed>;
type CommitHook<T> =
    dyn for<'a> Fn(&'a T, &'a [Commit<'a>]) -> Reply<'a, Vec<Committed>> + Send + Sync;
type Claimed = Option<(Epoch, Progress)>;

pub trait Shared: Clone + Send + Sync + 'static {}
impl<T: Clone + Send + Sync + 'static> Shared for T {}

pub trait Returns<R>: Future<Output = Result<R, Error>> + Send + 'static {}
impl<R, F: Future<Output = Result<R, Error>> + Send + 'static> Returns<R> for F {}

impl<T: Shared> Hooked<T> {
    pub fn new(inner: T) -> Self {
        let (info, append, read, ends, changed, claim, commit) = Default::default();
        let (cleanup_policy, growth, before) =
            (CleanupPolicy::default(), Growth::Coordinated, Vec::new());
        Self {
            inner,
            cleanup_policy,
            later_policy: Arc::default(),
            growth,
            before,
            info,
            append,
            read,
            ends,
            changed,
            claim,
            commit,
        }
    }

    pub fn with_cleanup_policy(self, cleanup_policy: CleanupPolicy) -> Self {
        Self { cleanup_policy, ..self }
    }

    /// Once `later_policy` is set, the log reports that instead.
    pub fn with_later_cleanup_policy(self, later_policy: Arc<OnceLock<CleanupPolicy>>) -> Self {
        Self { later_policy, ..self }
    }

    pub fn with_growth(self, growth: Growth) -> Self {
        Self { growth, ..self }
    }

    /// An error of the hook is the result of the call.
    pub fn before<F: Returns<()>>(mut self, call: Call, hook: impl FnOnce() -> F + Shared) -> Self {
        let hook: Arc<Hook<(), ()>> = Arc::new(move |()| Box::pin(hook.clone()()));
        self.before.push((call, hook));
        self
    }

    pub fn delay(self, call: Call, runtime: &(impl Runtime + Shared), by: Duration) -> Self {
        let runtime = runtime.clone();
        self.before(call, async move || {
            let (mut timer, at) = (runtime.timer(), runtime.now() + by);
            poll_fn(|cx| timer.poll_at(at, cx)).await;
            Ok(())
        })
    }

    pub fn fail_if(self, call: Call, kind: ErrorKind, fails: impl Fn() -> bool + Shared) -> Self {
        let operation = format!("{call:?}").to_lowercase();
        self.before(call, move || {
            ready(if fails() { Err(Error::new(kind, operation)) } else { Ok(()) })
        })
    }

    pub fn on_info(self, hook: impl Fn(&T) -> Arc<LogInfo> + Shared) -> Self {
        Self { info: Some(Arc::new(hook)), ..self }
    }

    pub fn on_append(self, hook: impl Fn(&T, Batch) -> Appending + Shared) -> Self {
        Self { append: Some(Arc::new(hook)), ..self }
    }

    pub fn on_read<F: Returns<Vec<Chunk>>>(
        self,
        hook: impl FnOnce(T, Vec<Want>, Budget) -> F + Shared,
    ) -> Self {
        Self { read: self.bind(move |inner, (wants, max)| hook(inner, wants, max)), ..self }
    }

    pub fn on_ends<F: Returns<Vec<Offset>>>(
        self,
        hook: impl FnOnce(T, Position) -> F + Shared,
    ) -> Self {
        Self { ends: self.bind(hook), ..self }
    }

    pub fn on_changed<F: Returns<Version>>(
        self,
        hook: impl FnOnce(T, Version) -> F + Shared,
    ) -> Self {
        Self { changed: self.bind(hook), ..self }
    }

    pub fn on_claim<F: Returns<Claimed>>(
        self,
        hook: impl FnOnce(T, (Key, Epoch, Option<Offset>)) -> F + Shared,
    ) -> Self {
        Self { claim: self.bind(hook), ..self }
    }

    pub fn on_commit(
        self,
        hook: impl for<'a> FnOnce(&'a T, &'a [Commit<'a>]) -> Reply<'a, Vec<Committed>> + Shared,
    ) -> Self {
        Self { commit: Some(Arc::new(move |inner, batch| hook.clone()(inner, batch))), ..self }
    }

    fn bind<A: 'static, R: 'static, F: Returns<R>>(
        &self,
        hook: impl FnOnce(T, A) -> F + Shared,
    ) -> Option<Arc<Hook<A, R>>> {
        let inner = self.inner.clone();
        Some(Arc::new(move |arguments| Box::pin(hook.clone()(inner.clone(), arguments))))
    }

    async fn enter(&self, call: Call) -> Result<(), Error> {
        for (_, hook) in self.before.iter().filter(|(of, _)| *of == call) {
            hook(()).await?;
        }
        Ok(())
    }
}

#[async_trait]
impl<T: Log + Shared> Log for Hooked<T> {
    fn info(&self) -> Arc<LogInfo> {
        self.info.as_ref().map_or_else(|| self.inner.info(), |hook| hook(&self.inner))
    }

    fn cleanup_policy(&self) -> CleanupPolicy {
        self.later_policy.get().copied().unwrap_or(self.cleanup_policy)
    }

    fn growth(&self) -> Growth {
        self.growth
    }

    fn append(&self, batch: Batch) -> Appending {
        let Some(hook) = &self.append else { return self.inner.append(batch) };
        hook(&self.inner, batch)
    }

    async fn read(&self, wants: &[Want], max: Budget) -> Result<Vec<Chunk>, Error> {
        self.enter(Call::Read).await?;
        let Some(hook) = &self.read else { return self.inner.read(wants, max).await };
        hook((wants.to_vec(), max)).await
    }

    async fn ends(&self, at: Position) -> Result<Vec<Offset>, Error> {
        self.enter(Call::Ends).await?;
        let Some(hook) = &self.ends else { return self.inner.ends(at).await };
        hook(at).await
    }

    async fn changed(&self, seen: Version) -> Result<Version, Error> {
        let Some(hook) = &self.changed else { return self.inner.changed(seen).await };
        hook(seen).await
    }
}

#[async_trait]
impl<T: OffsetStore + Shared> OffsetStore for Hooked<T> {
    async fn claim(
        &self,
        key: &Key,
        floor: Epoch,
        start: Option<Offset>,
    ) -> Result<Claimed, Error> {
        self.enter(Call::Claim).await?;
        let Some(hook) = &self.claim else { return self.inner.claim(key, floor, start).await };
        hook((key.clone(), floor, start)).await
    }

    async fn commit(&self, batch: &[Commit<'_>]) -> Result<Vec<Committed>, Error> {
        self.enter(Call::Commit).await?;
        let Some(hook) = &self.commit else { return self.inner.commit(batch).await };
        hook(&self.inner, batch).await
    }

    async fn read(&self, key: &Key) -> Result<Option<Progress>, Error> {
        self.inner.read(key).await
    }

    async fn list(&self) -> Result<Vec<Key>, Error> {
        self.enter(Call::List).await?;
        self.inner.list().await
    }

    async fn forget(&self, key: &Key) -> Result<(), Error> {
        self.inner.forget(key).await
    }
}

/// The receipts of an append that is never answered.
pub struct Unanswered;

impl Receipts for Unanswered {
    fn poll(&self, _: u32, _: u32, _: &mut Context<'_>) -> Poll<OneOrMany<Outcome>> {
        Poll::Pending
    }
}
