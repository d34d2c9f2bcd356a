//! A second consumer, which delivers webhooks to three customers. One is healthy, one is down and one is overloaded.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use procession::{
    BoxError, CircuitBreaker, Consumer, Failure, FileLog, GroupKey, Handle, Policy, Record,
    TenantLimits, Turn,
};

const HEALTHY: &str = "acme";
const OVERLOADED: &str = "initech";
const KEYS: usize = 20;

pub(crate) struct Webhooks {
    log: FileLog,
    consumer: Consumer,
    endpoints: Arc<Endpoints>,
}

struct Endpoints {
    failing: String,
    /// The failing customer answers 503 while this file exists.
    down: PathBuf,
    /// [`OVERLOADED`] answers 429 while this file exists.
    overloaded: PathBuf,
}

impl Webhooks {
    /// Starts both incidents.
    pub(crate) async fn open(dir: &Path, failing: String) -> Result<Self, BoxError> {
        let (down, overloaded) = (dir.join("endpoint-down"), dir.join("endpoint-overloaded"));
        File::create(&down).and_then(|_| File::create(&overloaded))?;
        let open = |name| FileLog::open(dir.join(name)).segment_bytes(4 << 20).partitions(2);
        let log = open("webhooks").name("webhooks").await?;
        let consumer = log
            .subscribe("webhooks")
            .tenant("prefix", |key| Some(key.as_str()?.split_once('/')?.0.into()))
            .tenant_limits(TenantLimits::new().turns_per_second(50))
            .circuit_breaker(CircuitBreaker::default().give_up_after(Duration::from_secs(2)))
            .on_exhausted(Policy::park(open("webhooks-parked").await?))
            .build()?;
        Ok(Self { log, consumer, endpoints: Arc::new(Endpoints { failing, down, overloaded }) })
    }

    pub(crate) fn handle(&self) -> Handle {
        self.consumer.handle()
    }

    /// Sends and delivers until the consumer is shut down.
    pub(crate) async fn run(self) -> Result<(), BoxError> {
        let Self { log, consumer, endpoints } = self;
        let sending = send(&log, [HEALTHY, OVERLOADED, &endpoints.failing]);
        let shared = Arc::clone(&endpoints);
        let delivering = consumer.run(move |turn| std::future::ready(shared.deliver(&turn)));
        tokio::select! {
            result = sending => result,
            result = delivering => Ok(result.map(drop)?),
        }
    }
}

/// One event of each key at once, and then five events a second for each customer.
async fn send(log: &FileLog, tenants: [&str; 3]) -> Result<(), BoxError> {
    let producer = log.producer();
    for round in 0_usize.. {
        for tenant in tenants {
            let key = format!("{tenant}/order-{}", round % KEYS);
            producer.send(Record::new(key, round.to_string())).await?;
        }
        if round >= KEYS {
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }
    Ok(())
}

impl Endpoints {
    fn deliver(&self, turn: &Turn) -> Result<(), Failure> {
        let key = turn.group().and_then(GroupKey::as_str).unwrap_or_default();
        match key.split('/').next().unwrap_or_default() {
            tenant if tenant == self.failing && self.down.exists() => {
                Err(Failure::unavailable(format!("HTTP 503 while {} exists", self.down.display())))
            }
            OVERLOADED if self.overloaded.exists() => {
                Err(Failure::postpone_tenant(Duration::from_secs(20)))
            }
            _ => Ok(()),
        }
    }
}
