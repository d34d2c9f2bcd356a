//! A progress store whose answers get lost now and then.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use procession_core::{
    Commit, Committed, Epoch, Error, ErrorKind, Key, Offset, OffsetStore, Progress,
};

use crate::cuts::Server;
use crate::scheduler::Life;
use crate::world::World;

/// The log's own store, behind a line that drops questions and answers.
pub(crate) struct FaultyStore<S> {
    pub(crate) inner: S,
    pub(crate) world: Arc<World>,
    /// The member that uses it.
    pub(crate) life: Life,
}

impl<S: Sync> FaultyStore<S> {
    /// What goes wrong with this question, if anything.
    fn trouble(&self) -> Option<u8> {
        self.world.has_trouble().then(|| self.world.random().u8(..4))
    }

    async fn delay(&self) {
        let ms = self.world.random().u64(1..400);
        self.world.clock.sleep(Duration::from_millis(ms)).await;
    }
}

fn unavailable(what: &'static str) -> Error {
    Error::new(ErrorKind::Unavailable, what).with_hint("simulated: the question was lost")
}

fn unknown(what: &'static str) -> Error {
    Error::new(ErrorKind::Unknown, what).with_hint("simulated: the answer was lost")
}

/// Removes the first mark, which has the cursors, or all marks.
fn drop_cursors(progress: &mut Progress, all_marks: bool) {
    // A tag, the length as a varint, and the value.
    let digits = progress.marks[1..].iter().take_while(|byte| **byte >= 0x80).count() + 1;
    let length =
        progress.marks[1..=digits].iter().rfold(0, |sum, byte| sum << 7 | usize::from(byte & 0x7f));
    let end = if all_marks { progress.marks.len() } else { 1 + digits + length };
    progress.marks = progress.marks.slice(end..);
}

#[async_trait]
impl<S: OffsetStore> OffsetStore for FaultyStore<S> {
    async fn claim(
        &self,
        key: &Key,
        floor: Epoch,
        start: Option<Offset>,
    ) -> Result<Option<(Epoch, Progress)>, Error> {
        self.world.cuts.reach(self.life, Server::Store).await?;
        match self.trouble() {
            Some(0) => return Err(unavailable("claim a partition")),
            Some(1) => {
                self.inner.claim(key, floor, start).await?;
                return Err(unknown("claim a partition"));
            }
            Some(_) => self.delay().await,
            None => {}
        }
        let mut claimed = self.inner.claim(key, floor, start).await?;
        if let Some((_, progress)) = &mut claimed
            && progress.isolated().is_some()
        {
            if self.world.plan.lag.drops_cursors {
                self.world.counters.count(|c| c.cursors_dropped += 1);
                drop_cursors(progress, self.world.plan.seed & 8 == 0);
            } else {
                self.world.counters.count(|c| c.claims_with_cursors += 1);
            }
        }
        if let Some((epoch, progress)) = &claimed {
            self.world.stuck.note_progress(key, *epoch, progress);
        }
        Ok(claimed.map(|(epoch, progress)| match self.world.plan.planted {
            Some(bug) => (epoch, bug.claimed(progress)),
            None => (epoch, progress),
        }))
    }

    async fn commit(&self, batch: &[Commit<'_>]) -> Result<Vec<Committed>, Error> {
        self.world.cuts.reach(self.life, Server::Store).await?;
        let trouble = self.trouble();
        match trouble {
            Some(0) => return Err(unavailable("commit")),
            Some(3) => self.delay().await,
            _ => {}
        }
        let answers = self.inner.commit(batch).await?;
        for (commit, answer) in batch.iter().zip(&answers) {
            if !matches!(answer, Committed::Fenced(_) | Committed::Unknown(_)) {
                self.world.stuck.note_progress(commit.key, commit.epoch, commit.progress);
            }
        }
        let fenced = answers.iter().filter(|a| matches!(a, Committed::Fenced(_))).count() as u64;
        self.world.counters.count(|c| c.fenced_commits += fenced);
        match trouble {
            Some(1) => Err(unknown("commit")),
            Some(2) => {
                Ok(answers.into_iter().map(|_| Committed::Unknown(unknown("commit"))).collect())
            }
            _ => Ok(answers),
        }
    }

    async fn read(&self, key: &Key) -> Result<Option<Progress>, Error> {
        self.world.cuts.reach(self.life, Server::Store).await?;
        self.inner.read(key).await
    }

    async fn list(&self) -> Result<Vec<Key>, Error> {
        self.inner.list().await
    }

    async fn forget(&self, key: &Key) -> Result<(), Error> {
        self.inner.forget(key).await
    }
}
