//! The encoding of the values in a message.
//!
//! Numbers are little-endian. Bytes and lists start with a `u32` count, and options and enums with a `u8` tag.
//! Nothing is allocated for a count before its elements have been read.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use procession_core::{
    CleanupPolicy, Committed, Durability, Enlisted, Epoch, Error, ErrorKind, GroupKey, Headers,
    Key, LogId, LogUuid, Offset, Partition, PartitionId, ProducerId, Progress, Receipt, Record,
    Sequence, Stamp, Timestamp,
};

/// A value with an encoding.
pub(crate) trait Field: Sized {
    fn put(&self, out: &mut Vec<u8>);

    /// Consumes a value from the start of `input`; `None` if it is truncated or invalid.
    fn get(input: &mut &[u8]) -> Option<Self>;
}

macro_rules! numbers {
    ($($ty:ty),*) => {$(
        impl Field for $ty {
            fn put(&self, out: &mut Vec<u8>) {
                out.extend_from_slice(&self.to_le_bytes());
            }

            fn get(input: &mut &[u8]) -> Option<Self> {
                let (bytes, rest) = input.split_first_chunk()?;
                *input = rest;
                Some(Self::from_le_bytes(*bytes))
            }
        }
    )*};
}
numbers!(u8, u32, u64, i64, u128);

macro_rules! tuples {
    ($(($($ty:ident $at:tt),*)),*) => {$(
        impl<$($ty: Field),*> Field for ($($ty,)*) {
            fn put(&self, out: &mut Vec<u8>) {
                $(self.$at.put(out);)*
            }

            fn get(input: &mut &[u8]) -> Option<Self> {
                Some(($($ty::get(input)?,)*))
            }
        }
    )*};
}
tuples!((A 0, B 1), (A 0, B 1, C 2), (A 0, B 1, C 2, D 3));

/// Encodes a type as another one: `Type as Encoded: |&Type| -> Encoded, |Encoded| -> Option<Type>`.
macro_rules! encode_as {
    ($($ty:ty as $encoded:ty: |$value:ident| $to:expr, |$parts:pat_param| $from:expr;)*) => {$(
        impl Field for $ty {
            fn put(&self, out: &mut Vec<u8>) {
                let $value = self;
                <$encoded>::put(&$to, out);
            }

            fn get(input: &mut &[u8]) -> Option<Self> {
                let $parts = <$encoded as Field>::get(input)?;
                $from
            }
        }
    )*};
}
pub(crate) use encode_as;

/// The position in these lists is the encoding, so add only at their ends.
const LEVELS: [Durability; 4] =
    [Durability::Buffered, Durability::Flushed, Durability::Synced, Durability::Replicated];
const KINDS: [ErrorKind; 21] = {
    use ErrorKind::*;
    [
        Unknown,
        Config,
        Mismatch,
        NotFound,
        Locked,
        Version,
        Corrupt,
        Full,
        TooLarge,
        Trimmed,
        NotYetWritten,
        Fenced,
        Repeated,
        Poisoned,
        Closed,
        Timeout,
        Unavailable,
        Denied,
        Unsupported,
        Exhausted,
        Abandoned,
    ]
};

