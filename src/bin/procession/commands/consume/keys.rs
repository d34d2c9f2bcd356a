//! The settings that group records: the order, the ordering key, records without a key, and tenants.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use procession::consumer::{Control, Order};
use procession::{ConsumerBuilder, Error, GroupKey, Handle};

use super::config::{Config, OrderName, tenant_of};
use crate::key_format::KeyFormat;
use crate::output::{names, note};

/// The hashes of recent tenants. The consumer forgets a tenant between its records, but `admin limit` must know it.
static TENANTS: [AtomicU64; 1 << 14] = [const { AtomicU64::new(0) }; 1 << 14];

pub(super) fn check(config: &Config) -> Result<(), &'static str> {
    let count = [
        config.ordering_header.is_some(),
        config.ordering_key.is_some(),
        config.ordering_payload.is_some(),
    ];
    let count = count.into_iter().filter(|is_set| *is_set).count();
    if count > 1 {
        Err("set only one of `ordering_key`, `ordering_payload` and `ordering_header`")
    } else if orders_by_text(config) && names::key_format().is_some() {
        Err(
            "the keys of `ordering_key` and `ordering_payload` are text already; remove the key format",
        )
    } else if count == 0 && config.fails_absent_keys {
        Err("`absent_key = \"fail\"` needs `ordering_key`, `ordering_payload` or `ordering_header`")
    } else if config.keep_newest && config.order == OrderName::Partition {
        Err("`keep_newest` needs `order = \"key\"`")
    } else {
        Ok(())
    }
}

pub(super) fn apply(mut builder: ConsumerBuilder, config: &Config) -> ConsumerBuilder {
    if let Some(header) = &config.ordering_header {
        builder = builder.ordering_header(header);
    }
    if let Some(format) = config.ordering_key.clone() {
        builder = builder.ordering_key(format!("key:{format}"), move |record| {
            format.decode(record.key()?.as_ref()).map(GroupKey::from)
        });
    }
    if let Some(format) = config.ordering_payload.clone() {
        builder = builder.ordering_key(format!("payload:{format}"), move |record| {
            format.decode(record.payload()?).map(GroupKey::from)
        });
    }
    builder = match config.order {
        OrderName::Key => builder,
        OrderName::Partition => builder.order(Order::PerPartition),
    };
    if config.keep_newest {
        builder = builder.keep_newest();
    }
    if config.allow_split_groups {
        builder = builder.allow_split_groups();
    }
    if let Some(separator) = config.tenant_separator.clone() {
        builder = builder.tenant(format!("before:{separator}"), move |key| {
            tenant_of(key, &separator).inspect(|tenant| {
                let (slot, hash) = slot_of(tenant);
                slot.store(hash, Relaxed);
            })
        });
    }
    // The names of these functions contain all that their results depend on.
    match orders_by_text(config)
        || config.ordering_header.is_some()
        || config.tenant_separator.is_some()
    {
        true => builder.trust_function_names(),
        false => builder,
    }
}

/// Extends the stored pauses of whole record keys to their ordering keys. Call it before the consumer runs.
///
/// The old pauses stay, because replicas with the earlier settings may still run.
pub(super) async fn copy_pauses(handle: &Handle, config: &Config) -> Result<(), Error> {
    let Some(format) = &config.ordering_key else { return Ok(()) };
    handle.refresh_controls().await?;
    for control in handle.stored_controls().unwrap_or_default() {
        // The ordering key "1234" also has the length of an `int`.
        if let Control::PauseGroup(old) = control
            && old.as_str().and_then(|it| format.encode(it)).is_none()
            && let Some(new) = format.decode(old.as_ref()).map(GroupKey::from)
            && new != old
        {
            let (name, old) = (names::quoted(Some(&new)), names::hex(old.as_ref()));
            handle.store_control(Control::PauseGroup(new)).await?;
            note(&format!(
                "{name} is paused at every start, because it has a pause from before `ordering_key` was set; once all \
                 replicas have that setting, remove the old pause with `procession admin resume {old}`"
            ));
        }
    }
    Ok(())
}

/// The line of the configuration that extracts the ordering key.
pub(super) fn ordering_setting(config: &Config) -> String {
    match (&config.ordering_key, &config.ordering_payload) {
        (Some(format), _) => format!("ordering_key = \"{format}\""),
        (_, Some(KeyFormat::Json(pointer))) => format!("ordering_payload = {pointer:?}"),
        _ => {
            format!("ordering_header = {:?}", config.ordering_header.as_deref().unwrap_or_default())
        }
    }
}

pub(super) fn has_seen_tenant(tenant: &GroupKey) -> bool {
    let (slot, hash) = slot_of(tenant);
    slot.load(Relaxed) == hash
}

fn slot_of(tenant: &GroupKey) -> (&'static AtomicU64, u64) {
    let mut hasher = DefaultHasher::new();
    tenant.hash(&mut hasher);
    (&TENANTS[hasher.finish() as usize % TENANTS.len()], hasher.finish())
}

const fn orders_by_text(config: &Config) -> bool {
    config.ordering_key.is_some() || config.ordering_payload.is_some()
}
