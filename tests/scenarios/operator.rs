//! Runs operator commands, and records what they answered.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use procession::offsets::{NotMoved, SeekReport, SkippedRecord};
use procession::{Budget, Error, Handle, Letters, SeekTo, Want};

use crate::controls;
use crate::history::{Event, Listed, Member, Replays, Reply};
use crate::logs::Logs;
use crate::scenario::{Command, Feature, Id, Key, Keys, tenant_of};
use crate::world::{World, decode, encode};

pub(crate) struct Operator {
    pub(crate) world: Arc<World>,
    pub(crate) logs: Logs,
    pub(crate) handles: Vec<Handle>,
    /// The member of each handle.
    pub(crate) members: Vec<Member>,
}

impl Operator {
    pub(crate) async fn run(self, command: Command) {
        self.world.record(Event::Called(command));
        let reply = Box::pin(self.execute(command)).await;
        let reply = reply.unwrap_or_else(|error| Reply::Refused(format!("{error:?}")));
        let effect = match &reply {
            _ if !self.world.state().watch.is_running() => None,
            Reply::Resized => Some("resize in a handover"),
            Reply::Moved { to, .. } if !to.is_empty() => Some("seek in a handover"),
            _ => None,
        };
        self.world.state().fired.extend(effect);
        self.world.record(Event::Returned(reply));
        self.world.state().holds_claims = false;
    }

    /// The unfinished letters of a key, or all of them.
    pub(crate) async fn list(&self, only: Option<Key>) -> Vec<Listed> {
        let groups = self.or_report(self.letters().list().await);
        let placed = self.or_report(self.letters().show_all().await);
        let listed = placed.into_iter().map(|(place, letter)| {
            let (id, key, version) = decode(letter.stored.payload());
            let entries = || groups.iter().filter(|it| it.group.as_ref() == letter.stored.key());
            // A group that appeared between the two reads may be running the successors of an earlier command.
            let redriving =
                entries().any(|it| it.ordered) || !entries().any(|it| it.origin == letter.origin);
            Listed { id, key, version, skipped: letter.skipped, redriving, place }
        });
        listed.filter(|letter| only.is_none_or(|key| letter.key == key)).collect()
    }

    pub(crate) fn letters(&self) -> Letters {
        Letters::new(Arc::clone(&self.logs.letters))
    }

    async fn execute(&self, command: Command) -> Result<Reply, Error> {
        let (api, nothing) = (self.letters(), Reply::Refused(String::new()));
        Ok(match command {
            Command::Discard(key) => {
                let letters = self.list(key).await;
                let count = match key {
                    Some(key) => api.discard(key.to_string()).await?,
                    None => api.discard_all().await?,
                };
                let keys = key.map_or(Keys::All, Keys::One);
                if count == 0 { nothing } else { Reply::Discarded { keys, letters, count } }
            }
            Command::DiscardTenant(key) => {
                let (keys, letters) = self.list_tenant(key).await;
                let count = api.of_tenant(tenant_of(key)).discard_all().await?;
                self.world.fire("tenant discard");
                if count == 0 { nothing } else { Reply::Discarded { keys, letters, count } }
            }
            Command::RedriveTenant(key) => {
                let (_, letters) = self.list_tenant(key).await;
                let count = api.of_tenant(tenant_of(key)).redrive_all().await?;
                self.world.fire("tenant redrive");
                if count == 0 { nothing } else { Reply::Redriven(letters) }
            }
            Command::Redrive(key) => {
                let letters = self.list(key).await;
                let count = match key {
                    Some(key) => api.redrive(key.to_string()).await?,
                    None => api.redrive_all().await?,
                };
                if count == 0 { nothing } else { Reply::Redriven(letters) }
            }
            Command::Release(key) => {
                let letters = self.list(Some(key)).await;
                api.bypass(key.to_string()).await?;
                Reply::Released(key, letters)
            }
            Command::SkipLetter(key, nth) => {
                let Some(letter) = self.letter(key, nth).await else { return Ok(nothing) };
                api.skip(letter.place).await?;
                Reply::LetterSkipped(letter)
            }
            Command::Supersede(key, nth) => {
                let Some(letter) = self.letter(key, nth).await else { return Ok(nothing) };
                let version = letter.version + 1;
                api.supersede(letter.place, Some(encode(letter.id, key, version).into())).await?;
                Reply::Superseded(letter, version)
            }
            Command::Unblock(key) => {
                let released =
                    self.handles.iter().filter(|it| it.retry_blocked(key.to_string())).count();
                if released == 0 { nothing } else { Reply::Unblocked(key) }
            }
            Command::Skip(id) => {
                let place = self.world.state().events.iter().find_map(|event| match event {
                    Event::Receipt(of, place) if *of == id => Some(*place),
                    _ => None,
                });
                let Some((partition, offset)) = place else { return Ok(nothing) };
                if self.is_live() {
                    let skip = |it: &Handle| {
                        let skip = it.skip(partition, offset);
                        async move { skip.execute().await }
                    };
                    let Some(reports) = self.ask_members(skip, "skip refused in a handover").await
                    else {
                        return Ok(Reply::Unknown);
                    };
                    let mut skipped = reports.into_iter().filter_map(|report| report.skipped);
                    let Some(SkippedRecord { was_finished, .. }) = skipped.next() else {
                        return Ok(nothing);
                    };
                    if !was_finished {
                        self.world.fire("live skip");
                    }
                    return Ok(Reply::Skipped { id, was_finished });
                }
                let skipped = self.logs.offsets.skip(partition, offset).execute().await?;
                Reply::Skipped { id, was_finished: skipped.was_finished }
            }
            Command::SeekEarliest => self.seek(SeekTo::Earliest).await?,
            Command::SeekLatest => self.seek(SeekTo::Latest).await?,
            Command::SeekBackMs(ms) => {
                let time = self.world.runtime.wall() - Duration::from_millis(ms);
                self.seek(SeekTo::Time(time.into())).await?
            }
            Command::Resize(partitions) => {
                self.logs.source.resize(partitions).await?;
                Reply::Resized
            }
            Command::Pause(_) | Command::Resume(_) | Command::Limit(..) => {
                let members: Vec<_> = self.members.iter().copied().zip(&self.handles).collect();
                controls::store(&self.world, &self.logs, &members, command).await?;
                Reply::Stored
            }
            Command::Trim => {
                let Some(log) = &self.logs.file else { return Ok(nothing) };
                let is_trimmed = log.trim().await?.earliest.iter().any(|offset| offset.get() > 0);
                if is_trimmed { Reply::Trimmed } else { nothing }
            }
        })
    }

