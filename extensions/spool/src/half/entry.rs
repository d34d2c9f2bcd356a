//! The stored format of the journal. `docs/design/outputs.md` specifies it, and `tests/fixtures` has a sample.

use bytes::{Buf, BufMut, Bytes};
use procession_core::{Error, ErrorKind, Headers, Record, Timestamp};

use super::message::{HalfId, HalfMessage};

const VERSION: u8 = 1;
const ABSENT: u32 = u32::MAX;

/// An upper bound on what an entry adds to the sizes of its record and token.
pub(super) const OVERHEAD_BYTES: usize = 64;

/// A change to one half message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Entry {
    /// With the time of the last check-back, or of the prepare if there was none.
    Prepared(HalfMessage, Timestamp),
    /// With the new count of check-backs, and the time of this one.
    Checked(HalfId, u32, Timestamp),
    Committed(HalfId),
    RolledBack(HalfId),
    /// The committed record is in the spool.
    Spooled(HalfId),
}

impl Entry {
    pub(super) const fn id(&self) -> HalfId {
        match self {
            Self::Prepared(message, _) => message.id,
            Self::Checked(id, ..)
            | Self::Committed(id)
            | Self::RolledBack(id)
            | Self::Spooled(id) => *id,
        }
    }

    pub(super) fn encode(&self) -> Record {
        let kind = match self {
            Self::Prepared(..) => b'P',
            Self::Checked(..) => b'K',
            Self::Committed(_) => b'C',
            Self::RolledBack(_) => b'R',
            Self::Spooled(_) => b'S',
        };
        let mut out = vec![VERSION, kind];
        out.put_u128_le(self.id().0);
        match self {
            Self::Prepared(HalfMessage { token, record, prepared_at, checks, .. }, at) => {
                out.put_u32_le(*checks);
                out.put_i64_le(at.as_millis());
                out.put_i64_le(prepared_at.as_millis());
                out.put_i64_le(record.timestamp().unwrap_or(*prepared_at).as_millis());
                let key = record.key().map(|key| key.as_bytes());
                for field in [Some(token), key, Some(record.headers().encoded()), record.payload()]
                {
                    out.put_u32_le(field.map_or(ABSENT, |bytes| bytes.len() as u32));
                    out.put_slice(field.map_or(&[], |bytes| bytes));
                }
            }
            Self::Checked(_, checks, at) => {
                out.put_u32_le(*checks);
                out.put_i64_le(at.as_millis());
            }
            Self::Committed(_) | Self::RolledBack(_) | Self::Spooled(_) => {}
        }
        // Without a key, the file log keeps no index entry for it.
        Record::from_parts(None, Some(out.into()), Headers::EMPTY, None)
    }

    pub(super) fn decode(payload: &[u8]) -> Result<Self, Error> {
        let error = |kind| Error::new(kind, "read the journal of half messages");
        // A copy, so that a long-lived message does not keep the log's read buffer in memory.
        let mut rest = Bytes::copy_from_slice(payload);
        match rest.try_get_u8() {
            Ok(VERSION) => parse(&mut rest).filter(|_| rest.is_empty()),
            Ok(version) if version > VERSION => return Err(error(ErrorKind::Version)),
            _ => None,
        }
        .ok_or_else(|| {
            error(ErrorKind::Corrupt).with_hint(
                "the record is not a journal entry; restore the folder from a backup, and do not \
                 append to this log",
            )
        })
    }
}

fn parse(rest: &mut Bytes) -> Option<Entry> {
    let (kind, id) = (rest.try_get_u8().ok()?, HalfId(rest.try_get_u128_le().ok()?));
    Some(match kind {
        b'P' => {
            let checks = rest.try_get_u32_le().ok()?;
            let (at, prepared_at, timestamp) = (time(rest)?, time(rest)?, time(rest)?);
            let (token, key) = (field(rest)??, field(rest)?.map(Into::into));
            let headers = Headers::decode(field(rest)??).ok()?;
            let record = Record::from_parts(key, field(rest)?, headers, Some(timestamp));
            Entry::Prepared(HalfMessage { id, token, record, prepared_at, checks }, at)
        }
        b'K' => Entry::Checked(id, rest.try_get_u32_le().ok()?, time(rest)?),
        b'C' => Entry::Committed(id),
        b'R' => Entry::RolledBack(id),
        b'S' => Entry::Spooled(id),
        _ => return None,
    })
}

fn time(rest: &mut Bytes) -> Option<Timestamp> {
    rest.try_get_i64_le().ok().map(Timestamp::from_millis)
}

/// `None` if the field is truncated, and `Some(None)` if it is absent.
fn field(rest: &mut Bytes) -> Option<Option<Bytes>> {
    match rest.try_get_u32_le().ok()? {
        ABSENT => Some(None),
        length => (length as usize <= rest.len()).then(|| Some(rest.split_to(length as usize))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_round_trip_and_damaged_ones_are_refused() {
        let (id, at) = (HalfId(u128::MAX - 7), Timestamp::from_millis);
        let prepared = |record: Record| {
            let (token, record) = (Bytes::new(), record.with_timestamp(at(-1)));
            Entry::Prepared(HalfMessage { id, token, record, prepared_at: at(2), checks: 3 }, at(4))
        };
        for entry in [
            prepared(Record::new(&[0, 255], "").with_header("a", "b")),
            prepared(Record::from_parts(None, None, Headers::EMPTY, None)),
            Entry::Checked(id, 5, at(6)),
            Entry::Committed(id),
            Entry::RolledBack(id),
            Entry::Spooled(id),
        ] {
            let mut bytes = entry.encode().payload().unwrap().to_vec();
            assert_eq!(Entry::decode(&bytes).unwrap(), entry);
            if let Entry::Prepared(message, _) = &entry {
                assert!(bytes.len() <= message.record.size_bytes() + OVERHEAD_BYTES);
            }
            let kind = |bytes: &[u8]| Entry::decode(bytes).unwrap_err().kind();
            (0..bytes.len()).for_each(|end| assert_eq!(kind(&bytes[..end]), ErrorKind::Corrupt));
            bytes.push(0);
            assert_eq!(kind(&bytes), ErrorKind::Corrupt);
            bytes[0] = VERSION + 1;
            assert_eq!(kind(&bytes), ErrorKind::Version);
        }
    }
}
