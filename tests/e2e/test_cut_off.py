"""A member that is cut off from its server cancels its turns before their keys move, and a healthy one cancels none."""

import itertools
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass

import pytest
from harness.deploys import SLOW_KEYS, Group, Member
from harness.effects import permit_events
from harness.histories import last_owners, merge, ordercheck
from harness.processes import wait_until
from harness.proxy import Proxy
from harness.zones import MAIN, REMOTE, Zones

# The cuts in a run of the permit events.
KILLS = 20
KAFKA = ["cooperative", "eager", "consumer"]
FAULTS = ["hang", "close"]
LOADS = ["traffic", "idle"]
SCOPES = ["everything", "coordinator"]
# Enough for a key in each of three partitions.
KEYS = [f"slow-{number}" for number in range(18)]
POSTGRES_LEASE_S = 10
# Longer than the lease, and within the production timeout.
POSTGRES_TURN_S = 24
# Longer than Kafka's default session of 45 s.
KAFKA_TURN_S = 70
# Longer than the default interval between two heartbeats, under each protocol.
HEARTBEAT_S = 6


def cases(names, *values, in_ci=()):
    """Every combination of the values."""
    rows = itertools.product(*values)
    return pytest.mark.parametrize(
        names, [pytest.param(*row, marks=[pytest.mark.ci] if row in in_ci else []) for row in rows]
    )


@cases("handler,fault,load", ["rust", "stream", "bulk", "http"], FAULTS, LOADS, in_ci=[("rust", "hang", "traffic")])
def test_a_member_loses_postgres(run, handler, fault, load):
    group = new_group(run, "postgres")
    _, cut = two_members(group, handler, load)
    cut_off(group, cut, start_turns(group, cut, POSTGRES_TURN_S), fault, "everything")


@cases("kind,scope,fault,load", KAFKA, SCOPES, FAULTS, LOADS)
def test_a_member_loses_kafka(run, kind, scope, fault, load):
    group = new_group(run, kind)
    _, cut = two_members(group, "rust", load)
    cut_off(group, cut, start_turns(group, cut, KAFKA_TURN_S), fault, scope)


@cases("kind,handler,fault", ["cooperative", "consumer"], ["stream", "bulk", "http"], FAULTS)
def test_each_interface_loses_its_coordinator(run, kind, handler, fault):
    group = new_group(run, kind)
    _, cut = two_members(group, handler, "traffic")
    cut_off(group, cut, start_turns(group, cut, KAFKA_TURN_S), fault, "coordinator")


@cases("kind,scope,fault,load", KAFKA, SCOPES, FAULTS, LOADS)
def test_a_member_loses_kafka_while_a_rebalance_waits_for_its_drain(run, kind, scope, fault, load):
    group = new_group(run, kind)
    cut, _ = two_members(group, "rust", load)
    turns = start_turns(group, cut, 2 * KAFKA_TURN_S)
    start_rebalance(group)
    cut_off(group, cut, turns, fault, scope)


@cases("scope,fault,load", SCOPES, FAULTS, LOADS)
def test_a_member_loses_kafka_while_it_waits_for_a_rebalance(run, scope, fault, load):
    """Only under the cooperative protocol do turns run while a member waits for its JoinGroup, without heartbeats."""
    group = new_group(run, "cooperative")
    draining, cut = two_members(group, "rust", load)
    turns = start_turns(group, cut, 3 * KAFKA_TURN_S)
    start_turns(group, draining, KAFKA_TURN_S)
    start_rebalance(group)
    assert cut.proxy.is_joining()
    cut_off(group, cut, turns, fault, scope)


@cases("kind,fault", ["cooperative", "eager"], FAULTS)
def test_a_member_that_loses_only_its_heartbeats_in_a_rebalance(run, kind, fault):
    """It can still describe the group, which lists it until its session has expired."""
    group = new_group(run, kind)
    cut, _ = two_members(group, "rust", "traffic")
    turns = start_turns(group, cut, 2 * KAFKA_TURN_S)
    start_rebalance(group)
    cut_off(group, cut, turns, fault, "membership")