    /// The keys and the unfinished letters of a key's tenant.
    async fn list_tenant(&self, key: Key) -> (Keys, Vec<Listed>) {
        let (keys, mut letters) = (Keys::Tenant(tenant_of(key)), self.list(None).await);
        letters.retain(|letter| keys.contains(letter.key));
        (keys, letters)
    }

    async fn letter(&self, key: Key, nth: usize) -> Option<Listed> {
        self.list(Some(key)).await.into_iter().cycle().nth(nth)
    }

    fn is_live(&self) -> bool {
        self.world.scenario.has(Feature::Live) && !self.handles.is_empty()
    }

    /// Runs a live command on all members at once. `None` if the outcome in a partition is unknown.
    /// `refusal` is counted if a turn that was handed over prevents the command.
    async fn ask_members<F: Future<Output = Result<SeekReport, Error>> + Send>(
        &self,
        command: impl Fn(&Handle) -> F + Send,
        refusal: &'static str,
    ) -> Option<Vec<SeekReport>> {
        self.world.state().holds_claims = true;
        let asked = join_all(self.handles.iter().map(command).collect::<Vec<_>>());
        // After an error, nothing has changed.
        let results = asked.await;
        if results.iter().any(|it| format!("{it:?}").contains("has been running at offset")) {
            self.world.fire(refusal);
        }
        let reports: Vec<_> = results.into_iter().flatten().collect();
        let mut rows = reports.iter().flat_map(|report| &report.partitions);
        rows.all(|row| row.not_moved != Some(NotMoved::Unknown)).then_some(reports)
    }

    async fn seek(&self, to: SeekTo) -> Result<Reply, Error> {
        let to: Replays = if self.is_live() {
            let seek = |it: &Handle| {
                let seek = it.seek(to).drop_unfinished();
                async move { seek.execute().await }
            };
            let Some(reports) = self.ask_members(seek, "seek refused in a handover").await else {
                return Ok(Reply::Unknown);
            };
            let rows = reports.into_iter().flat_map(|report| report.partitions);
            let moved = rows.filter(|row| row.not_moved.is_none());
            let moved = moved.filter_map(|row| Some((row.partition, row.to?..row.end?)));
            moved.inspect(|_| self.world.fire("live seek")).collect()
        } else {
            let moved = self.logs.offsets.seek(to).drop_unfinished().execute().await?;
            moved.iter().map(|seek| (seek.partition, seek.to..seek.end)).collect()
        };
        let mut kept = None;
        if self.world.scenario.has(Feature::Retention) {
            kept = Some(self.or_report(self.read_from(&to).await));
        }
        Ok(Reply::Moved { to, letters: self.list(None).await, kept })
    }

    /// The records from the new positions on. Retention may have left gaps between them.
    async fn read_from(&self, moved: &Replays) -> Result<BTreeSet<Id>, Error> {
        let mut ids = BTreeSet::new();
        for (&partition, &Range { start: mut from, end }) in moved {
            while from < end {
                let want = [Want { partition, from, max: Budget::MAX }];
                for chunk in self.logs.source.read(&want, Budget::MAX).await? {
                    ids.extend(chunk.records.iter().map(|stored| decode(stored.payload()).0));
                    from = chunk.next;
                }
            }
        }
        Ok(ids)
    }

    fn or_report<T: Default>(&self, result: Result<T, Error>) -> T {
        result.unwrap_or_else(|error| {
            self.world.record(Event::Failed(format!("{error:?}")));
            T::default()
        })
    }
}
