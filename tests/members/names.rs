//! The names of members, and the owners that the status and explanations report.

use futures::future::join_all;
use procession::{Consumer, ErrorKind, GroupCondition};
use procession_memory::MemoryLog;

use crate::site::{Site, ms};

#[test]
fn every_member_names_the_owner_of_every_partition_of_every_log() {
    let (site, refunds) = (Site::new(4), MemoryLog::new(2));
    site.world.block_on(async {
        let build = |name| site.builder().log(refunds.clone()).member_name(name).build().unwrap();
        let members = ["<b>web-1</b>", "\x1b[2Jweb-2"].map(build);
        let handles = members.each_ref().map(Consumer::handle);
        let names = ["<b>web-1</b>", r"\u{1b}[2Jweb-2"];
        let watch = async {
            site.world.sleep(ms(100)).await;
            let statuses = [handles[0].status().await, handles[1].status().await];
            assert_eq!(statuses[0].members, statuses[1].members);
            for (status, name) in statuses.iter().zip(names) {
                assert_eq!(status.member, name);
                let listed = status.members.iter().find(|it| it.name == name).unwrap();
                let owned = status.partitions.iter();
                let owned: Vec<_> =
                    owned.map(|it| (it.log.clone(), it.partition.partition)).collect();
                assert_eq!((&listed.owned, owned.len()), (&owned, 3));
            }
            for (asked, key) in handles.iter().flat_map(|it| ["a", "b", "c"].map(|key| (it, key))) {
                for group in asked.explain_group(key).await.unwrap() {
                    let owner =
                        handles.iter().find(|it| it.partitions().contains(&group.partition));
                    let owner = owner.unwrap().member();
                    assert_eq!(group.owner.as_deref(), Some(owner));
                    assert_eq!(group.state == GroupCondition::NotOwned, owner != asked.member());
                    assert_eq!(group.to_string().contains(owner), owner != asked.member());
                }
            }
            handles[0].shutdown().await;
            site.world.sleep(ms(100)).await;
            let left = handles[1].status().await.members;
            assert_eq!((left.len(), &*left[0].name, left[0].owned.len()), (1, names[1], 6));
            assert_eq!(handles[0].status().await.member, names[0]);
            handles[1].shutdown().await;
        };
        let (done, ()) = futures::join!(join_all(members.map(|it| site.work(it, ms(1)))), watch);
        assert!(done.iter().all(Result::is_ok));
    });
}

#[test]
fn default_names_differ_within_a_process_and_are_used_again() {
    let log = MemoryLog::new(1);
    let build = |subscription| log.subscribe(subscription).build().unwrap();
    let name = |consumer: &Consumer| consumer.handle().member().to_owned();
    let (first, second) = (build("default names"), build("default names"));
    let process = name(&first);
    assert!(process.ends_with(&format!(":{}", std::process::id())), "{process}");
    assert_eq!(name(&second), format!("{process}#2"));
    assert_eq!(name(&build("other default names")), process);
    drop(first);
    assert_eq!(name(&build("default names")), process);
}

#[test]
fn an_empty_or_long_name_is_refused_and_that_of_another_member_is_cut() {
    let build = |name: &str| MemoryLog::new(1).subscribe("s").member_name(name).build();
    for name in [String::new(), "x".repeat(129)] {
        let error = build(&name).unwrap_err();
        assert!(error.kind() == ErrorKind::Config && error.to_string().contains("member_name"));
    }
    assert!(build(&"x".repeat(128)).is_ok());
    let other =
        procession::status::MemberStatus::new(0, Vec::new(), ms(0)).named(&"\u{202e}é".repeat(500));
    assert!(other.name.len() <= 128 && other.name.starts_with(r"\u{202e}é"), "{}", other.name);
}
