//! The encoding of the reports on subscriptions and retention.

use std::num::NonZeroU32;
use std::sync::Arc;

use procession_core::{Offset, Partition, Timestamp};

use super::field::{Field, encode_as};
use crate::retention::report::{PartitionState, Pin, SubscriptionState, Trimmed};

encode_as! {
    NonZeroU32 as u32: |it| NonZeroU32::get(*it), |n| Self::new(n);
    Arc<str> as String: |it| it.to_string(), |text| Some(text.into());
    PartitionState as (Partition, Offset, u64):
        |it| (it.partition, it.next, it.unfinished),
        |(partition, next, unfinished)| Some(Self { partition, next, unfinished });
    Pin as (Arc<str>, Partition, Offset, u64):
        |it| (Arc::clone(&it.subscription), it.partition, it.offset, it.bytes),
        |(subscription, partition, offset, bytes)| Some(Self { subscription, partition, offset, bytes });
    SubscriptionState as (Arc<str>, Vec<PartitionState>, (u64, bool, Timestamp, bool)):
        |it| (Arc::clone(&it.name), it.partitions.clone(), (it.pinned_bytes, it.pins_oldest, it.last_moved, it.live)),
        |(name, partitions, (pinned_bytes, pins_oldest, last_moved, live))| {
            Some(Self { name, partitions, pinned_bytes, pins_oldest, last_moved, live })
        };
    Trimmed as ((u64, u64), Vec<Offset>, Vec<Pin>, Vec<Arc<str>>):
        |it| ((it.segments, it.bytes), it.earliest.clone(), it.pinned_by.clone(), it.expired.clone()),
        |((segments, bytes), earliest, pinned_by, expired)| {
            Some(Self { segments, bytes, earliest, pinned_by, expired })
        };
}
