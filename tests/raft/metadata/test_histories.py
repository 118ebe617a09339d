"""In random histories every invariant holds after each command, and no leader lacks a committed record."""

import contextlib
import random

import msgspec
import pytest
from hypothesis import HealthCheck, given, settings, strategies as st
from msgspec.structs import replace

from ottla.log.model import BrokerEpoch, BrokerId, TopicId
from ottla.raft.metadata.array_pieces import PIECE_BYTES
from ottla.raft.metadata.commands import Command, ConfigChange, Requester, RetireNode, SetLevel, encode_command
from ottla.raft.metadata.events import PartitionChanged
from ottla.raft.metadata.feature_levels import NEWEST
from ottla.raft.metadata.image import Topic, empty_image
from ottla.raft.metadata.image_codec import UnreadableImage, decode_image, encode_image, image_pieces
from ottla.raft.metadata.legacy import AlterConfigs1
from ottla.raft.metadata.state_machine import MetadataStateMachine
from tests.helpers.examples import examples

from ..metadata_cluster import TOPIC, Cluster, code
from .random_histories import History, check_replay_from_scratch, check_second_machine

pytestmark = pytest.mark.slow

STEPS = st.lists(
    st.tuples(st.integers(0, 20), st.integers(0, 15), st.integers(0, 15), st.integers(0, 15)), min_size=10, max_size=80
)


@settings(
    max_examples=examples(400, quick=100),
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow, HealthCheck.large_base_example],
)
@given(STEPS, st.integers(1, 4), st.integers(1, 3))
def test_random_histories_keep_every_invariant_and_every_committed_record(
    steps: list[tuple[int, int, int, int]], replication_factor: int, minimum: int
) -> None:
    history = History(replication_factor, minimum)
    for step in steps:
        history.step(*step)
    check_replay_from_scratch(history)
    check_second_machine(history)


# The first four find a bug that ignores the members' broker epochs or the partition epoch in AlterPartition.
@pytest.mark.parametrize("seed", [180, 1074, 1401, 1968, *range(11)])
def test_long_histories_commit_lose_disks_and_elect_from_everywhere(seed: int) -> None:
    rng = random.Random(seed)
    history = History(rng.randint(1, 4), rng.randint(1, 3))
    for _ in range(200):
        history.step(rng.randrange(20), rng.randrange(16), rng.randrange(16), rng.randrange(16))
    check_replay_from_scratch(history)
    check_second_machine(history)


MOVES = st.lists(
    st.tuples(st.integers(0, 25), st.integers(0, 15), st.integers(0, 15), st.integers(0, 15)), min_size=10, max_size=80
)


@settings(
    max_examples=examples(150, quick=50),
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow, HealthCheck.large_base_example],
)
@given(MOVES, st.integers(1, 4), st.integers(1, 3))
def test_histories_with_moves_elections_and_drains(
    steps: list[tuple[int, int, int, int]], replication_factor: int, minimum: int
) -> None:
    history = History(replication_factor, minimum)
    for step in steps:
        history.step(*step)
    check_replay_from_scratch(history)
    check_second_machine(history)


@pytest.mark.parametrize("seed", range(15))
def test_with_manual_recovery_nobody_without_a_committed_record_ever_leads_unasked(seed: int) -> None:
    """This is true in whatever order power cuts take unsynced records from all replicas of a partition."""
    rng = random.Random(seed)
    history = History(rng.randint(2, 4), rng.randint(1, 3))
    history(AlterConfigs1(TOPIC, "", (ConfigChange("unclean.recovery", "set", "manual"),)))
    for _ in range(200):
        kind = rng.choice((0, 2, 3, 4, 5, 9, 9, 9, 10, 11, 12, 13, 14, 15, 16, 21, 25))
        history.step(kind, rng.randrange(16), rng.randrange(16), rng.randrange(16))
    sources = {
        event.elected_from
        for _, events in history.events
        for event in events
        if isinstance(event, PartitionChanged) and event.topic_id == TOPIC
    }
    assert sources <= {None, "isr", "elr"}


@pytest.mark.parametrize("seed", range(15))
def test_long_histories_with_moves_elections_and_drains(seed: int) -> None:
    rng = random.Random(seed)
    history = History(rng.randint(1, 4), rng.randint(1, 3))
    for _ in range(200):
        history.step(rng.randrange(26), rng.randrange(16), rng.randrange(16), rng.randrange(16))
    check_replay_from_scratch(history)
    check_second_machine(history)


@pytest.mark.parametrize("seed", range(15))
def test_long_histories_with_copies_offline_and_copies_that_a_power_cut_spares(seed: int) -> None:
    rng = random.Random(seed)
    history = History(rng.randint(1, 4), rng.randint(1, 3))
    history(SetLevel(2))  # from now on copies return without a restart
    for _ in range(200):
        history.step(rng.randrange(28), rng.randrange(16), rng.randrange(16), rng.randrange(16))
    check_replay_from_scratch(history)
    check_second_machine(history)


