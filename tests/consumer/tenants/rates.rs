//! Rates below one a second, and rates that the members share.

use futures::future::{join_all, join3};

use super::*;

/// The times at which turns have started, in any member.
#[derive(Default)]
struct Starts(RefCell<Vec<Duration>>);

impl Starts {
    /// Runs a member between two times, in milliseconds.
    async fn member(&self, site: &Site, builder: ConsumerBuilder, (from, to): (u64, u64)) {
        site.sleep(from).await;
        let consumer = builder.build().unwrap();
        let handle = consumer.handle();
        let run = consumer.run_local(|turn| {
            self.0.borrow_mut().push(site.world.elapsed());
            site.handle(turn)
        });
        let stop = async {
            site.sleep(to - from).await;
            handle.request_shutdown();
        };
        join(run, stop).await.0.unwrap();
    }

    fn between(&self, from: u64, to: u64) -> usize {
        self.0.borrow().iter().filter(|at| (ms(from)..ms(to)).contains(at)).count()
    }

    /// The most turns by which any period exceeds the rate.
    fn excess(&self, per_second: f64) -> f64 {
        let (mut excess, mut most, mut last) = (0.0_f64, 0.0_f64, Duration::ZERO);
        for &at in self.0.borrow().iter() {
            excess = (excess - at.abs_diff(last).as_secs_f64() * per_second).max(0.0) + 1.0;
            (most, last) = (most.max(excess), at);
        }
        most
    }
}

fn member(site: &Site, members: &LocalMembership, limits: TenantLimits) -> ConsumerBuilder {
    site.builder().membership(members.clone()).tenant_limits(limits)
}

#[test]
fn a_shared_rate_holds_while_three_members_join_and_leave() {
    for burst in [10, 200] {
        let (site, starts) = (Site::new(8).with("acme", 500, 6_000), Starts::default());
        let (members, limits) = (LocalMembership::new(), TenantLimits::new().turns_per_second(100));
        let builder = || member(&site, &members, limits.burst(burst).shared(true));
        // The third member restarts often, and could bring a new burst each time.
        let restarts = (0..8).map(|n| (10_000 + n * 700, 10_500 + n * 700));
        let lives = [(0, 20_000), (3_000, 24_000), (6_000, 9_000)].into_iter().chain(restarts);
        site.world.block_on(join_all(lives.map(|life| starts.member(&site, builder(), life))));
        let excess = starts.excess(100.0);
        assert!(excess <= f64::from(burst) + 0.01, "{excess} with a burst of {burst}");
        // One, two and three members, and the last one alone.
        for from in [1_000, 4_000, 6_500, 21_000] {
            let turns = starts.between(from, from + 2_000);
            assert!((197..=203).contains(&turns), "{turns} from {from} ms");
        }
        assert_eq!(site.finish(site.builder()), 0);
    }
}

#[test]
fn idle_members_together_save_one_burst_of_a_shared_rate() {
    let (site, starts, members) = (Site::new(6), Starts::default(), LocalMembership::new());
    let limits = TenantLimits::new().turns_per_second(10).burst(30).shared(true);
    let run = [0, 1, 2].map(|_| starts.member(&site, member(&site, &members, limits), (0, 12_000)));
    let send = async {
        site.sleep(10_000).await;
        site.send("acme", 600, 600).await;
    };
    site.world.block_on(join(join_all(run), send));
    assert_eq!(starts.between(10_000, 10_050), 30);
}

#[test]
fn a_shared_rate_is_divided_again_when_partitions_are_added() {
    let (site, starts) = (Site::new(1).with("acme", 500, 3_000), Starts::default());
    let limits = TenantLimits::new().turns_per_second(100).shared(true);
    let members = LocalMembership::new();
    let run = |from| starts.member(&site, member(&site, &members, limits), (from, 6_000));
    let grow = async {
        site.sleep(1_000).await;
        site.log.resize(2).await.unwrap();
        site.send_keys((0..2_000).map(|n| format!("acme/new-{n}"))).await;
    };
    site.world.block_on(join3(run(0), run(500), grow));
    assert!(
        (395..=405).contains(&starts.between(2_000, 6_000)),
        "{}",
        starts.between(2_000, 6_000)
    );
    assert!(starts.excess(100.0) <= 15.0, "{}", starts.excess(100.0));
}

#[test]
fn a_rate_below_one_a_second_holds_for_each_member_or_for_all() {
    for (is_shared, expected) in [(false, 120), (true, 60)] {
        let (site, starts) = (Site::new(4).with("acme", 500, 500), Starts::default());
        let limits = TenantLimits::new().turns_per(6, ms(60_000)).shared(is_shared);
        let members = LocalMembership::new();
        let run = || starts.member(&site, member(&site, &members, limits), (0, 630_000));
        site.world.block_on(join(run(), run()));
        assert_eq!(starts.between(25_000, 625_000), expected);
    }
}

#[test]
fn the_status_says_whether_a_rate_is_shared_and_a_bad_rate_changes_nothing() {
    let (site, none) = (Site::new(2).with("acme", 100, 1_000), TenantLimits::new());
    site.run(site.builder().tenant_limits(none.turns_per_second(1).shared(true)), async |handle| {
        site.sleep(100).await;
        let limits = async || handle.status().await.tenants[0].limits;
        handle.set_tenant_limits_of("acme", none.turns_per_second(50)).unwrap();
        for bad in
            [none.turns_per(0, ms(1)), none.turns_per(1, ms(0)), none.turns_per(1, Duration::MAX)]
        {
            assert_eq!(
                handle.set_tenant_limits_of("acme", bad).unwrap_err().kind(),
                ErrorKind::Config
            );
        }
        assert_eq!(limits().await, none.turns_per_second(50).shared(true));
        site.sleep(2_000).await;
        assert!((98..=105).contains(&site.calls("acme").started), "{}", site.calls("acme").started);
        handle.set_tenant_limits_of("acme", none.shared(false)).unwrap();
        assert_eq!(limits().await, none.turns_per_second(1).shared(false));

        let by_name = |name| handle.tenant_status(name).unwrap().map(|it| (it.state, it.limits));
        assert_eq!(by_name("acme"), Some((TenantState::Limited, limits().await)));
        assert_eq!(by_name("idle"), None);
        handle.pause_tenant("idle").unwrap();
        assert_eq!(by_name("idle").unwrap().0, TenantState::Paused);
    });
}
