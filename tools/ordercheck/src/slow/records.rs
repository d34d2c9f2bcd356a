//! Sends and stored records: split routes (A8) and contradictions about one offset (A10).

use super::log::{Again, Record, Route};
use super::subscription::Touch;
use super::{At, Checker};
use crate::event::{Group, Sent};

/// What a turn or an effect said of an offset.
#[derive(Clone, Copy, Debug)]
pub(super) struct Claim {
    pub(super) group: u32,
    pub(super) seq: Option<i64>,
    pub(super) line: u64,
}

impl Checker {
    pub(super) fn send(&mut self, group: &Group, seq: i64, result: Sent) {
        let group = self.log.group(group);
        let state = &mut self.log.groups[group as usize];
        match result {
            Sent::Ok => {
                state.sent.entry(seq).or_insert(self.line);
            }
            Sent::Fail => {
                state.failed.entry(seq).or_insert(self.line);
            }
            Sent::Unknown => {
                state.unknown.insert(seq);
            }
        }
    }

    pub(super) fn stored(&mut self, partition: i64, offset: i64, group: &Group, seq: Option<i64>) {
        let line = self.line;
        let group = self.log.group(group);
        if let Some(held) = self.log.record(partition, offset).copied() {
            self.stored_again(partition, offset, group, seq, held);
            return;
        }
        let routes = &mut self.log.groups[group as usize].routes;
        match routes.last().copied() {
            None => routes.push(Route { partition, rank: i64::MIN, line, elsewhere: None }),
            Some(last) if last.partition != partition && !self.options.partition_scope => {
                let why =
                    format!("stored while the group was routed to partition {}", last.partition);
                self.report(
                    8,
                    Some(group),
                    At::Log(Some(partition), Some(offset)),
                    vec![last.line, line],
                    why,
                );
            }
            Some(_) => {}
        }
        let pos = self.log.insert(partition, offset, group, seq, line);
        let key = self.log.key(partition, group);
        let trim = self.log.trim(partition);
        for sub in &mut self.subs {
            sub.add(key, pos, trim, Touch::Stored(line));
        }
    }

    fn stored_again(
        &mut self,
        partition: i64,
        offset: i64,
        group: u32,
        seq: Option<i64>,
        held: Record,
    ) {
        let (line, own) = (self.line, held.group == group);
        match (held.seq, seq) {
            (_, None) if own => return,
            (Some((known, _)), Some(seq)) if own && known == seq => return,
            (None, Some(seq)) if own => {
                let part = self.log.partitions.entry(partition).or_default();
                part.records.insert(offset, Record { seq: Some((seq, line)), ..held });
                return;
            }
            _ => {}
        }
        let pos = self.log.pos(partition, offset, group);
        if self.log.again.iter().any(|again| {
            (again.pos.partition, again.pos.offset, again.group, again.seq)
                == (partition, offset, group, seq)
        }) {
            return;
        }
        self.log.again.push(Again { pos, group, seq, line });
        let against = held.seq.filter(|_| own).map_or(held.line, |(_, line)| line);
        let why = "the offset was stored before, as another record".to_owned();
        let at = At::Log(Some(partition), Some(offset));
        self.report(10, Some(group), at, vec![against, line], why);
    }

    /// Keeps what a turn or an effect says of a record, to be judged at the end.
    pub(super) fn claim(&mut self, partition: i64, offset: i64, claim: Claim) {
        let claims = self.claims.entry((partition, offset)).or_default();
        if !claims.iter().any(|other| (other.group, other.seq) == (claim.group, claim.seq)) {
            claims.push(claim);
        }
    }
}
