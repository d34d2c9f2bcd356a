//! Properties of the decisions, for random demands and without an executor.

use fastrand::Rng;

use super::eviction::{Usage, reload_room};
use super::full_tenant::Observed;
use super::loans::{Loan, grants};
use super::pool::Pool;
use super::tenants::{Candidate, Window};
use crate::executor::TenantState;
use crate::types::{Budget, Offset};

const BUDGET: Budget = Budget::new(100_000, 64 << 20);
const EMPTY: Usage = Usage { held: 0, room: BUDGET.bytes };

fn for_each_seed(check: impl Fn(&mut Rng)) {
    for seed in 0..300 {
        println!("seed {seed}");
        check(&mut Rng::with_seed(seed));
    }
}

/// From 1 to 2^bits, with each magnitude equally likely.
fn amount(random: &mut Rng, bits: u32) -> u64 {
    let max = 1 << random.u32(..=bits);
    random.u64(1..=max)
}

fn budget(random: &mut Rng) -> Budget {
    Budget::new(amount(random, 17), amount(random, 26))
}

#[test]
fn grants_fit_what_is_free_and_tenants_that_are_down_come_last() {
    for_each_seed(|random| {
        let (lendable, count) = (budget(random), amount(random, 6));
        let loan = |_| Loan { wanted: budget(random), is_down: random.bool(), ..Loan::default() };
        let loans: Vec<_> = (0..count).map(loan).collect();
        let grants = grants(&loans, lendable).expect("none has a loan yet");
        let wanted = loans.iter().map(|it| it.wanted).fold(Budget::ZERO, Budget::plus);
        let total = grants.iter().copied().fold(Budget::ZERO, Budget::plus);
        assert_eq!(total, wanted.each(lendable, u64::min));
        let all = || loans.iter().zip(&grants);
        for (short, got) in all().filter(|(loan, got)| got.records < loan.wanted.records) {
            for (other, more) in all() {
                assert!(other.is_down != short.is_down || more.records <= got.records + 1);
                assert!(short.is_down || !other.is_down || more.records == 0);
            }
        }
    });
}

#[test]
fn every_reader_gets_a_record_and_loans_leave_room_for_the_windows() {
    for_each_seed(|random| {
        let mut pool = Pool::new(BUDGET, true, amount(random, 8) as u32);
        (0..amount(random, 12)).for_each(|_| pool.divide(true));
        let (groups, tenants) = (amount(random, 16), amount(random, 12));
        pool.add_isolated(groups as usize);
        pool.add_tenants(tenants as usize);
        pool.set_lent(pool.lendable(budget(random), 1));
        let (group, tenant) = (pool.per_group(), pool.per_tenant_with(0));
        let window = pool.allowance(Budget::ZERO, Budget::ZERO, random.bool());
        assert!([group, tenant, window].iter().all(|it| !it.is_spent()), "{pool:?}");
        let taken = pool.lent().bytes + groups * group.bytes + tenants * tenant.bytes;
        assert!(taken <= BUDGET.bytes / 8 * 7, "{pool:?}");
    });
}

#[test]
fn neither_record_sizes_nor_batches_limit_the_number_of_stuck_groups() {
    for_each_seed(|random| {
        let pool = Pool::new(BUDGET, true, amount(random, 10) as u32);
        let bytes = amount(random, 20);
        assert_eq!(pool.isolation_room(bytes, EMPTY, 100_000), 75_000);
        assert_eq!(pool.tenant_room(bytes, EMPTY, false), 37_500);
        // Unless they keep their payloads.
        let unevicted = Usage { held: 2 * BUDGET.bytes, ..EMPTY };
        assert!(pool.isolation_room(bytes, unevicted, 100_000) * bytes <= BUDGET.bytes / 2);
    });
}

#[test]
fn unchanged_demand_settles_and_each_starved_tenant_gets_room_or_is_reported() {
    for_each_seed(|random| {
        let stuck: Vec<_> = (0..amount(random, 5)).map(|_| amount(random, 16)).collect();
        let (lendable, equal) = (Budget::new(amount(random, 17), 0), amount(random, 8));
        let room = |loan: &Loan| loan.granted.records.max(equal);
        let mut loans = vec![Loan::default(); stuck.len()];
        for check in 0..50 {
            let before = loans.clone();
            for (loan, &stuck) in loans.iter_mut().zip(&stuck) {
                let (held, is_full) = (room(loan).min(stuck), room(loan) <= stuck);
                let tenant = Observed {
                    held: Budget::new(held, 0),
                    loan: *loan,
                    cursor: Offset::new(held + u64::from(!is_full)),
                    state: Some(TenantState::Active),
                    is_postponed: false,
                    is_behind: is_full,
                    is_full,
                    has_untried: false,
                    are_workers_busy: false,
                };
                *loan = tenant.next_loan(false, Budget::ZERO, check);
            }
            let grants = grants(&loans, lendable).unwrap_or_default();
            loans.iter_mut().zip(grants).for_each(|(loan, new)| loan.granted = new);
            assert!(check < 40 || loans == before, "{before:?} became {loans:?}");
        }
        let equal_part = lendable.records / stuck.len() as u64;
        for (loan, stuck) in loans.iter().zip(stuck) {
            assert_eq!(room(loan) <= stuck, loan.stuck.is_some(), "{loan:?} for {stuck}");
            assert!(loan.stuck.is_none() || stuck >= equal_part / 10 * 9, "{loan:?} for {stuck}");
        }
    });
}

#[test]
fn chosen_tenants_fit_the_room_and_free_a_part_of_the_window() {
    for_each_seed(|random| {
        let count = amount(random, 7) as u32;
        let paused = |id| Candidate {
            id,
            records: 1 + amount(random, 10),
            groups: 1,
            waiting_groups: 0,
            state: TenantState::Paused,
            is_postponed: false,
            has_ready: true,
        };
        let all: Vec<_> = (0..count).map(paused).collect();
        let window = Window {
            held: all.iter().map(|it| it.records).sum(),
            room: amount(random, 7) as usize,
            cursors: 0,
            are_workers_busy: false,
            is_progress_limited: random.bool(),
            is_read: random.bool(),
        };
        let chosen = window.choose(all.iter().copied(), |_| 1);
        let freed: u64 = chosen.iter().map(|id| all[*id as usize].records).sum();
        assert!(chosen.len() <= window.room);
        assert!(freed >= window.held / 8 || chosen.is_empty() && all.len() > window.room);
    });
}

#[test]
fn reloads_are_bounded_and_full_readers_do_not_stop_them() {
    for_each_seed(|random| {
        let member = Usage { held: amount(random, 28), room: 4 * amount(random, 26) };
        assert!(reload_room(member, 0) >= member.room / 4);
        let reloaded = amount(random, 27);
        let room = reload_room(member, reloaded);
        assert!(room == 0 || reloaded + room <= member.room / 2);
    });
}