@cases("scope,fault,load", SCOPES, FAULTS, LOADS, in_ci=[("coordinator", "close", "traffic")])
def test_the_session_of_the_consumer_protocol_is_that_of_the_group(run, scope, fault, load):
    """It is 10 s here, with the default interval between heartbeats."""
    group = new_group(run, "consumer")
    group.set_session(10_000, 5_000)
    _, cut = two_members(group, "rust", load)
    cut_off(group, cut, start_turns(group, cut, KAFKA_TURN_S), fault, scope)


@cases("kind", ["cooperative", "consumer"])
def test_a_member_whose_coordinator_loses_its_cluster(run, kind):
    """That broker still accepts the member's heartbeats. Each case is a group with a session of 10 s.

    Under the cooperative protocol, one member waits in a JoinGroup for a drain in the other zone.
    """
    zones = run.kafka = Zones(run)
    store = f"{run.postgres.new_database()}?log=store"
    run.cli("create", store)
    options = {
        "idle": [],
        "own store": [f"--store-of={store}"],
        "exactly once": [f"--exactly-once-to={zones.log(zones.new_replicated_topic(1))}"],
        "draining": [],
    } | ({"joining": []} if kind == "cooperative" else {})
    groups = {case: new_group(run, kind) for case in options}
    cuts, turns = {}, {}
    # Members that join later are in the main zone. With both brokers in reach, they could keep writing to the lost one.
    main_zone = groups["idle"].new_proxy()
    for case, group in groups.items():
        group.set_session(10_000, 1_000)
        group.options = options[case]
        # The first member drains in a rebalance.
        first, second = two_members(group, "rust", "idle")
        cuts[case] = (first, second) if case == "draining" else (second, first)
        turns[case] = start_turns(group, cuts[case][0], 600)
        if case == "joining":
            start_turns(group, first, 600)
            start_rebalance(group, wait_s=2, proxy=main_zone)
            assert second.proxy.is_joining()
        elif case == "draining":
            group.start("c", "rust", None, proxy=main_zone)
            wait_until(lambda name=group.name: zones.describe_group(name).members == 3, "a third member", poll_s=0.5)
    # Nothing is left to commit, and the turns have lasted for more than a session.
    time.sleep(12)
    assert [case for case in groups if any(turn.dropped for turn in groups[case].turns())] == []

    zones.link.cut("hang")
    cut_at = time.monotonic()
    main_zone.cut("close", port=zones.ports[REMOTE])
    for remote, main in cuts.values():
        remote.proxy.cut("close", port=zones.ports[MAIN])
        main.proxy.cut("close", port=zones.ports[REMOTE])

    def moved_at(case):
        remote = cuts[case][0]
        repeats = [it for it in groups[case].turns() if it.begun > cut_at and it.member is not remote.member]
        return next((it.begun for it in repeats if it.record["key"] in remote.keys), None)

    with suppress(AssertionError):
        wait_until(lambda: all(map(moved_at, groups)), "the keys on another member", poll_s=0.5)
    assert [case for case in groups if not moved_at(case)] == [], "the keys of these groups did not move"
    cancelled_at = {case: max(turn.dropped or float("inf") for turn in turns[case]) for case in groups}
    for case in groups:
        print(f"{case}: cancelled_s={cancelled_at[case] - cut_at:.1f} moved_s={moved_at(case) - cut_at:.1f}")
    assert [case for case in groups if cancelled_at[case] > moved_at(case)] == [], "these turns overlap"
    # A cluster can replace a broker sooner than this one does.
    assert [case for case in groups if cancelled_at[case] > cut_at + 10] in ([], ["joining"])

    for proxy in [zones.link, main_zone, *(it.proxy for pair in cuts.values() for it in pair)]:
        proxy.restore()
    with ThreadPoolExecutor(len(groups)) as pool:
        outcomes = dict(zip(groups, pool.map(Group.finish, groups.values()), strict=True))
    assert {case: (it.overlaps, it.overtakes) for case, it in outcomes.items()} == dict.fromkeys(groups, (0, 0))


