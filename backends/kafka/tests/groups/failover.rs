//! Goal: real brokers that hang, restart and lose the lead cost time, and neither order nor records.
//! Method: three of our own, each of which has its outage while a member works.

use std::num::NonZeroU32;
use std::time::Duration;

use crate::support::{Brokers, Site};

#[test]
#[ignore = "needs a Kafka broker; see scripts/kafka"]
fn brokers_that_hang_and_restart_one_by_one_cost_no_record_and_no_order() {
    let brokers = Brokers::start(3);
    let site = Site::at(brokers.servers.clone(), "outage").set("session.timeout.ms", 30_000);
    let six = NonZeroU32::new(6).unwrap();
    site.options().create(six, 3).connect_blocking().unwrap();
    let member = site.join("m1", Duration::from_millis(1));
    let mut records = site.fill(50, 4);
    site.events.wait_for(records / 2);
    // One that hangs: its partitions go on when it does, or when others lead them.
    brokers.operate(&["pause", "--node", "1"]);
    site.events.wait_for(records);
    brokers.operate(&["resume", "--node", "1"]);
    records += site.fill(50, 4);
    site.wait_for_commits(6, records);
    // One that ends and comes back: others lead its partitions meanwhile.
    brokers.operate(&["restart", "--node", "2"]);
    records += site.fill(50, 4);
    site.wait_for_commits(6, records);
    member.leave();
    assert_eq!(site.events.done().len(), records);
    site.assert_sound(None);
}
