//! Follows whether the service accepts connections, and keeps the consumer out of its subscription while it does not.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use procession::Handle;

use super::connector::{Connector, root_cause};
use super::crashes::{Crashes, Place};
use super::throttle::Throttle;
use super::url::Url;
use crate::output::{info, note};

const CONNECT_EVERY: Duration = Duration::from_millis(200);
/// A service that restarts in less time moves no partition.
const LEAVE_AFTER: Duration = Duration::from_secs(30);

pub(super) struct Service {
    url: Url,
    connector: Connector,
    consumer: OnceLock<Handle>,
    /// While it is set, one task tries to connect.
    is_down: AtomicBool,
    is_checking: AtomicBool,
    crashes: Mutex<Crashes>,
}

impl Service {
    pub(super) fn new(url: Url, connector: Connector) -> Self {
        Self {
            url,
            connector,
            consumer: OnceLock::new(),
            is_down: AtomicBool::new(true),
            is_checking: AtomicBool::new(false),
            crashes: Mutex::default(),
        }
    }

    /// Call it before the consumer runs, and spawn the result. A member that cannot deliver would only take partitions
    /// from those that can.
    pub(super) fn watch(self: Arc<Self>, consumer: Handle) -> impl Future<Output = ()> {
        self.consumer.get_or_init(|| consumer).extension().set_stays_out(true);
        self.wait_until_up(false)
    }

    /// A request has got no connection.
    pub(super) fn refused(self: &Arc<Self>) {
        self.report_suspects();
        if !self.is_down.swap(true, SeqCst) {
            tokio::spawn(Arc::clone(self).wait_until_up(true));
        }
    }

    /// The connection of a request that `started` then has broken.
    pub(super) fn broke(self: &Arc<Self>, record: Place, key: &str, started: Instant) {
        let crashes = self.crashes().broke(record, key.to_owned(), started, Instant::now());
        if let Some(crashes) = crashes {
            let (id, offset) = record;
            note(&format!(
                "key {key}, offset {}:{offset}: the service has dropped the connection {crashes} times while it handled \
                 this record, which may crash it",
                id.partition
            ));
        }
        self.check_connection();
    }

    /// Connects at once to find out whether the whole service has gone down. By the next request, it may have restarted.
    fn check_connection(self: &Arc<Self>) {
        if self.is_checking.swap(true, SeqCst) {
            return;
        }
        let service = Arc::clone(self);
        tokio::spawn(async move {
            // A process that is exiting may close its listener last.
            for wait in [Duration::ZERO, CONNECT_EVERY] {
                tokio::time::sleep(wait).await;
                if service.connector.connect(service.url.uri()).await.is_err() {
                    service.refused();
                    break;
                }
            }
            service.is_checking.store(false, SeqCst);
        });
    }

    /// Makes the consumer's health report an outage, or ends that.
    pub(super) fn set_outage(&self, cause: Option<String>) {
        if let Some(consumer) = self.consumer.get() {
            consumer.extension().set_outage(cause);
        }
    }

    pub(super) fn crashes(&self) -> MutexGuard<'_, Crashes> {
        self.crashes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn wait_until_up(self: Arc<Self>, mut is_member: bool) {
        let Some(consumer) = self.consumer.get().map(Handle::extension) else { return };
        let (url, since, reports) = (&self.url, Instant::now(), Throttle::default());
        while let Err(error) = self.connector.connect(url.uri()).await {
            let cause = root_cause(&*error).to_string();
            reports.note(|| format!("waiting for {url}: {cause}"));
            consumer.set_outage(Some(format!("cannot connect to {url}: {cause}")));
            self.report_suspects();
            // The next owner would count the attempts of a suspect from the start.
            if is_member
                && since.elapsed() >= LEAVE_AFTER
                && consumer.may_leave()
                && !self.crashes().has_suspect(Instant::now())
            {
                note(&format!(
                    "leaving the subscription until {url} accepts connections, so that other members take over"
                ));
                consumer.set_stays_out(true);
                is_member = false;
            }
            tokio::time::sleep(CONNECT_EVERY).await;
        }
        self.crashes().restarted();
        info(&format!("{url} accepts connections"));
        consumer.set_outage(None);
        self.is_down.store(false, SeqCst);
        consumer.set_stays_out(false);
    }

    /// Call it while the service is down.
    pub(super) fn report_suspects(&self) {
        let suspects = self.crashes().refused(Instant::now());
        for ((id, offset), key, crashes) in suspects {
            note(&format!(
                "key {key}, offset {}:{offset}: the service has gone down {crashes} times while it handled this record",
                id.partition
            ));
        }
    }
}
