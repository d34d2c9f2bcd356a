//! A growth under lag, with parked keys and stale producers, and topics that never grew.

use std::cell::Cell;

use procession::consumer::{Order, Start};
use procession::{Budget, ConsumerBuilder, Failure, Letters, Policy, Turn};
use procession_memory::MemoryLog;

use crate::site::{Partitioner, Setup, Site, is_growing, key, ms, secs};

const KEYS: usize = 200;

/// The subscription is stopped while the topic grows from 4 to 6 partitions.
pub(crate) fn grown_while_stopped(
    partitioner: Partitioner,
    setup: impl Fn(ConsumerBuilder) -> ConsumerBuilder,
) -> Site {
    let site = Site::new(4, partitioner);
    site.start(KEYS, setup);
    site.world.block_on(async {
        site.send_rounds(KEYS, 5, 4).await;
        site.topic.grow(6);
        site.send_rounds(KEYS, 5, 6).await;
    });
    site
}

#[test]
fn keys_keep_their_order_if_the_topic_grows_while_the_members_are_stopped() {
    for partitioner in Partitioner::ALL {
        let site = grown_while_stopped(partitioner, |builder| builder);
        site.finish(|builder| builder);
        site.assert_in_order();
        assert!(!site.changes().is_empty() && !site.changes().contains(&false));
    }
}

#[test]
fn allow_split_groups_runs_moved_keys_without_order_and_says_so() {
    let site = grown_while_stopped(Partitioner::Java, ConsumerBuilder::allow_split_groups);
    site.finish(ConsumerBuilder::allow_split_groups);
    assert!(site.reordered().len() > KEYS / 4 && site.changes().contains(&false));
}

#[test]
fn keys_keep_their_order_under_lag_although_a_producer_keeps_the_old_count_for_five_minutes() {
    for partitioner in Partitioner::ALL {
        let site = Site::new(4, partitioner);
        let members = [(); 2].map(|()| site.member().budget(Budget::new(500, 1 << 20)));
        site.during(
            members,
            async |turn| site.handle(turn, secs(4)).await,
            async |_| {
                site.send_rounds(KEYS, 20, 4).await;
                site.world.sleep(secs(25)).await;
                site.topic.grow(6);
                site.wait_for_the_count().await;
                for round in 0..30 {
                    site.send_rounds(KEYS, 1, [6, 4][round % 2]).await;
                    site.world.sleep(secs(10)).await;
                }
                site.until_done().await;
            },
        );
        site.assert_in_order();
    }
}

#[test]
fn the_backlog_from_before_a_growth_is_not_surveyed_and_keys_that_stay_do_not_wait() {
    let site = Site::new(4, Partitioner::Java);
    let stays = |key: &String| [4, 6].map(|count| site.partitioner.route(key, count)) == [0, 0];
    let staying = (KEYS..).map(key).find(stays).unwrap();
    site.start(KEYS, |builder| builder);
    let is_held = Cell::new(true);
    let handler = async |turn: Turn| {
        while is_held.get() && turn.partition().number() == 1 {
            site.world.sleep(secs(1)).await;
        }
        site.handle(turn, ms(1)).await
    };
    site.during([site.member()], handler, async |_| {
        let backlog = (0..).map(key).find(|key| site.partitioner.route(key, 4) == 1).unwrap();
        for _ in 0..10_000 {
            site.send(&backlog, 4).await;
        }
        site.world.sleep(secs(25)).await;
        let before = site.topic.records_read();
        site.topic.grow(6);
        site.world.sleep(secs(2)).await;
        site.send(&staying, 6).await;
        site.world.sleep(secs(1)).await;
        assert_eq!(site.done(&staying), 1);
        assert!(site.topic.records_read() - before < 10, "{}", site.topic.records_read() - before);
        is_held.set(false);
        site.until_done().await;
    });
}

#[test]
fn parked_keys_are_not_overtaken_and_healthy_keys_run_before_any_redrive() {
    for partitioner in Partitioner::ALL {
        let (site, parked, is_broken) =
            (Site::new(4, partitioner), MemoryLog::new(2), Cell::new(true));
        let is_bad = |key: &str| key[5..].parse::<usize>().unwrap() < 300;
        let handler = async |turn: Turn| match is_broken.get()
            && is_bad(turn.group().unwrap().as_str().unwrap())
        {
            true => Err(Failure::permanent("broken")),
            false => site.handle(turn, ms(10)).await,
        };
        let members = [(); 2].map(|()| site.member().on_exhausted(Policy::park(parked.clone())));
        site.during(members, handler, async |handles| {
            site.send_rounds(400, 1, 4).await;
            site.world.sleep(secs(5)).await;
            site.topic.grow(6);
            site.wait_for_the_count().await;
            site.send_rounds(400, 3, 6).await;
            // The parked keys keep the change open.
            site.world.sleep(secs(1_000)).await;
            site.send_rounds(400, 1, 6).await;
            site.world.sleep(secs(2)).await;
            assert_eq!((site.unfinished(), is_growing(handles).await), (300, true));
            is_broken.set(false);
            Letters::new(parked.clone()).redrive_all().await.unwrap();
            site.until_done().await;
            site.world.sleep(secs(5)).await;
            assert!(!is_growing(handles).await);
        });
        site.assert_in_order();
    }
}

#[test]
fn a_new_subscription_keeps_the_order_of_a_topic_that_grew_earlier() {
    for counts in [&[4, 6][..], &[1, 3], &[2, 4, 8, 12]] {
        let site = Site::new(counts[counts.len() - 1], Partitioner::Java);
        for count in counts {
            site.world.block_on(site.send_rounds(KEYS, 3, *count));
        }
        site.finish(|builder| builder);
        site.assert_in_order();
        assert!(site.changes().is_empty());
    }
}

