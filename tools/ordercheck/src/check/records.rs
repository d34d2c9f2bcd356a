//! Sends and stored records: split routes (A8) and contradictions about one offset (A10).

use super::log::{Record, Route};
use super::repeats::Again;
use super::subscription::Touch;
use super::{At, Checker};
use crate::event::Sent;

impl Checker {
    pub(super) fn send(&mut self, group: &[u8], seq: i64, result: Sent) {
        let group = self.log.group(group);
        let sends = &mut self.log.groups[group as usize].sends;
        match result {
            Sent::Ok => self.log.sent(group, seq, self.line),
            Sent::Fail => sends.failed(seq, self.line),
            Sent::Unknown => sends.unknown(seq),
        }
    }

    pub(super) fn stored(&mut self, partition: i64, offset: i64, group: &[u8], seq: Option<i64>) {
        let line = self.line;
        let group = self.log.group(group);
        if let Some(held) = self.log.record(partition, offset) {
            self.stored_again(partition, offset, group, seq, &held);
            return;
        }
        let routes = &mut self.log.groups[group as usize].routes;
        match routes.last().copied() {
            None => {
                routes.reserve_exact(1);
                routes.push(Route { partition, rank: i64::MIN, line, elsewhere: None });
            }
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
        let lane = self.log.lane(partition, group);
        let trim = self.log.trim(partition);
        for sub in &mut self.subs {
            sub.add(lane, pos, trim, Touch::Stored(line));
        }
        let claims = self.claims.take(partition, offset);
        if claims.is_empty() {
            return;
        }
        let held = self.log.record(partition, offset);
        for claim in claims {
            self.claim(partition, offset, held.as_ref(), claim);
        }
    }

    /// The first line that gives a record its seq adds to it, any other news contradicts it. Either
    /// way the seq is one that is stored there.
    fn stored_again(
        &mut self,
        partition: i64,
        offset: i64,
        group: u32,
        seq: Option<i64>,
        held: &Record,
    ) {
        let line = self.line;
        let known = self.log.repeats.seq(partition, offset, held);
        let agrees = seq.is_none() || known.is_some_and(|(known, _)| seq == Some(known));
        if held.group == group && agrees {
            return;
        }
        let own = Some(held).filter(|held| held.group == group);
        let rank = self.log.pos(partition, offset, group, own).rank;
        let again = Again { group, seq, line, rank };
        if !self.log.repeats.add(partition, offset, again) {
            return;
        }
        let adds = own.is_some() && known.is_none();
        if let Some(seq) = seq {
            self.log.groups[group as usize].sends.again(seq, adds);
            if adds {
                self.named(partition, offset, group, seq);
                return;
            }
        }
        let against = known.filter(|_| own.is_some()).map_or(held.line, |(_, line)| line);
        let why = "the offset was stored before, as another record".to_owned();
        let at = At::Log(Some(partition), Some(offset));
        self.report(10, Some(group), at, vec![against, line], why);
    }
}