@cases(
    "kind,handler",
    ["postgres", *KAFKA],
    ["rust", "stream", "bulk", "http"],
    in_ci=[("cooperative", "http")],
)
def test_a_cancelled_turn_spends_no_attempt(run, kind, handler):
    """The only member gets its server back as soon as it has cancelled the turn. Kafka's session is 10 s."""
    group = new_group(run, kind)
    if group.is_kafka:
        group.set_session(10_000, 500)
    proxy = group.new_proxy()
    cut = Cuttable(group.start("only", handler, None, proxy=proxy), proxy, KEYS[:1])
    [turn] = start_turns(group, cut, POSTGRES_TURN_S)
    proxy.cut("hang")
    wait_until(lambda: cut.member.turns()[0].stopped, "the end of the turn")
    proxy.restore()
    assert turn.dropped, "the turn was not cancelled"
    group.finish()
    assert [(it.record["n"], it.attempt) for it in group.turns()] == [(0, 1), (0, 1), (1, 1), (2, 1)]
    assert_warned(cut.member, [turn])


@cases("kind,hand_over_ms", ["postgres", *KAFKA], [None, 500])
def test_the_permit_events_keep_their_order_through_cuts(run, rng, kills, built, kind, hand_over_ms):
    """One event in a hundred takes two leases or sessions. Kafka's session is 6 s.

    Each cut lasts until a partition has moved. The next follows at once, and so often during a rebalance.
    """
    group, events = Group(run, kind), permit_events()
    group.turn_max_s, group.hands_over = None, False
    slow_s = 2 * (6 if group.is_kafka else POSTGRES_LEASE_S)
    if group.is_kafka:
        group.set_session(6_000, 500)
    proxies = {}
    for name in "abc":
        proxy = group.new_proxy()
        proxies[group.start(name, "rust", hand_over_ms, proxy=proxy)] = proxy
    wait_until(lambda: set(last_owners(group.members).values()) == set(proxies), "a claim by each member", poll_s=0.2)

    for cut in range(kills):
        for case, activity, _ in events[len(events) * cut // kills : len(events) * (cut + 1) // kills]:
            group.send(case, slow_s if rng.random() < 0.01 else 0, activity=activity)
        time.sleep(rng.uniform(0.5, 2))
        owners = last_owners(group.members)
        # The turn that began last is the most likely to outlast the cut.
        busy = [turn.member for turn in group.running() if turn.member in owners.values()]
        member = busy[-1] if busy else owners[rng.randrange(group.partitions)]
        proxies[member].cut(rng.choice(FAULTS), rng.choice(SCOPES) if group.is_kafka else "everything")
        wait_for_a_move(group, [partition for partition, owner in owners.items() if owner is member], member)
        time.sleep(rng.uniform(0, 2))
        proxies[member].restore()
    group.wait_for_commits(seconds=600)
    outcome = group.finish()

    check = ordercheck(run, built, merge(group.members), "--strict-zombies")
    turns = group.turns()
    cancelled = sum(bool(turn.dropped) for turn in turns)
    warnings = sum(len(member.cancellations()) for member in group.members)
    print(f"cuts={kills} cancelled={cancelled} warnings={warnings} {outcome}\n{check.text()}")
    check.ended()
    assert (outcome.overlaps, outcome.overtakes) == (0, 0)
    assert {turn.attempt for turn in turns} == {1}
    assert cancelled > 0 and warnings > 0, "no turn was cancelled; raise --kills"


@cases("kind,load", KAFKA, LOADS)
def test_a_rebalance_of_two_minutes_cancels_nothing(run, kind, load):
    group = new_group(run, kind)
    draining, waiting = two_members(group, "rust", load)
    turns = start_turns(group, waiting, 165) + start_turns(group, draining, 160)
    start_rebalance(group)
    began = time.monotonic()
    assert kind != "cooperative" or waiting.proxy.is_joining()
    wait_until(lambda: run.kafka.describe_group(group.name).is_stable, "a stable group", seconds=300, poll_s=1)
    lasted_s = time.monotonic() - began
    print(f"rebalance_s={lasted_s:.0f}")
    assert_nothing_is_cancelled(group)
    assert all(turn.ended for turn in turns)
    assert lasted_s >= 120


def test_a_rebalance_that_outlasts_the_limit_for_idle_connections_cancels_nothing(run):
    """A member closes a connection after 180 s without traffic, also while it waits for the answer to its JoinGroup."""
    group = new_group(run, "cooperative")
    draining, waiting = two_members(group, "rust", "idle")
    turns = start_turns(group, waiting, 255) + start_turns(group, draining, 250)
    start_rebalance(group)
    began = time.monotonic()
    assert waiting.proxy.is_joining()
    wait_until(lambda: run.kafka.describe_group(group.name).is_stable, "a stable group", seconds=400, poll_s=1)
    lasted_s = time.monotonic() - began
    print(f"rebalance_s={lasted_s:.0f}")
    assert_nothing_is_cancelled(group)
    assert all(turn.ended for turn in turns)
    assert lasted_s >= 200


def test_a_rolling_restart_of_three_brokers_cancels_nothing(run):
    """One group of each protocol uses the cluster."""
    run.kafka = run.private_kafka("--brokers", "3")
    groups = [new_group(run, kind) for kind in KAFKA]
    for group in groups:
        two_members(group, "rust", "traffic")
    for node in "123":
        began = time.monotonic()
        for group in groups:
            group.start_slow_turns(120, count=6)
        run.kafka.control("restart", "--node", node)
        wait_until(run.kafka.is_in_sync, "all replicas in sync", poll_s=1)
        print(f"node={node} restart_s={time.monotonic() - began:.0f}")
        assert time.monotonic() - began < 120, "the turns ended before the restart did"
    for group in groups:
        assert_nothing_is_cancelled(group)


@pytest.mark.parametrize("load", LOADS)
def test_a_postgres_restart_of_five_seconds_cancels_nothing(run, rng, load):
    """The restarts come at random times between two renewals of the lease."""
    run.postgres = run.private_postgres()
    group = Group(run, "postgres")
    if load == "traffic":
        group.send_quick_records()
    # Without a proxy, the members see the server refuse their connections.
    members = [group.start(name, "rust", None) for name in "ab"]
    wait_until(lambda: Counter(last_owners(members).values()) == dict.fromkeys(members, 4), "a balanced group")
    group.start_slow_turns(100)
    for _ in range(5):
        time.sleep(rng.uniform(5, 10))
        print(f"outage_s={run.postgres.restart_in(5):.1f}")
    assert len(group.running()) == SLOW_KEYS
    assert_nothing_is_cancelled(group)


@dataclass
class Cuttable:
    member: Member
    proxy: Proxy
    # Those of `KEYS` that are in its partitions.
    keys: list[str]


def new_group(run, kind):
    """It has three partitions and the server's default lease or session. Only on Kafka is the timeout longer.

    It has no handover, so a rebalance waits for slow turns.
    """
    group = Group(run, kind, partitions=3)
    group.hands_over = False
    group.use_default_session()
    if not group.is_kafka:
        group.turn_max_s = None
    return group


def two_members(group, handler, load):
    """Returns both once they have their partitions. With a sticky assignment, the first has two of the three."""

    def start(name):
        proxy = group.new_proxy()
        member = group.start(name, handler, None, proxy=proxy)
        wait_until(lambda: member in group.owners(KEYS).values(), f"a turn on {member.id}", poll_s=0.5)
        return member, proxy

    started = [start(name) for name in "ab"]
    settled = group.owners(KEYS)
    if load == "traffic":
        group.send_quick_records()
    return [Cuttable(member, proxy, [key for key in KEYS if settled[key] is member]) for member, proxy in started]


def start_turns(group, owner, work_s):
    """Returns a running turn for each of the member's keys. Two records wait behind each, and its repeat is quick."""
    marker = group.run.folder / f"{owner.member.id}.slow"
    marker.touch()
    for key in owner.keys:
        group.send(key, work_s, slow_if=str(marker))

    def turns():
        return [turn for turn in owner.member.turns() if turn.record["work_s"]]

    wait_until(lambda: len(turns()) == len(owner.keys), "the slow turns", poll_s=0.2)
    marker.unlink()
    # Sent only now, so that no bulk has one of them beside a slow turn.
    for key in 2 * owner.keys:
        group.send(key)
    return turns()


def start_rebalance(group, wait_s=HEARTBEAT_S, proxy=None):
    """Returns when all members know of a rebalance, which waits for the slow turns of the first member."""

    def state():
        return group.run.kafka.describe_group(group.name)

    group.start("c", "rust", None, proxy=proxy)
    wait_until(lambda: state().members == 3, "a third member", poll_s=0.5)
    if group.kind == "cooperative":
        # The group is stable while the first member drains. Only the next rebalance has to wait for that.
        wait_until(lambda: state().is_stable, "a stable group", poll_s=0.5)
        group.start("d", "rust", None, proxy=proxy)
        wait_until(lambda: state().members == 4, "a fourth member", poll_s=0.5)
    time.sleep(wait_s)
    assert not state().is_stable


def cut_off(group, cut, turns, fault, scope):
    """Cuts the member off until others have run the keys of `turns`, and checks the order. It must then work again."""
    # By then, an idle member has nothing left to commit.
    time.sleep(2)
    cut.proxy.cut(fault, scope)
    cut_at = time.monotonic()

    def moved():
        return [it for it in group.turns() if it.begun > cut_at and it.member is not cut.member and is_its(it)]

    def is_its(turn):
        return turn.record["key"] in cut.keys

    wait_until(lambda: len(moved()) >= 3 * len(cut.keys), "the keys on another member", seconds=180, poll_s=0.2)
    moved_at = moved()[0].begun
    # A member that had not noticed the move would start more turns now.
    time.sleep(2)
    late = [turn for turn in cut.member.turns() if turn.begun > moved_at]
    overlapping = [turn for turn in turns if not turn.dropped or turn.dropped > moved_at]
    cancelled_s = max(turn.dropped or float("inf") for turn in turns) - cut_at
    print(f"cancelled_s={cancelled_s:.1f} moved_s={moved_at - cut_at:.1f} late_starts={len(late)}")
    assert len(overlapping) == 0, "turns were still running when their keys moved"
    assert len(late) == 0, "turns began after the move"
    assert_warned(cut.member, turns)

    # With fewer members than partitions, it gets one back.
    for member in group.members[2:]:
        assert member.process.stop() == 0, member.process.summary()
    cut.proxy.restore()
    restored_at = time.monotonic()

    def works_again():
        for key in KEYS:
            group.send(key)
        return any(turn.record["sent"] > restored_at for turn in cut.member.turns())

    wait_until(works_again, "a turn on the member that was cut off", poll_s=1)
    outcome = group.finish()
    print(outcome)
    assert (outcome.overlaps, outcome.overtakes) == (0, 0)
    assert {turn.attempt for turn in group.turns()} == {1}
    assert [member for member in group.members if member.cancellations()] == [cut.member]


def wait_for_a_move(group, partitions, member):
    def has_moved():
        owners = last_owners(group.members)
        return any(owners[partition] is not member for partition in partitions)

    wait_until(has_moved, f"a new owner for a partition of {member.id}", poll_s=0.5)


def assert_warned(member, turns):
    """A warning names only the first few keys."""
    warnings = member.cancellations()
    keys = [f'"{turn.record["key"]}"' for turn in turns]
    assert any(key in warning for warning in warnings for key in keys), member.process.summary()


def assert_nothing_is_cancelled(group):
    outcome = group.finish(seconds=300)
    print(group.kind, outcome)
    assert [turn.record for turn in group.turns() if turn.dropped] == []
    assert [warning for member in group.members for warning in member.cancellations()] == []
    assert (outcome.repeats, outcome.overlaps, outcome.overtakes) == (0, 0, 0)