#[test]
fn a_new_subscription_finds_an_earlier_growth_behind_an_import_of_few_keys() {
    let site = Site::new(6, Partitioner::Java);
    site.world.block_on(async {
        site.send_rounds(6, 1_500, 4).await;
        site.send_rounds(KEYS, 3, 4).await;
        site.send_rounds(KEYS, 2, 6).await;
    });
    site.finish(|builder| builder);
    site.assert_in_order();
}

#[test]
fn a_subscription_that_begins_just_after_a_growth_keeps_the_order_of_a_stale_producer() {
    // With records from before the growth, it starts at the end. Without, its members see the keys that arrive.
    for (earlier, members) in [(true, 6), (false, 2)] {
        let site = Site::new(6, Partitioner::Java);
        if earlier {
            site.world.block_on(site.send_rounds(KEYS, 1, 4));
            site.forget_sends();
        }
        let members = (0..members).map(|_| site.member().start(Start::Latest));
        site.during(
            members,
            async |turn| site.handle(turn, ms(500)).await,
            async |_| {
                site.world.sleep(secs(1)).await;
                site.send_rounds(KEYS, 4, 4).await;
                site.send_rounds(KEYS, 2, 6).await;
                site.until_done().await;
            },
        );
        site.assert_in_order();
    }
}

#[test]
fn on_a_topic_that_never_grew_no_key_waits_and_no_record_is_read_twice() {
    let mixed = |number: usize| Partitioner::ALL[number % 2].route(&key(number % KEYS), 6);
    let places: [&dyn Fn(usize) -> u32; 4] = [
        &|number| Partitioner::Java.route(&key(number % KEYS), 6),
        &|number| Partitioner::Custom.route(&key(number % KEYS), 6),
        &mixed,
        &|number| number as u32 % 6,
    ];
    for place in places {
        let site = Site::new(6, Partitioner::Custom);
        let send = async || {
            for number in 0..5 * KEYS {
                site.send_to(
                    &key(number % KEYS),
                    place(number),
                    site.world.elapsed().as_millis() as i64,
                )
                .await;
            }
        };
        let run = || {
            site.during(
                [site.member()],
                async |turn| site.handle(turn, ms(1)).await,
                async |handles| {
                    send().await;
                    site.world.sleep(ms(100)).await;
                    assert_eq!((site.unfinished(), is_growing(handles).await), (0, false));
                    site.world.sleep(secs(60)).await;
                },
            );
        };
        // Only a new subscription takes a sample of its backlog.
        site.world.block_on(send());
        run();
        let before = site.topic.records_read();
        site.world.block_on(send());
        run();
        assert_eq!(site.topic.records_read() - before, 10 * KEYS);
    }
}

#[test]
fn a_subscription_finishes_with_random_timestamps() {
    let setups: [Setup; 3] = [
        |builder| builder,
        |builder| builder.order(Order::PerPartition),
        |builder| builder.budget(Budget::new(24, 1 << 20)).isolated_groups_max(0),
    ];
    for (index, setup) in setups.into_iter().enumerate() {
        for until_end in [false, true] {
            let (site, mut random) = (Site::new(4, Partitioner::Java), fastrand::Rng::with_seed(7));
            site.start(KEYS, setup);
            site.topic.grow(6);
            site.world.block_on(async {
                for number in 0..6 * KEYS {
                    let (key, count) = (key(number % KEYS), [4, 6][random.usize(..2)]);
                    site.send_to(
                        &key,
                        site.partitioner.route(&key, count),
                        random.i64(..1_000_000),
                    )
                    .await;
                }
            });
            if until_end {
                let run =
                    setup(site.member()).until_end().run_local(|turn| site.handle(turn, ms(1)));
                site.world.block_on(run).unwrap();
            } else {
                site.finish(setup);
            }
            assert_eq!(site.unfinished(), 0, "setup {index}");
            assert_eq!(site.changes().contains(&false), index > 0, "setup {index}");
        }
    }
}

#[test]
fn equal_timestamps_are_ordered_by_the_old_count() {
    let site = Site::new(4, Partitioner::Java);
    site.start(KEYS, |builder| builder);
    site.topic.grow(6);
    site.world.block_on(async {
        for (count, key) in [4, 4, 6, 6]
            .into_iter()
            .flat_map(|count| (0..KEYS).map(move |number| (count, key(number))))
        {
            site.send_to(&key, site.partitioner.route(&key, count), 1).await;
        }
    });
    site.finish(|builder| builder);
    site.assert_in_order();
}

#[test]
fn a_change_ends_after_fifteen_minutes_and_nothing_is_read_twice_from_then_on() {
    let site = grown_while_stopped(Partitioner::Java, |builder| builder);
    let started = site.world.elapsed();
    site.finish(|builder| builder);
    // A restart does not begin the wait again.
    site.world
        .block_on(site.world.sleep((started + secs(880)).saturating_sub(site.world.elapsed())));
    site.during(
        [site.member()],
        async |turn| site.handle(turn, ms(1)).await,
        async |handles| {
            site.world.sleep(secs(10)).await;
            assert!(is_growing(handles).await);
            site.world.sleep(secs(15)).await;
            assert!(!is_growing(handles).await);
        },
    );
    let before = site.topic.records_read();
    site.world.block_on(site.send_rounds(KEYS, 1, 6));
    site.during(
        [site.member()],
        async |turn| site.handle(turn, ms(1)).await,
        async |_| site.until_done().await,
    );
    assert_eq!(site.topic.records_read() - before, KEYS);
    site.assert_in_order();
}
