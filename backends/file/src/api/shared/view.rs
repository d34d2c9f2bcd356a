//! The files as a shared handle reads them.
//!
//! A view shows what one primary has reported as synced. The next primary's recovery may move the last of those records
//! to a new segment, so each connection gets a new view.

use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

use procession_core::{Error, Log, LogInfo, Version};

use crate::api::file_reader::FileReader;
use crate::disk::Watch;
use crate::read::follow::Follower;
use crate::requests::read::ReadClient;
use crate::socket::protocol::Welcome;
use crate::sync::IgnorePoison;

/// The low bits of a [`Version`] are the reader's, and the others count the views.
const READER_BITS: u32 = 40;

pub(super) struct View {
    pub(super) reader: FileReader,
    pub(super) welcome: Welcome,
    pub(super) number: u64,
    /// The reader's last `LogInfo`, and the same for a log that takes appends.
    info: Mutex<[Arc<LogInfo>; 2]>,
}

impl View {
    pub(super) fn start(
        (reads, follower): (ReadClient, Follower),
        welcome: Welcome,
        number: u64,
    ) -> Result<Self, Error> {
        let reader = FileReader::start(reads, Arc::new(OnDemand::default()), follower)?;
        Ok(Self { info: Mutex::new(writable(reader.info())), reader, welcome, number })
    }

    pub(super) fn info(&self) -> Arc<LogInfo> {
        let (current, mut info) = (self.reader.info(), self.info.lock().ignore_poison());
        if info[0].routing < current.routing {
            *info = writable(current);
        }
        Arc::clone(&info[1])
    }

    pub(super) async fn changed(&self, seen: Version) -> Result<Version, Error> {
        let first = self.number << READER_BITS;
        Ok(Version(first + self.reader.changed(Version(seen.0.saturating_sub(first))).await?.0))
    }
}

fn writable(info: Arc<LogInfo>) -> [Arc<LogInfo>; 2] {
    let writable = Arc::new(LogInfo { absorbs: true, ..LogInfo::clone(&info) });
    [info, writable]
}

/// The primary announces its syncs, so the folder is not watched, and a process that only sends rarely reads it.
#[derive(Debug, Default)]
struct OnDemand {
    is_woken: Mutex<bool>,
    woken: Condvar,
}

impl Watch for OnDemand {
    fn wait(&self, limit: Option<Duration>) {
        let (is_woken, limit) =
            (self.is_woken.lock().ignore_poison(), limit.unwrap_or(Duration::MAX));
        *self.woken.wait_timeout_while(is_woken, limit, |it| !*it).ignore_poison().0 = false;
    }

    fn wake(&self) {
        *self.is_woken.lock().ignore_poison() = true;
        self.woken.notify_one();
    }
}