@settings(max_examples=examples(100, quick=40), deadline=None, suppress_health_check=[HealthCheck.too_slow])
@given(MOVES, st.integers(1, 4), st.floats(0, 1))
def test_a_snapshot_in_the_middle_changes_nothing(
    steps: list[tuple[int, int, int, int]], replication_factor: int, share: float
) -> None:
    history = History(replication_factor, 2)
    for step in steps:
        history.step(*step)
    taken = int(share * len(history.commands))
    machine, other = MetadataStateMachine(), MetadataStateMachine()
    for index, data in enumerate(history.commands[:taken], 1):
        machine.apply(index, 1, data)
    state = encode_image(machine.image)
    other.restore(decode_image(state))
    assert encode_image(other.image) == state
    for index, data in enumerate(history.commands[taken:], taken + 1):
        assert other.apply(index, 1, data) == machine.apply(index, 1, data)
        assert other.image == machine.image
        assert other.image.digest() == machine.image.digest()
    assert machine.image == history.image
    assert encode_image(other.image) == encode_image(machine.image) == encode_image(history.image)


@given(st.binary(max_size=200))
def test_no_other_bytes_are_taken_for_an_image(data: bytes) -> None:
    with contextlib.suppress(UnreadableImage):
        decode_image(data)


def test_an_image_of_a_later_release_is_refused() -> None:
    with pytest.raises(UnreadableImage, match=f"feature level {NEWEST + 1}"):
        decode_image(encode_image(replace(empty_image("c"), feature_level=NEWEST + 1)))


@pytest.mark.parametrize(
    ("stored", "fields"),
    [
        ([1, 0, "c", 1, [], [], 0, []], {}),
        ([2, 0, "c", 1, [], [], 0, [], [["d", 4]], []], {"node_ids": {"d": 4}}),
        ([6, 0, "c", 2, [], [], 0, [], [], [], [], ["d", "e"]], {"feature_level": 2, "retired": frozenset("de")}),
        ([7, 0, "c", 2, [], [], 0, [], [], [], [], [], 2], {"feature_level": 2, "open_level": 2}),
        (
            [8, 0, "c", 2, [], [], 0, [], [], [], [], [], 2, [["a", {"z": "3"}]]],
            {"feature_level": 2, "open_level": 2, "group_configs": {"a": {"z": "3"}}},
        ),
    ],
)
def test_the_formats_of_earlier_releases_are_read(stored: list[object], fields: dict[str, object]) -> None:
    image = replace(empty_image("c"), **fields)
    assert decode_image(msgspec.msgpack.encode(stored)) == image
    assert decode_image(encode_image(image)) == image


def test_the_digest_covers_retired_nodes_the_open_level_and_the_configs_of_groups() -> None:
    image = replace(empty_image("c"), feature_level=2)
    changes = ({}, {"retired": frozenset("d")}, {"open_level": 2}, {"group_configs": {"a": {"z": "3"}}})
    assert len({replace(image, **fields).digest() for fields in changes}) == len(changes)


def test_a_command_above_the_level_is_what_it_is_to_the_release_before() -> None:
    """The nodes of a mixed cluster compare digests, so both releases must store exactly the same."""
    requester = Requester(BrokerId(1), BrokerEpoch(1), 1)
    known = encode_command(Command(0, requester, RetireNode(BrokerId(2))))
    ours, theirs = MetadataStateMachine(empty_image("c")), MetadataStateMachine(empty_image("c"))
    assert ours.apply(1, 1, known) == theirs.apply(1, 1, b"no command at all")
    assert ours.image == theirs.image


def test_an_alteration_that_changes_nothing_uses_up_its_epoch() -> None:
    # Requests that the leader sent before, and gave up, must not be accepted later.
    cluster = Cluster()
    cluster.start(1, 2, 3)
    cluster.create(1, 2, 3)
    before = cluster.partition()
    cluster.alter(*before.isr)
    assert cluster.partition() == replace(before, partition_epoch=before.partition_epoch + 1)
    assert code(cluster.alter(before.leader or 0, before=before)) == "INVALID_UPDATE_VERSION"


@pytest.mark.parametrize("topics", [0, 15, 16, 501, 70_000])
def test_an_image_is_the_same_bytes_in_pieces_and_as_one_array(topics: int) -> None:
    named = {f"t{number}": Topic(f"t{number}", TopicId(f"{number:022}"), (), {}) for number in range(topics)}
    image = replace(empty_image("c"), topics=named, topic_names={t.topic_id: n for n, t in named.items()})
    pieces = list(image_pieces(image))
    assert max(map(len, pieces)) < PIECE_BYTES + 100
    read = msgspec.msgpack.decode(b"".join(pieces))
    assert msgspec.msgpack.encode(read) == b"".join(pieces)  # each header in its shortest form
    assert decode_image(b"".join(pieces)) == image
