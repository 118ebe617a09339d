"""A level opens after all members have shown that they know it, and that no older release starts on their data."""

import pytest
from msgspec.structs import replace

from ottla.log.model import BrokerEpoch, BrokerId, DirectoryId
from ottla.raft.controller.member_levels import MemberLevels
from ottla.raft.controller.sessions import Heartbeat
from ottla.raft.metadata.commands import Body, OpenLevel, RetireNode, SetLevel
from ottla.raft.metadata.image import Broker, MetadataImage, empty_image
from ottla.raft.peers.feature_levels import SupportedLevels

NEW, OLD = SupportedLevels(1, 2), SupportedLevels()


def image(*members: int, level: int = 1) -> MetadataImage:
    brokers = {
        BrokerId(n): Broker(BrokerId(n), BrokerEpoch(10 * n), "i", DirectoryId(f"d{n}"), "h", 1, None, False, False, 0)
        for n in members
    }
    return replace(empty_image("c"), brokers=brokers, feature_level=level)


def reported(
    *members: int, levels: SupportedLevels = NEW, sealed: int = 1, at: float = 0.0, epoch: int = 0
) -> MemberLevels:
    """Return the knowledge of a controller of three voters, after heartbeats of these members."""
    heard = MemberLevels(lambda: {1, 2, 3}, 3.0)
    for member in members:
        heard.note(Heartbeat(BrokerId(member), BrokerEpoch(epoch or 10 * member), 1, None, levels, sealed), at)
    return heard


def test_a_member_that_is_silent_old_or_another_run_prevents_a_level() -> None:
    assert reported(1, 2, 3).who_prevents(image(1, 2, 3), 2, (), 1.0) == {}
    assert reported(1, 2).who_prevents(image(1, 2, 3), 2, (), 1.0) == {3: "does not answer"}
    assert reported(1, 2, 3).who_prevents(image(1, 2, 3), 2, (), 3.5).keys() == {1, 2, 3}
    assert reported(1, epoch=9).who_prevents(image(1), 2, (), 1.0) == {1: "does not answer"}
    assert reported(1, levels=OLD).who_prevents(image(1), 2, (), 1.0) == {1: "runs a release that knows only level 1"}


def test_who_never_comes_back_prevents_nothing() -> None:
    assert reported(1, 3).who_prevents(image(1, 2, 3), 2, (BrokerId(2),), 1.0) == {}


@pytest.mark.parametrize(
    ("sealed", "members", "without", "enough"),
    [
        ((1, 2, 3), (1, 2, 3), (), True),
        ((1, 2), (1, 2, 3), (), False),
        ((1, 2), (1, 2, 3), (3,), True),
        ((1, 2), (1, 2), (), True),  # 3 was retired
        ((1, 4), (1, 4), (), False),  # 2 and 3 together could elect one of them
    ],
)
def test_a_level_is_sealed_by_all_members_and_a_majority_of_the_voters(
    sealed: tuple[int, ...], members: tuple[int, ...], without: tuple[int, ...], enough: bool
) -> None:
    heard = reported(*sealed, sealed=2)
    assert heard.all_guarded(image(*members, level=2), [BrokerId(member) for member in without]) == enough
    assert not reported(*sealed).all_guarded(image(*members, level=2), [BrokerId(member) for member in without])


def why(heard: MemberLevels, body: Body, level: int = 2, opened: int = 1) -> str:
    return heard.feature_level_error(replace(image(1, 2, 3, level=level), open_level=opened), body, 1.0) or ""


def test_a_feature_level_rises_only_if_every_other_member_supports_it() -> None:
    assert why(reported(1, 2, 3), SetLevel(2), level=1) == ""
    assert why(reported(1, 2), SetLevel(2), level=1) == "not all members know level 2: node 3 does not answer"
    assert why(reported(1, 2), SetLevel(2, (BrokerId(3),)), level=1) == ""


def test_commands_of_a_level_wait_until_all_members_are_sealed() -> None:
    retire = RetireNode(BrokerId(3))
    assert "type: ottla upgrade finalize" in why(reported(1, 2, 3, sealed=2), retire, level=1)
    assert "for which n1, n2, n3 must seal" in why(reported(1, 2, 3), retire)
    assert why(reported(1, 2, sealed=2), RetireNode(BrokerId(2))).startswith(
        "this needs level 2, for which n3 must seal"
    )
    assert why(reported(1, 2, sealed=2), retire) == ""  # only the removed member is missing
    assert why(reported(), retire, opened=2) == ""  # later, silent members do not matter


def test_a_level_is_opened_once() -> None:
    heard, now = reported(1, 2, 3, sealed=2), image(1, 2, 3, level=2)
    assert heard.opening(now) == OpenLevel(2)
    assert heard.opening(replace(now, open_level=2)) is None
    assert reported(1, 2, sealed=2).opening(now) is None
    assert heard.opening(image(1, 2, 3)) is None
