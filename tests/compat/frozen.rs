//! A program written against version 0.1.0. It only has to compile. Never edit it to fix a build.
//!
//! Every public trait is implemented by forwarding to a trait object, so each method is also called.
//! `Required` has only the required methods. `Full` also overrides the provided ones, if any.
#![allow(dead_code, reason = "compiling is the test")]

use std::io;
use std::num::NonZeroU32;
use std::path::Path;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant, SystemTime};

use async_trait::async_trait;
use bytes::Bytes;
use procession::file_disk::{Clock, Disk, DiskFile, Fault, FaultOp, Kind, RealDisk, Watch};
use procession::*;
use procession_conformance::{LogFactory, LogSetup, StoreFactory};
use procession_core::{Asked, Observed, Observer};
use procession_file::Crew;

#[derive(Debug)]
struct Required<T: ?Sized>(Box<T>);

#[derive(Debug)]
struct Full<T: ?Sized>(Box<T>);

impl Disk for Required<dyn Disk> {
    fn open(&self, path: &Path, create: bool) -> io::Result<Arc<dyn DiskFile>> {
        self.0.open(path, create)
    }

    fn kind(&self, path: &Path) -> io::Result<Kind> {
        self.0.kind(path)
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        self.0.create_dir(path)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        self.0.list(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.0.rename(from, to)
    }

    fn unlink(&self, path: &Path) -> io::Result<()> {
        self.0.unlink(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.0.sync_dir(path)
    }
}

impl Disk for Full<dyn Disk> {
    fn open(&self, path: &Path, create: bool) -> io::Result<Arc<dyn DiskFile>> {
        self.0.open(path, create)
    }

    fn open_read(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.0.open_read(path)
    }

    fn watch(&self, folder: &Path) -> io::Result<Arc<dyn Watch>> {
        self.0.watch(folder)
    }

    fn kind(&self, path: &Path) -> io::Result<Kind> {
        self.0.kind(path)
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        self.0.create_dir(path)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        self.0.list(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.0.rename(from, to)
    }

    fn unlink(&self, path: &Path) -> io::Result<()> {
        self.0.unlink(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.0.sync_dir(path)
    }
}

impl DiskFile for Required<dyn DiskFile> {
    fn read_at(&self, buf: &mut [u8], at: u64) -> io::Result<usize> {
        self.0.read_at(buf, at)
    }

    fn write_at(&self, buf: &[u8], at: u64) -> io::Result<usize> {
        self.0.write_at(buf, at)
    }

    fn sync(&self) -> io::Result<()> {
        self.0.sync()
    }

    fn size(&self) -> io::Result<u64> {
        self.0.size()
    }

    fn set_size(&self, size: u64) -> io::Result<()> {
        self.0.set_size(size)
    }

    fn try_lock(&self) -> io::Result<bool> {
        self.0.try_lock()
    }
}

impl Clock for Required<dyn Clock> {
    fn now(&self) -> Duration {
        self.0.now()
    }

    fn wall(&self) -> Timestamp {
        self.0.wall()
    }
}

impl Watch for Required<dyn Watch> {
    fn wait(&self, limit: Option<Duration>) {
        self.0.wait(limit);
    }

    fn wake(&self) {
        self.0.wake();
    }
}

impl Codec for Required<dyn Codec<Value = String>> {
    type Value = String;

    fn schema_version(&self) -> u32 {
        self.0.schema_version()
    }

    fn encode(&self, value: &Self::Value) -> Result<Option<Bytes>, BoxError> {
        self.0.encode(value)
    }

    fn decode(&self, payload: Option<&Bytes>, version: u32) -> Result<Self::Value, BoxError> {
        self.0.decode(payload, version)
    }
}

impl GroupExecutor for Required<dyn GroupExecutor> {
    fn assign(&mut self, claim: Claim, progress: &Progress, now: Instant) {
        self.0.assign(claim, progress, now);
    }

    fn admit(&mut self, claim: Claim, chunk: Chunk, now: Instant) {
        self.0.admit(claim, chunk, now);
    }

    fn next(&mut self, now: Instant) -> Next {
        self.0.next(now)
    }

    fn complete(&mut self, id: TurnId, verdict: Verdict, now: Instant) -> Completed {
        self.0.complete(id, verdict, now)
    }

    fn gone(&mut self, claim: Claim, offset: Offset, now: Instant) -> Completed {
        self.0.gone(claim, offset, now)
    }

    fn hold(&mut self, scope: &Scope, how: Option<Hold>) {
        self.0.hold(scope, how);
    }

    fn revoke(&mut self, claim: Claim, how: Revoke) -> usize {
        self.0.revoke(claim, how)
    }

    fn progress(&mut self, claim: Claim) -> Option<Progress> {
        self.0.progress(claim)
    }

    fn committed(&mut self, claim: Claim, progress: &Progress) {
        self.0.committed(claim, progress);
    }

    fn credit(&mut self) -> Option<(Claim, Budget)> {
        self.0.credit()
    }

    fn is_full(&self, claim: Claim) -> bool {
        self.0.is_full(claim)
    }

    fn explain(&self, scope: &Scope) -> Option<Explain> {
        self.0.explain(scope)
    }

    fn load(&self) -> Load {
        self.0.load()
    }
}

#[async_trait]
impl Log for Required<dyn Log> {
    fn info(&self) -> Arc<LogInfo> {
        self.0.info()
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
impl Log for Full<dyn Log> {
    fn info(&self) -> Arc<LogInfo> {
        self.0.info()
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

    async fn end(&self, partition: Partition, at: Position) -> Result<Option<Offset>, Error> {
        self.0.end(partition, at).await
    }

    async fn enlist(&self, name: &str) -> Result<Enlisted, Error> {
        self.0.enlist(name).await
    }

    async fn changed(&self, seen: Version) -> Result<Version, Error> {
        self.0.changed(seen).await
    }
}

impl Receipts for Required<dyn Receipts> {
    fn poll(&self, first: u32, count: u32, cx: &mut Context<'_>) -> Poll<OneOrMany<Outcome>> {
        self.0.poll(first, count, cx)
    }
}

impl Receipts for Full<dyn Receipts> {
    fn poll(&self, first: u32, count: u32, cx: &mut Context<'_>) -> Poll<OneOrMany<Outcome>> {
        self.0.poll(first, count, cx)
    }

    fn base(&self) -> Option<u64> {
        self.0.base()
    }
}

#[async_trait]
impl Membership for Required<dyn Membership> {
    async fn join(
        &self,
        subscription: &Subscription,
        inlet: Arc<dyn Inlet>,
    ) -> Result<Box<dyn Seat>, Error> {
        self.0.join(subscription, inlet).await
    }
}

#[async_trait]
impl Seat for Required<dyn Seat> {
    fn start(&self, claim: Claim, from: Offset) {
        self.0.start(claim, from);
    }

    fn credit(&self, claim: Claim, window: Budget) {
        self.0.credit(claim, window);
    }

    fn live(&self) -> bool {
        self.0.live()
    }

    async fn drive(&self) -> Error {
        self.0.drive().await
    }

    async fn leave(&self, deadline: Instant) -> Result<(), Error> {
        self.0.leave(deadline).await
    }
}

#[async_trait]
impl Seat for Full<dyn Seat> {
    fn start(&self, claim: Claim, from: Offset) {
        self.0.start(claim, from);
    }

    fn credit(&self, claim: Claim, window: Budget) {
        self.0.credit(claim, window);
    }

    fn live(&self) -> bool {
        self.0.live()
    }

    async fn drive(&self) -> Error {
        self.0.drive().await
    }

    async fn others_end(&self, ends: &[(PartitionId, Offset)]) {
        self.0.others_end(ends).await;
    }

    async fn leave(&self, deadline: Instant) -> Result<(), Error> {
        self.0.leave(deadline).await
    }
}

impl Inlet for Required<dyn Inlet> {
    fn event(&self, event: Event) {
        self.0.event(event);
    }

    fn revoking(&self, partitions: &[PartitionId], within: Duration) -> Drain {
        self.0.revoking(partitions, within)
    }

    fn settle(&self, partitions: &[PartitionId]) -> BoxFuture<'static, Result<(), Error>> {
        self.0.settle(partitions)
    }

    fn is_over(&self) -> bool {
        self.0.is_over()
    }
}

impl Inlet for Full<dyn Inlet> {
    fn event(&self, event: Event) {
        self.0.event(event);
    }

    fn revoking(&self, partitions: &[PartitionId], within: Duration) -> Drain {
        self.0.revoking(partitions, within)
    }

    fn settle(&self, partitions: &[PartitionId]) -> BoxFuture<'static, Result<(), Error>> {
        self.0.settle(partitions)
    }

    fn finished(&self, partition: PartitionId) -> Option<(Claim, Progress)> {
        self.0.finished(partition)
    }

    fn is_over(&self) -> bool {
        self.0.is_over()
    }
}

impl Observer for Required<dyn Observer> {
    fn observe(&self, event: &Observed<'_>) {
        self.0.observe(event);
    }

    fn asking(&self) -> Asked {
        self.0.asking()
    }

    fn send(&self, log: LogUuid, group: &GroupKey, append: &mut dyn FnMut(u64)) {
        self.0.send(log, group, append);
    }
}

impl Router for Required<dyn Router> {
    fn id(&self) -> RouterId {
        self.0.id()
    }

    fn route(&self, key: &[u8], partitions: NonZeroU32) -> u32 {
        self.0.route(key, partitions)
    }
}

impl Runtime for Required<dyn Runtime> {
    fn now(&self) -> Instant {
        self.0.now()
    }

    fn wall(&self) -> SystemTime {
        self.0.wall()
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        self.0.spawn(task);
    }

    fn timer(&self) -> Box<dyn Timer> {
        self.0.timer()
    }
}

impl Runtime for Full<dyn Runtime> {
    fn now(&self) -> Instant {
        self.0.now()
    }

    fn wall(&self) -> SystemTime {
        self.0.wall()
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        self.0.spawn(task);
    }

    fn timer(&self) -> Box<dyn Timer> {
        self.0.timer()
    }

    fn process(&self) -> u64 {
        self.0.process()
    }
}

impl Timer for Required<dyn Timer> {
    fn poll_at(&mut self, at: Instant, cx: &mut Context<'_>) -> Poll<()> {
        self.0.poll_at(at, cx)
    }
}

#[async_trait]
impl OffsetStore for Required<dyn OffsetStore> {
    async fn claim(
        &self,
        key: &Key,
        floor: Epoch,
        start: Option<Offset>,
    ) -> Result<Option<(Epoch, Progress)>, Error> {
        self.0.claim(key, floor, start).await
    }

    async fn commit(&self, batch: &[Commit<'_>]) -> Result<Vec<Committed>, Error> {
        self.0.commit(batch).await
    }

    async fn list(&self) -> Result<Vec<Key>, Error> {
        self.0.list().await
    }

    async fn forget(&self, key: &Key) -> Result<(), Error> {
        self.0.forget(key).await
    }
}

#[async_trait]
impl OffsetStore for Full<dyn OffsetStore> {
    async fn claim(
        &self,
        key: &Key,
        floor: Epoch,
        start: Option<Offset>,
    ) -> Result<Option<(Epoch, Progress)>, Error> {
        self.0.claim(key, floor, start).await
    }

    async fn commit(&self, batch: &[Commit<'_>]) -> Result<Vec<Committed>, Error> {
        self.0.commit(batch).await
    }

    async fn list(&self) -> Result<Vec<Key>, Error> {
        self.0.list().await
    }

    async fn list_of(&self, subscription: &str, logs: &[Arc<LogInfo>]) -> Result<Vec<Key>, Error> {
        self.0.list_of(subscription, logs).await
    }

    async fn forget(&self, key: &Key) -> Result<(), Error> {
        self.0.forget(key).await
    }
}

#[async_trait]
impl Fence for Required<dyn Fence> {
    async fn raise(&self, key: &Key, epoch: Epoch) -> Result<Epoch, Error> {
        self.0.raise(key, epoch).await
    }
}

impl Credit for Required<dyn Credit> {
    fn give_back(&self, bytes: u64) {
        self.0.give_back(bytes);
    }
}

impl LogFactory for Required<dyn LogFactory> {
    fn create(&self, setup: LogSetup) -> BoxFuture<'_, Result<Arc<dyn Log>, Error>> {
        self.0.create(setup)
    }

    fn reopen(&self, log: Arc<dyn Log>) -> Option<BoxFuture<'_, Result<Arc<dyn Log>, Error>>> {
        self.0.reopen(log)
    }

    fn trim(
        &self,
        log: &Arc<dyn Log>,
        partition: Partition,
        offset: Offset,
    ) -> Option<BoxFuture<'_, Result<(), Error>>> {
        self.0.trim(log, partition, offset)
    }
}

impl StoreFactory for Required<dyn StoreFactory> {
    fn create(&self) -> BoxFuture<'_, Result<Arc<dyn OffsetStore>, Error>> {
        self.0.create()
    }

    fn reopen(
        &self,
        store: Arc<dyn OffsetStore>,
    ) -> Option<BoxFuture<'_, Result<Arc<dyn OffsetStore>, Error>>> {
        self.0.reopen(store)
    }
}

/// Builds each struct from its fields, so adding, removing or retyping one fails to compile.
macro_rules! exhaustive_structs {
    ($($name:ident { $($field:ident: $type:ty),* })*) => {$(
        const _: () = {
            let _ = |$($field: $type),*| $name { $($field),* };
        };
    )*};
}

exhaustive_structs! {
    Batch {
        records: OneOrMany<(Partition, Record)>,
        durability: Option<Durability>,
        stamp: Option<Stamp>,
        permit: Option<Permit>
    }
    Budget { records: u64, bytes: u64 }
    Chunk { partition: Partition, records: Vec<Stored>, next: Offset }
    Claim { partition: PartitionId, epoch: Epoch }
    Commit { key: &'static Key, epoch: Epoch, progress: &'static Progress }
    Completed { runnable: bool, progressed: bool, drained: Option<Claim> }
    Drained {
        partition: PartitionId,
        claim: Option<Claim>,
        progress: Option<Progress>,
        open: usize
    }
    Fault { op: FaultOp, path: String, after: u64, kind: io::ErrorKind, stays: bool }
    Key { subscription: Arc<str>, log: LogUuid, partition: Partition }
    Load { groups: usize, open: usize, held: Budget }
    LogInfo {
        uuid: LogUuid,
        name: String,
        partitions: NonZeroU32,
        routing: RoutingEpoch,
        router: Arc<dyn Router>,
        delivers: Durability,
        sequences: bool,
        rereadable: bool,
        absorbs: bool,
        record_bytes_max: usize
    }
    PartitionId { log: LogId, partition: Partition }
    RouterId { name: String, seed: u64 }
    Scope { partition: PartitionId, key: Option<GroupKey> }
    Stamp { producer: ProducerId, epoch: Epoch, base: Option<u64> }
    Stored {
        offset: Offset,
        sequence: Option<Sequence>,
        log_time: Timestamp,
        routing: RoutingEpoch,
        record: Record
    }
    TurnId { index: u32, generation: u32 }
    Verdict { terminal: u32, rest: Rest }
    Want { partition: Partition, from: Offset, max: Budget }
}

const TUPLE_AND_UNIT_STRUCTS: (Asked, Version, Bare, RealDisk) =
    (Asked(0_u64), Version(0_u64), Bare, RealDisk);

fn exhaustive_enums(kind: Kind, crew: Crew, op: FaultOp, values: OneOrMany<u8>) -> Vec<u8> {
    let (Kind::Missing | Kind::File | Kind::Folder) = kind;
    let (Crew::Writer | Crew::Reader | Crew::Desk | Crew::Keeper) = crew;
    let (FaultOp::Write
    | FaultOp::TornWrite
    | FaultOp::Sync
    | FaultOp::SyncDir
    | FaultOp::Rename
    | FaultOp::Unlink
    | FaultOp::Create
    | FaultOp::Read
    | FaultOp::LostSync) = op;
    match values {
        OneOrMany::One(value) => vec![value],
        OneOrMany::Many(values) => values,
    }
}

/// Rustdoc does not show whether the future of an `async fn` is `Send`, so it is checked here.
fn futures_are_send(
    log: FileLog,
    letters: Letters,
) -> impl Future<Output = Result<(), BoxError>> + Send {
    Box::pin(async move {
        let (place, done) = ((Partition::new(0), Offset::ZERO), || Ok::<_, Failure>(()));
        FileLog::open("orders").await?.producer().send(Record::new("key", "payload")).await?;
        log.subscribe("billing").run(move |_| async move { done() }).await?;
        log.subscribe("billing").run_blocking(1, move |_| done()).await?;
        log.subscriptions().await?;
        log.remove_subscription("billing").await?;
        log.trim().await?;
        letters.list().await?;
        letters.show("key").await?;
        letters.skip(place).await?;
        letters.redrive("key").await?;
        letters.release("key").await?;
        letters.discard("key").await?;
        Ok(log.close().await?)
    })
}
