//! The records: each key has four, a second apart, and is never used again. Two keys share a tenant.

use std::time::{Duration, SystemTime};

use procession::{BoxError, Producer, Record, Timestamp};

pub(crate) const STEPS: u64 = 4;

/// What happens to a key. Most are healthy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Healthy,
    Retried,
    Parked,
    TenantDown,
    TenantPostponed,
    TimerFires,
    TimerCancelled,
}

pub(crate) struct Event {
    pub(crate) key: u64,
    pub(crate) step: u64,
    sent_ms: i64,
}

impl Event {
    pub(crate) fn parse(payload: &[u8]) -> Option<Self> {
        let mut fields = std::str::from_utf8(payload).ok()?.split(' ');
        let (key, step, sent_ms) = (fields.next()?, fields.next()?, fields.next()?);
        Some(Self {
            key: key.parse().ok()?,
            step: step.parse().ok()?,
            sent_ms: sent_ms.parse().ok()?,
        })
    }

    pub(crate) fn record(&self) -> Record {
        let Self { key, step, sent_ms } = self;
        let payload = format!("{key} {step} {sent_ms} ");
        Record::new(format!("tenant-{}/order-{key}", key / 2), format!("{payload:.<100}"))
    }

    pub(crate) const fn kind(&self) -> Kind {
        match (self.key % 2000, self.key % 100) {
            (10 | 11, _) => Kind::TenantDown,
            (1010 | 1011, _) => Kind::TenantPostponed,
            (_, 20) => Kind::Parked,
            (_, 30 | 80) => Kind::Retried,
            (_, 40 | 90) => Kind::TimerFires,
            (_, 0 | 50) => Kind::TimerCancelled,
            _ => Kind::Healthy,
        }
    }

    pub(crate) fn age_ms(&self) -> i64 {
        now_ms() - self.sent_ms
    }
}

/// Starts new keys for `seconds`, and sends their remaining records.
pub(crate) async fn send(
    producer: Producer,
    keys_per_second: u64,
    seconds: u64,
) -> Result<(), BoxError> {
    let mut ticks = tokio::time::interval(Duration::from_secs(1));
    for second in 0..seconds + STEPS - 1 {
        ticks.tick().await;
        let mut records = Vec::new();
        for step in 0..STEPS {
            let Some(began) = second.checked_sub(step).filter(|it| *it < seconds) else { continue };
            for key in began * keys_per_second..(began + 1) * keys_per_second {
                let event = Event { key, step, sent_ms: now_ms() };
                if step == 0 {
                    announce(&event);
                }
                records.push(event.record());
            }
        }
        for result in producer.send_many(records).await {
            result?;
        }
    }
    Ok(())
}

fn announce(event: &Event) {
    println!("expect key-{} {STEPS}", event.key);
    if event.kind() == Kind::TimerFires {
        println!("expect timer-{} 1", event.key);
    }
}

fn now_ms() -> i64 {
    Timestamp::from(SystemTime::now()).as_millis()
}
