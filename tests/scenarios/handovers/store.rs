//! Stored controls in memory, whose calls fail or are delayed on request.

use std::collections::BTreeMap;
use std::future::{pending, poll_fn};
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::Instant;

use procession::{Error, ErrorKind};
use procession_core::{ControlStore, Version};

use super::watch::{Claim, reached};
use super::{Point, Trouble};
use crate::history::{Event, Member};
use crate::scenario::Feature;
use crate::world::World;

/// What all members share.
#[derive(Default)]
pub(crate) struct Controls {
    entries: BTreeMap<String, String>,
    changes: u64,
    waiting: Vec<Waker>,
    /// And when it ends.
    pub(crate) trouble: Option<(Trouble, Instant)>,
    /// The writes that have begun, and will be stored later.
    delayed: usize,
}

impl Controls {
    /// The entries, while one is stored or may still be.
    pub(crate) fn leftovers(&self) -> Option<String> {
        (self.delayed > 0 || !self.entries.is_empty()).then(|| format!("{:?}", self.entries))
    }
}

/// One member's connection.
#[derive(Clone)]
pub(super) struct Store {
    world: Arc<World>,
    member: Member,
}

impl Store {
    pub(super) fn new(world: &Arc<World>, member: Member) -> Self {
        Self { world: Arc::clone(world), member }
    }

    /// The current trouble, and the milliseconds until it ends.
    fn trouble(&self) -> Option<(Trouble, u64)> {
        let (trouble, until) = self.world.state().controls.trouble?;
        let left = until.checked_duration_since(self.world.runtime.now())?;
        Some((trouble, left.as_millis() as u64))
    }

    fn suffer(&self, what: &'static str) {
        self.world.fire(what);
        self.world.record(Event::Troubled(self.member, what));
    }

    async fn hang_if_killed(&self) {
        if self.world.has_crashed(self.member) {
            pending::<()>().await;
        }
    }

    fn apply(&self, name: &str, value: Option<&str>) {
        let mut state = self.world.state();
        if !is_note(name) {
            state.events.push(Event::Entry(self.member, name.to_owned(), value.map(str::to_owned)));
            let is_late_batch =
                value.is_some_and(|it| state.watch.is_late_batch(claim_of(name), it));
            state.fired.extend(is_late_batch.then_some("batch result after the lease"));
        }
        let controls = &mut state.controls;
        match value {
            Some(value) => controls.entries.insert(name.to_owned(), value.to_owned()),
            None => controls.entries.remove(name),
        };
        controls.changes += 1;
        let waiting = std::mem::take(&mut controls.waiting);
        drop(state);
        waiting.into_iter().for_each(Waker::wake);
    }

    /// The write is stored even if its member is killed meanwhile.
    fn apply_in(&self, ms: u64, name: &str, value: Option<&str>) {
        let (this, name, value) = (self.clone(), name.to_owned(), value.map(str::to_owned));
        self.world.state().controls.delayed += 1;
        self.world.runtime.spawn(Box::pin(async move {
            this.world.sleep_ms(ms).await;
            this.apply(&name, value.as_deref());
            this.world.state().controls.delayed -= 1;
        }));
    }

    async fn write(&self, name: &str, value: Option<&str>) -> Result<(), Error> {
        let failure = match self.trouble() {
            Some((Trouble::FailedWrites, _)) => "failed write",
            Some((Trouble::LostReplies, _)) => {
                self.apply(name, value);
                "lost reply"
            }
            Some((Trouble::LateWrites, ms)) => {
                self.apply_in(ms + fastrand::u64(..3_000), name, value);
                "late write"
            }
            Some((Trouble::SlowWrites, ms)) => {
                self.suffer("slow write");
                self.apply_in(ms, name, value);
                self.world.sleep_ms(ms + 50).await;
                return Ok(());
            }
            _ => {
                self.apply(name, value);
                return Ok(());
            }
        };
        self.suffer(failure);
        Err(Error::new(ErrorKind::Unavailable, "store a control"))
    }
}

#[async_trait::async_trait]
impl ControlStore for Store {
    async fn load(&self) -> Result<BTreeMap<String, String>, Error> {
        let mut entries = self.world.state().controls.entries.clone();
        match self.trouble() {
            Some((Trouble::FailedLoads, _)) => {
                self.suffer("failed load");
                return Err(Error::new(ErrorKind::Unavailable, "load the controls"));
            }
            Some((Trouble::SlowLoads, ms)) => {
                self.suffer("slow load");
                self.world.sleep_ms(ms).await;
            }
            _ => self.world.sleep_ms(fastrand::u64(..3)).await,
        }
        for value in entries.values_mut().filter(|_| self.world.scenario.has(Feature::EarlyRelease))
        {
            *value =
                Vec::from_iter(value.split(' ').filter(|it| !it.starts_with("runs,"))).join(" ");
        }
        Ok(entries)
    }

    async fn put(&self, name: &str, value: Option<&str>) -> Result<(), Error> {
        if is_note(name) {
            self.hang_if_killed().await;
            self.write(name, value).await?;
            self.hang_if_killed().await;
            return Ok(());
        }
        let claim = claim_of(name);
        let is_new = !self.world.state().controls.entries.contains_key(name);
        let points = match value {
            None => Some((Point::BeforeRemoval, Point::AfterRemoval)),
            Some(value) if value.contains(" done,") => {
                Some((Point::BeforeResult, Point::AfterResult))
            }
            Some(_) => is_new.then_some((Point::BeforeEntry, Point::AfterEntry)),
        };
        self.world.sleep_ms(fastrand::u64(..3)).await;
        if let Some((before, _)) = points {
            reached(&self.world, claim, before);
        }
        self.hang_if_killed().await;
        self.write(name, value).await?;
        if let Some((_, after)) = points {
            reached(&self.world, claim, after);
        }
        self.hang_if_killed().await;
        self.world.sleep_ms(fastrand::u64(..3)).await;
        Ok(())
    }

    async fn changed(&self, seen: Version) -> Result<Version, Error> {
        poll_fn(|cx| {
            let controls = &mut self.world.state().controls;
            let version = Version(controls.changes + 1);
            if version == seen {
                controls.waiting.push(cx.waker().clone());
                return Poll::Pending;
            }
            Poll::Ready(Ok(version))
        })
        .await
    }
}

/// An owner notes beside a handover for how long it has waited.
fn is_note(name: &str) -> bool {
    name.ends_with(" waited")
}

/// An entry's name ends with its partition and its epoch.
fn claim_of(name: &str) -> Claim {
    let mut numbers = name.rsplit(' ').map(|it| it.parse::<u64>().expect("the name of a handover"));
    let mut next = || numbers.next().expect("two numbers");
    let epoch = next();
    Claim { partition: next() as u32, epoch }
}
