//! A source log whose identity changes in an upgrade, as a topic's does when it gains an id.

use std::cell::RefCell;
use std::sync::Arc;

use async_trait::async_trait;
use procession::{
    Appending, Batch, Budget, Chunk, Commit, Committed, ConsumerBuilder, Epoch, Error, Failure,
    Key, Letters, Log, LogInfo, LogUuid, Offset, OffsetStore, Policy, Position, Progress, Turn,
    Version, Want,
};
use procession_memory::{MemoryLog, MemoryStore};

use crate::support::{Virtual, fill};

const UPGRADED: LogUuid = LogUuid::from_u128(7);

/// The log and its progress under a new identity.
#[derive(Clone)]
struct Upgraded(MemoryLog, MemoryStore);

impl Upgraded {
    fn stored(&self, key: &Key) -> Key {
        Key { log: self.0.info().uuid, ..key.clone() }
    }
}

#[async_trait]
impl Log for Upgraded {
    fn info(&self) -> Arc<LogInfo> {
        Arc::new(LogInfo { uuid: UPGRADED, ..(*self.0.info()).clone() })
    }
    fn former_uuid(&self) -> Option<LogUuid> {
        Some(self.0.info().uuid)
    }
    fn append(&self, batch: Batch) -> Appending {
        self.0.append(batch)
    }
    async fn read(&self, wants: &[Want], max: Budget) -> Result<Vec<Chunk>, Error> {
        self.0.read(wants, max).await
    }
    async fn ends(&self, at: Position) -> Result<Vec<Offset>, Error> {
        self.0.ends(at).await
    }
    async fn changed(&self, seen: Version) -> Result<Version, Error> {
        self.0.changed(seen).await
    }
}

#[async_trait]
impl OffsetStore for Upgraded {
    async fn claim(
        &self,
        key: &Key,
        floor: Epoch,
        start: Option<Offset>,
    ) -> Result<Option<(Epoch, Progress)>, Error> {
        self.1.claim(&self.stored(key), floor, start).await
    }
    async fn commit(&self, batch: &[Commit<'_>]) -> Result<Vec<Committed>, Error> {
        let keys: Vec<_> = batch.iter().map(|it| self.stored(it.key)).collect();
        let batch: Vec<_> =
            batch.iter().zip(&keys).map(|(it, key)| Commit { key, ..*it }).collect();
        self.1.commit(&batch).await
    }
    async fn read(&self, key: &Key) -> Result<Option<Progress>, Error> {
        self.1.read(&self.stored(key)).await
    }

    async fn list(&self) -> Result<Vec<Key>, Error> {
        let keys = self.1.list().await?;
        Ok(keys.into_iter().map(|key| Key { log: UPGRADED, ..key }).collect())
    }
    async fn forget(&self, key: &Key) -> Result<(), Error> {
        self.1.forget(&self.stored(key)).await
    }
}

#[test]
fn parked_keys_stay_parked_in_any_log_when_their_source_gets_another_identity() {
    let (world, log, store) = (Virtual::new(), MemoryLog::new(1), MemoryStore::new());
    let (parked, upgraded) = (MemoryLog::new(3), Upgraded(log.clone(), store.clone()));
    let send = |payloads: &[&str]| {
        let record = |it: &&str| (it[..1].to_owned(), (*it).to_owned());
        world.block_on(fill(log.clone(), payloads.iter().map(record).collect::<Vec<_>>()));
    };
    let run = |builder: ConsumerBuilder, fails: bool| {
        let done = RefCell::new(Vec::new());
        let builder = builder.runtime(world.clone()).on_exhausted(Policy::park(parked.clone()));
        let run = builder.until_end().run_local(async |turn: Turn| {
            if fails && turn.payload() != b"b1" {
                return Err(Failure::permanent("not yet"));
            }
            done.borrow_mut().push(String::from_utf8(turn.payload().to_vec()).unwrap());
            Ok(())
        });
        world.block_on(run).unwrap();
        let mut done = done.take();
        done.sort_by_key(|payload| payload.as_bytes()[0]);
        done
    };
    let after = || ConsumerBuilder::new("test", upgraded.clone(), upgraded.clone());
    let letters = || Letters::new(parked.clone());
    let listed = || {
        let groups = world.block_on(letters().list()).unwrap();
        groups.iter().map(|it| (it.origin.log, it.letters)).collect::<Vec<_>>()
    };

    send(&["a1", "b1", "c1"]);
    assert_eq!(run(ConsumerBuilder::new("test", log.clone(), store), true), ["b1"]);
    // This command names the source by its former identity.
    world.block_on(letters().redrive("c")).unwrap();
    send(&["a2", "b2"]);
    assert_eq!(run(after(), false), ["b2", "c1"]);
    assert_eq!(listed(), [(UPGRADED, 2)]);
    assert_eq!(world.block_on(letters().redrive("a")).unwrap(), 2);
    assert_eq!(run(after(), false), ["a1", "a2"]);
    assert_eq!((listed(), run(after(), false)), (vec![], vec![]));
}
