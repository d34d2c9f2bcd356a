"""Kafka members crash and restart, or change their protocol, while the others keep working. Sessions are 45 s."""

import itertools
import time

import pytest
from harness.deploys import PROPERTIES, QUICK_KEYS, Group
from harness.processes import wait_until
from harness.web import fetch

SESSION_S = 45
# What a rebalance that waits for nobody may take.
REBALANCE_S = 5
WAITS = r'(still has a member named "a:1")'


@pytest.mark.parametrize("handler", ["rust", "http"])
@pytest.mark.parametrize("kind", ["cooperative", "eager", "consumer"])
def test_a_crashed_member_restarts_without_stopping_the_others(run, kind, handler):
    group, (crashed, *survivors) = three_members(run, kind, handler)
    group.send_quick_records()
    since = crash(crashed)
    restarted = group.start("a", handler, None)
    if kind != "consumer":
        restarted.process.printed(WAITS)
        assert handler != "http" or "joining" in fetch(restarted.admin, "/health/ready").text
    restarted.wait_for_work()
    back_s = time.monotonic() - since
    # All partitions have owners again.
    group.owners([f"probe-{number}" for number in range(40)])
    stops_s = [longest_stop_s(member, since) for member in survivors]
    print(f"back_s={back_s:.1f} stops_s={stops_s}")
    check(group)
    assert max(stops_s) < REBALANCE_S


@pytest.mark.parametrize("handler", ["rust", "http"])
def test_a_restarted_member_shuts_down_while_it_waits_for_its_predecessor(run, handler):
    group, (crashed, *_) = three_members(run, "cooperative", handler)
    since = crash(crashed)
    restarted = group.start("a", handler, None)
    restarted.process.printed(WAITS)
    assert restarted.process.stop() == 0, restarted.process.summary()
    assert time.monotonic() - since < SESSION_S / 2
    # Until the crashed member has expired, the stop of one member starts a rebalance in which the other cannot commit.
    group.owners([f"probe-{number}" for number in range(40)])
    check(group)


@pytest.mark.parametrize("host,load", [("localhost", "idle"), ("app", "traffic")])
def test_a_replica_joins_beside_a_healthy_one_with_the_same_name(run, host, load):
    group = Group(run, "cooperative")
    group.turn_max_s, group.uses_containers = None, True
    group.start(host, "rust", None)
    group.owners(QUICK_KEYS)
    if load == "traffic":
        group.send_quick_records()
    since = time.monotonic()
    group.start(host, "rust", None)
    wait_until(lambda: run.kafka.describe_group(group.name).members == 2, "a second member", poll_s=0.5)
    joined_s = time.monotonic() - since
    print(f"joined_s={joined_s:.1f}")
    check(group)
    assert joined_s < SESSION_S / 2


@pytest.mark.parametrize("load", ["traffic", "idle"])
@pytest.mark.parametrize("name", ["a", "new"])
@pytest.mark.parametrize("kind", ["cooperative", "eager"])
def test_a_member_leaves_after_another_has_crashed(run, kind, name, load):
    """A replacement with a new name starts a rebalance at once, which waits for the session of the crashed member.

    The load is that of the leaving member. Records for the survivor always arrive.
    """
    group, (crashed, leaving, survivor) = three_members(run, kind, "rust")
    owners = group.owners(QUICK_KEYS)
    group.send_quick_records([key for key in QUICK_KEYS if load == "traffic" or owners[key] is survivor])
    since = crash(crashed)
    replacement = group.start(name, "rust", None)
    if name == "a":
        replacement.process.printed(WAITS)
    else:
        wait_until(lambda: not run.kafka.describe_group(group.name).is_stable, "a rebalance", poll_s=0.5)
    # The members learn of a rebalance from their next heartbeat, within 3 s.
    time.sleep(5)
    asked = time.monotonic()
    code = leaving.process.stop()
    exit_s = time.monotonic() - asked
    group.owners([f"probe-{number}" for number in range(40)])
    stop_s = longest_stop_s(survivor, since)
    print(f"code={code} exit_s={exit_s:.1f} stop_s={stop_s}")

    # A commit waits behind a JoinGroup. Even an idle member has a last one, which clears the mark of the crash guard.
    # An eager member has committed before it joined.
    last_commit_fails = (kind, name) == ("cooperative", "new")
    assert code == int(last_commit_fails), leaving.process.summary()
    if last_commit_fails:
        assert "last commit" in leaving.process.errors().splitlines()[-1]
        # `finish` expects a clean exit from each other member.
        leaving.killed_at = time.monotonic()
    check(group)
    # An eager member gives up its partitions for the whole rebalance.
    assert stop_s < (SESSION_S if kind == "eager" else SESSION_S / 2) + REBALANCE_S


@pytest.mark.parametrize("handler", ["rust", pytest.param("http", marks=pytest.mark.ci)])
def test_the_consumer_protocol_replaces_the_cooperative_one_after_all_members_have_stopped(run, handler):
    """The broker refuses to convert the group only once a member has had a second assignment."""
    group = Group(run, "cooperative")
    group.send_quick_records()
    members = [group.start(name, handler, None).wait_for_work() for name in "ab"]
    group.properties = PROPERTIES["consumer"]
    refused = group.start("refused", handler, None)
    error = refused.process.ended(1).errors()
    assert "stop all members" in error and "rolling deploy works only from the eager protocol" in error, error
    group.members.remove(refused)

    for old in members:
        assert old.process.stop() == 0
    group.start("new", handler, None).wait_for_work()
    assert check(group).repeats == 0


@pytest.mark.parametrize("handler", ["rust", "http"])
def test_a_rolling_deploy_changes_from_the_eager_to_the_consumer_protocol(run, handler):
    group = Group(run, "eager")
    group.send_quick_records()
    members = [group.start(name, handler, None).wait_for_work() for name in "abc"]
    group.properties = PROPERTIES["consumer"]
    for old in members:
        group.start_slow_turns(3)
        group.start(f"new-{old.name}", handler, None).wait_for_work()
        assert old.process.stop() == 0
    assert check(group).repeats == 0


def three_members(run, kind, handler):
    """Returns the group and its members, which have the production defaults, once each has partitions."""
    group = Group(run, kind)
    group.use_default_session()
    group.turn_max_s, group.uses_containers = None, True
    members = [group.start(name, handler, None) for name in "abc"]
    wait_until(lambda: set(group.owners(QUICK_KEYS).values()) == set(members), "turns on all members", poll_s=1)
    wait_until(lambda: run.kafka.describe_group(group.name).is_stable, "a stable group", poll_s=0.5)
    return group, members


def crash(member):
    """Returns the time of the kill. By then, an idle member has committed its progress."""
    time.sleep(2)
    member.kill()
    return member.killed_at


def longest_stop_s(member, since):
    """The longest time until now in which the member began no turn."""
    starts = [since, *(turn.begun for turn in member.turns() if turn.begun > since), time.monotonic()]
    return round(max(later - earlier for earlier, later in itertools.pairwise(starts)), 1)


def check(group):
    outcome = group.finish()
    print(outcome)
    assert (outcome.overlaps, outcome.overtakes) == (0, 0)
    return outcome
