use super::*;

const LOG: LogUuid = LogUuid::from_u128(7);
const LEASE: Duration = Duration::from_secs(10);

fn holdings(id: u64) -> Holdings {
    Holdings::new(Leaseholder { id, lease: LEASE, ..Leaseholder::default() })
}

fn logs(partitions: u32) -> Vec<(LogUuid, NonZeroU32)> {
    vec![(LOG, NonZeroU32::new(partitions).expect("a log has partitions"))]
}

/// A coordinator without a clock.
#[derive(Default)]
struct Table(SortedMap<u64, Leaseholder>);

impl Table {
    fn renew(&mut self, (mut member, wanted): (Leaseholder, Vec<LogPartition>)) -> Renewal {
        let before = self.0.remove(&member.id).unwrap_or_default().partitions;
        let is_free = |it: &LogPartition| self.0.values().all(|m| !m.partitions.contains(it));
        member.partitions.retain(|it| before.contains(it));
        member.partitions.extend(wanted.into_iter().filter(is_free));
        self.0.insert(member.id, member);
        Renewal::Members(self.0.values().cloned().collect())
    }

    fn round(&mut self, member: &mut Holdings, partitions: u32, now: Instant) -> Effects {
        let answer = self.renew(member.request(logs(partitions), false));
        member.answered(Ok(answer), now, now).expect("it was renewed")
    }
}

#[test]
fn a_lease_counts_from_when_its_renewal_was_sent() {
    let (mut member, sent_at) = (holdings(1), Instant::now());
    let answer = Table::default().renew(member.request(logs(1), false));
    let effects = member.answered(Ok(answer), sent_at, sent_at + LEASE / 2).expect("renewed");
    assert_eq!(effects.deadlines, Some(Deadlines::after(sent_at, LEASE)));
}

#[test]
fn an_outage_is_reported_once_and_extends_nothing() {
    let (mut member, now) = (holdings(1), Instant::now());
    let mut fail = |kind| member.answered(Err(Error::new(kind, "renew")), now, now);
    let [first, second] = [(); 2].map(|()| fail(ErrorKind::Unavailable).expect("it is retried"));
    assert!(first.warning.is_some() && second.warning.is_none());
    assert_eq!((first.deadlines, second.renew_at), (None, now + POLL_MAX));
    assert_eq!(fail(ErrorKind::Denied).expect_err("it stops").kind(), ErrorKind::Denied);
}

#[test]
fn a_member_that_was_removed_loses_its_partitions_although_they_are_free() {
    let (mut table, mut member, now) = (Table::default(), holdings(1), Instant::now());
    table.round(&mut member, 2, now);
    let assigned = table.round(&mut member, 2, now).assigned.expect("both partitions");
    table.0.clear();
    let effects = table.round(&mut member, 2, now);
    assert_eq!((&effects.lost, effects.assigned, effects.renew_at), (&assigned, None, now));
    assert_eq!(table.round(&mut member, 2, now).assigned, Some(assigned));
}

#[test]
fn a_member_renews_when_the_lease_of_another_ends() {
    let (mut table, now) = (Table::default(), Instant::now());
    let left = Duration::from_millis(70);
    table.0.insert(2, Leaseholder { id: 2, lease: left, ..Leaseholder::default() });
    let mut member = holdings(1);
    table.round(&mut member, 1, now);
    assert_eq!(table.round(&mut member, 1, now).renew_at, now + left);
}

struct Simulated {
    holdings: Holdings,
    /// Its answer, or `None` if that was lost.
    in_flight: Option<Option<Renewal>>,
    owns: BTreeSet<LogPartition>,
    draining: Vec<LogPartition>,
}

impl Simulated {
    /// Sends a renewal or takes its answer. Returns whether that changed what the member owns.
    fn step(&mut self, table: &mut Table, partitions: u32, loses_answer: bool) -> bool {
        let Some(answer) = self.in_flight.take() else {
            let answer = table.renew(self.holdings.request(logs(partitions), false));
            self.in_flight = Some((!loses_answer).then_some(answer));
            return false;
        };
        let (answer, now) =
            (answer.ok_or_else(|| Error::new(ErrorKind::Timeout, "renew")), Instant::now());
        let effects = self.holdings.answered(answer, now, now).expect("it is retried");
        assert_eq!(effects.lost, [], "no lease has ended");
        let assigned = effects.assigned.unwrap_or_default();
        assigned.iter().for_each(|it| assert!(self.owns.insert(*it), "assigned twice"));
        self.draining.extend(&effects.drain);
        !assigned.is_empty() || !effects.drain.is_empty()
    }

    fn finish_drain(&mut self) {
        if let Some(partition) = self.draining.pop() {
            self.owns.remove(&partition);
            self.holdings.drained(partition);
        }
    }
}

#[test]
fn a_partition_never_has_two_owners_and_the_shares_become_equal() {
    let seed = fastrand::u64(..);
    println!("seed {seed}");
    let mut random = fastrand::Rng::with_seed(seed);
    for _ in 0..100 {
        let (mut table, mut members) = (Table::default(), Vec::<Simulated>::new());
        let mut partitions = random.u32(1..12);
        for step in 0..400 {
            let (is_calm, some) = (step >= 200, random.usize(..members.len().max(1)));
            match random.u32(0..30) {
                _ if is_calm && !members.is_empty() => {
                    let next = step % members.len();
                    members[next].step(&mut table, partitions, false);
                    (0..partitions).for_each(|_| members[next].finish_drain());
                }
                choice if members.is_empty() || choice < 2 && members.len() < 6 => {
                    let (holdings, owns) = (holdings(random.u64(..)), BTreeSet::new());
                    members.push(Simulated { holdings, in_flight: None, owns, draining: vec![] });
                }
                2 => _ = table.0.remove(&members.swap_remove(some).holdings.member.id),
                3 => partitions += 1,
                4..10 => members[some].finish_drain(),
                choice => _ = members[some].step(&mut table, partitions, choice < 13),
            }
            let owned: Vec<_> = members.iter().flat_map(|it| &it.owns).collect();
            assert_eq!(owned.iter().collect::<BTreeSet<_>>().len(), owned.len(), "two owners");
        }
        let shares: Vec<_> = members.iter().map(|it| it.owns.len()).collect();
        let even = partitions as usize / members.len();
        assert_eq!(shares.iter().sum::<usize>(), partitions as usize, "{shares:?}");
        assert!(shares.iter().all(|it| (even..=even + 1).contains(it)), "{shares:?}");
        for member in &mut members {
            assert!((0..4).all(|_| !member.step(&mut table, partitions, false)), "it keeps moving");
        }
    }
}
