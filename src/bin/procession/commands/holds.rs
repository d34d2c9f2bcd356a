//! The subscriptions that hold back retention, and the snapshot that holds back vacuum.

use std::collections::BTreeMap;
use std::sync::Arc;

use procession::Error;
use procession_core::LETTERS_SUBSCRIPTION;
use serde::Serialize;

use crate::location::{Location, Readable};
use crate::output::names::shell_word;

#[derive(Debug, Default)]
pub(super) struct Holds {
    pub(super) retention: BTreeMap<Arc<str>, RetentionHold>,
    pub(super) vacuum: Option<VacuumHold>,
}

#[derive(Debug, Serialize)]
pub(super) struct RetentionHold {
    bytes: u64,
    /// If not, `bytes` is what the smallest limit would remove.
    is_limit_known: bool,
}

#[derive(Debug, Serialize)]
#[cfg_attr(not(feature = "postgres"), allow(dead_code, reason = "only PostgreSQL has one"))]
pub(super) struct VacuumHold {
    kind: String,
    name: String,
    transactions: u64,
    age_ms: Option<u64>,
    #[serde(skip)]
    pub(super) advice: String,
}

impl Holds {
    pub(super) async fn find(log: &Readable) -> Result<Self, Error> {
        let mut holds = Self::default();
        match log {
            Readable::File(log) => {
                let (pins, is_limit_known) = log.pins().await?;
                for pin in pins {
                    let hold = RetentionHold { bytes: pin.bytes, is_limit_known };
                    holds.retention.insert(pin.subscription, hold);
                }
            }
            // A topic's retention does not wait for subscriptions.
            #[cfg(feature = "kafka")]
            Readable::Kafka(_) => {}
            #[cfg(feature = "postgres")]
            Readable::Postgres(log) => {
                let found = log.holds().await?;
                for it in found.retention {
                    let hold = RetentionHold { bytes: it.bytes, is_limit_known: true };
                    holds.retention.insert(it.subscription, hold);
                }
                holds.vacuum = found.vacuum.map(|it| VacuumHold {
                    advice: it.to_string(),
                    kind: it.kind,
                    name: it.name,
                    transactions: it.transactions,
                    age_ms: it.age.map(|age| age.as_millis() as u64),
                });
            }
        }
        Ok(holds)
    }
}

impl RetentionHold {
    pub(super) fn advice(&self, log: &Location, subscription: &str, has_members: bool) -> String {
        let size = format!("{:.1} MiB", self.bytes as f64 / f64::from(1 << 20));
        let kept = match self.is_limit_known {
            true => format!("holds back retention: keeps {size} beyond the limits"),
            false => format!(
                "may hold back retention: keeps {size}, and only a running application knows the limits"
            ),
        };
        if subscription == LETTERS_SUBSCRIPTION {
            return format!(
                "{kept}; redrive the oldest letters, or discard them, so that they never run"
            );
        }
        if has_members {
            return format!("{kept}; see its lag below");
        }
        let (log, name) = (shell_word(&log.to_string()), shell_word(subscription));
        format!(
            "{kept}. It has no members; if it is abandoned, run: procession remove-subscription {log} \
             --subscription={name} --execute"
        )
    }
}
