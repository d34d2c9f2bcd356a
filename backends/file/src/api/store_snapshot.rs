//! A read-only copy of the progress store.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use procession_core::{
    Commit, Committed, Epoch, Error, ErrorKind, Key, Offset, OffsetStore, Progress, Remedy,
    spawn_blocking,
};

use crate::progress::Snapshot;
use crate::segment::stream::SegmentStream;

const OPERATION: &str = "read the progress store";

/// The progress store of a file log at one moment, returned by
/// [`FileReader::store_snapshot`](crate::FileReader::store_snapshot). Cheap to clone.
///
/// [`read`](OffsetStore::read) and [`list`](OffsetStore::list) answer from memory. Writes fail with
/// [`Unsupported`](ErrorKind::Unsupported).
#[derive(Clone, Debug)]
pub struct StoreSnapshot(Arc<BTreeMap<Key, Bytes>>);

impl StoreSnapshot {
    pub(super) async fn read_from(stream: Arc<SegmentStream>) -> Result<Self, Error> {
        spawn_blocking(OPERATION, move || {
            let snapshot = Snapshot::read(&stream.folder, stream.log)?;
            match snapshot.damage.filter(|_| !stream.skip_corruption) {
                None => Ok(Self(Arc::new(snapshot.progress))),
                Some((path, _, cause)) => Err(Error::new(ErrorKind::Corrupt, OPERATION)
                    .at_path(path)
                    .with_hint(format!(
                        "{cause}; restore it from a backup, or accept the loss using"
                    ))
                    .with_remedy(Remedy::SkipCorruption)),
            }
        })
        .await
    }
}

#[async_trait]
impl OffsetStore for StoreSnapshot {
    async fn claim(
        &self,
        _: &Key,
        _: Epoch,
        _: Option<Offset>,
    ) -> Result<Option<(Epoch, Progress)>, Error> {
        Err(read_only())
    }

    async fn commit(&self, _: &[Commit<'_>]) -> Result<Vec<Committed>, Error> {
        Err(read_only())
    }

    async fn read(&self, key: &Key) -> Result<Option<Progress>, Error> {
        self.0.get(key).map(|bytes| Progress::from_bytes(bytes)).transpose()
    }

    async fn list(&self) -> Result<Vec<Key>, Error> {
        Ok(self.0.keys().cloned().collect())
    }

    async fn forget(&self, _: &Key) -> Result<(), Error> {
        Err(read_only())
    }
}

fn read_only() -> Error {
    Error::new(ErrorKind::Unsupported, "write to a snapshot of the progress store")
        .with_hint("it is read-only; open the log without `read_only()` and use `FileLog::store`")
}