encode_as! {
    bool as u8: |it| u8::from(*it), |n| (n < 2).then_some(n == 1);
    Partition as u32: |it| Partition::get(*it), |n| Some(Self::new(n));
    Offset as u64: |it| Offset::get(*it), |n| Some(Self::new(n));
    Sequence as u64: |it| Sequence::get(*it), |n| Some(Self::new(n));
    ProducerId as u64: |it| ProducerId::get(*it), |n| Some(Self::new(n));
    Epoch as u64: |it| Epoch::get(*it), |n| Self::new(n);
    LogUuid as u128: |it| it.as_u128(), |n| Some(Self::from_u128(n));
    Timestamp as i64: |it| it.as_millis(), |n| Some(Self::from_millis(n));
    Duration as u64: |it| it.as_millis().try_into().unwrap_or(u64::MAX), |n| Some(Self::from_millis(n));
    Durability as u8:
        |it| LEVELS.iter().position(|level| level == it).unwrap_or(LEVELS.len() - 1) as u8,
        |n| LEVELS.get(usize::from(n)).copied();
    ErrorKind as u8:
        |it| KINDS.iter().position(|kind| kind == it).unwrap_or(0) as u8,
        |n| Some(KINDS.get(usize::from(n)).copied().unwrap_or(Self::Unknown));
    String as Bytes: |it| it.clone().into(), |bytes| Self::from_utf8(bytes.into()).ok();
    GroupKey as Bytes: |it| it.as_bytes().clone(), |bytes| Some(bytes.into());
    Headers as Bytes: |it| it.encoded().clone(), |bytes| Self::decode(bytes).ok();
    Progress as Bytes: |it| it.to_bytes().into(), |bytes| Self::from_bytes(&bytes).ok();
    PartitionId as (u32, Partition):
        |it| (it.log.get(), it.partition),
        |(log, partition)| Some(Self::new(LogId::new(log), partition));
    Record as (Option<GroupKey>, Option<Bytes>, Headers, (Option<Timestamp>, bool)):
        |it| (it.key().cloned(), it.payload().cloned(), it.headers().clone(), (it.timestamp(), it.is_serial())),
        |(key, payload, headers, (time, is_serial))| {
            Some(Self::from_parts(key, payload, headers, time).with_serial(is_serial))
        };
    Stamp as (ProducerId, Epoch, Option<u64>):
        |it| (it.producer, it.epoch, it.base),
        |(producer, epoch, base)| Some(Self { producer, epoch, base });
    Enlisted as (ProducerId, Epoch, u64):
        |it| (it.producer, it.epoch, it.next),
        |(producer, epoch, next)| Some(Self::new(producer, epoch, next));
    Receipt as (Partition, Offset, Option<Sequence>, Durability):
        |it| (it.partition, it.offset, it.sequence, it.durability),
        |(partition, offset, sequence, level)| Some(Self::new(partition, offset, sequence, level));
    Key as (String, LogUuid, Partition):
        |it| (it.subscription.to_string(), it.log, it.partition),
        |(name, log, partition)| Some(Self { subscription: Arc::from(name), log, partition });
    CleanupPolicy as (Option<Duration>, Option<u64>, bool):
        |it| (it.retain_for, it.retain_bytes, it.keeps_unfinished),
        |parts| {
            let mut policy = Self::default();
            (policy.retain_for, policy.retain_bytes, policy.keeps_unfinished) = parts;
            Some(policy)
        };
    Committed as (Option<Epoch>, Option<Error>):
        |it| match it {
            Self::Done => (None, None),
            Self::Fenced(epoch) => (Some(*epoch), None),
            Self::Unknown(error) => (None, Some(error.clone())),
            _ => (None, Some(Error::new(ErrorKind::Unknown, "commit progress"))),
        },
        |parts| match parts {
            (None, None) => Some(Self::Done),
            (Some(epoch), None) => Some(Self::Fenced(epoch)),
            (None, Some(error)) => Some(Self::Unknown(error)),
            (Some(_), Some(_)) => None,
        };
    Error as (ErrorKind, String, ErrorContext, String):
        |it| split_error(it),
        |(kind, operation, context, hint)| Some(join_error(kind, operation, context, hint));
}

type ErrorContext = (Option<String>, Option<GroupKey>, Option<PartitionId>, Option<Offset>);

/// An error's message is its operation, its context and its hint. Only the context has accessors, so its text is
/// used to find the other two.
fn split_error(error: &Error) -> (ErrorKind, String, ErrorContext, String) {
    let path = error.path().map(|path| path.display().to_string());
    let context = (path, error.group().cloned(), error.partition(), error.offset());
    let middle = join_error(error.kind(), String::new(), context.clone(), String::new());
    let message = error.to_string();
    let (operation, hint) = message.split_once(&middle.to_string()).unwrap_or((&message, ""));
    (error.kind(), operation.to_owned(), context, hint.to_owned())
}

fn join_error(kind: ErrorKind, operation: String, context: ErrorContext, hint: String) -> Error {
    let (path, group, partition, offset) = context;
    let error = Error::new(kind, operation).with_hint(hint);
    let error = path.into_iter().fold(error, Error::at_path);
    let error = group.into_iter().fold(error, Error::in_group);
    let error = partition.into_iter().fold(error, Error::in_partition);
    offset.into_iter().fold(error, Error::at_offset)
}

impl Field for Bytes {
    fn put(&self, out: &mut Vec<u8>) {
        (self.len() as u32).put(out);
        out.extend_from_slice(self);
    }

    fn get(input: &mut &[u8]) -> Option<Self> {
        let length = u32::get(input)?;
        // A copy, so that a small record does not keep a large read buffer alive.
        input.split_off(..length as usize).map(Self::copy_from_slice)
    }
}

impl<T: Field> Field for Option<T> {
    fn put(&self, out: &mut Vec<u8>) {
        self.is_some().put(out);
        self.iter().for_each(|value| value.put(out));
    }

    fn get(input: &mut &[u8]) -> Option<Self> {
        if bool::get(input)? { T::get(input).map(Some) } else { Some(None) }
    }
}

impl<T: Field> Field for Vec<T> {
    fn put(&self, out: &mut Vec<u8>) {
        (self.len() as u32).put(out);
        self.iter().for_each(|value| value.put(out));
    }

    fn get(input: &mut &[u8]) -> Option<Self> {
        (0..u32::get(input)?).map(|_| T::get(input)).collect()
    }
}
