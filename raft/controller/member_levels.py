"""Tracks the feature levels that the nodes report, so that the controller can decide on upgrades. No I/O."""

from collections.abc import Callable, Collection
from typing import NamedTuple

from ottla.log.model import BrokerEpoch, BrokerId

from ..metadata.commands import Body, OpenLevel, RetireNode, SetLevel
from ..metadata.feature_levels import feature_level_error, level_of
from ..metadata.image import MetadataImage
from ..peers.feature_levels import SupportedLevels
from .sessions import Heartbeat


class _Report(NamedTuple):
    broker_epoch: BrokerEpoch
    at: float
    levels: SupportedLevels
    guarded_level: int


class MemberLevels:
    """The feature levels that each member (registered node) has reported last.

    ``voters`` returns the node ids of the voters. A member that has been silent for ``silence_s`` may have changed its
    release since.
    """

    def __init__(self, voters: Callable[[], Collection[int]], silence_s: float) -> None:
        self._voters = voters
        self._silence_s = silence_s
        self._reports: dict[BrokerId, _Report] = {}

    def clear(self) -> None:
        self._reports.clear()

    def note(self, beat: Heartbeat, now: float) -> None:
        self._reports[beat.broker_id] = _Report(beat.broker_epoch, now, beat.levels, beat.sealed_level)

    def feature_level_error(self, image: MetadataImage, body: Body, now: float) -> str | None:
        """Return an error message if some member may not support the feature level that a command needs, or None."""
        if isinstance(body, SetLevel) and body.level > image.feature_level:
            reasons = self.who_prevents(image, body.level, body.retired, now)
            named = "; ".join(f"node {member} {reason}" for member, reason in reasons.items())
            return f"not all members know level {body.level}: {named}" if named else None
        if level_of(body) <= image.open_level:
            return None
        without = [body.broker_id] if isinstance(body, RetireNode) else []
        if isinstance(body, OpenLevel | RetireNode) and self.all_guarded(image, without):
            return feature_level_error(body, image.feature_level)
        unguarded = ", ".join(f"n{member}" for member in sorted(image.brokers) if not self.is_guarded(image, member))
        return feature_level_error(body, image.feature_level) or (
            f"this needs level {level_of(body)}, for which {unguarded} must seal the data directory first. Start these "
            "nodes, or remove those that are gone for good: ottla node decommission N"
        )

    def is_upgrading(self, image: MetadataImage) -> bool:
        """Return whether a member runs a release that supports a higher feature level than the enabled one."""
        reports = (self._current(image, member) for member in image.brokers)
        return any(report is not None and report.levels.newest > image.open_level for report in reports)

    def opening(self, image: MetadataImage) -> OpenLevel | None:
        """Return the command that enables a raised feature level once no member can downgrade. None if none is due."""
        is_due = image.open_level < image.feature_level and self.all_guarded(image)
        return OpenLevel(image.feature_level) if is_due else None

    def who_prevents(
        self, image: MetadataImage, level: int, without: Collection[BrokerId], now: float
    ) -> dict[BrokerId, str]:
        """Return the members, except ``without``, that are not known to support ``level``, each with the reason."""
        reasons: dict[BrokerId, str] = {}
        for member in sorted({*image.brokers} - {*without}):
            report = self._current(image, member)
            if report is None or now - report.at > self._silence_s:
                reasons[member] = "does not answer"
            elif not report.levels.oldest <= level <= report.levels.newest:
                reasons[member] = f"runs a release that knows only level {report.levels}"
        return reasons

    def all_guarded(self, image: MetadataImage, without: Collection[BrokerId] = ()) -> bool:
        """Return whether no member, ignoring those in ``without``, can go back to a release below the cluster's level.

        These members must include a majority of the voters. Otherwise voters of an older release could elect a leader.
        """
        members, voters = {*image.brokers} - {*without}, self._voters()
        enough = 2 * sum(member in voters for member in members) > len(voters)
        return enough and all(self.is_guarded(image, member) for member in members)

    def is_guarded(self, image: MetadataImage, member: BrokerId) -> bool:
        """Return whether no release below the cluster's feature level can start on a member's data directory."""
        report = self._current(image, member)
        return report is not None and report.guarded_level >= image.feature_level

    def _current(self, image: MetadataImage, member: BrokerId) -> _Report | None:
        """Return a member's last report, or None if it has sent none since it restarted, maybe with another release."""
        report, broker = self._reports.get(member), image.brokers.get(member)
        return report if report is not None and broker and report.broker_epoch == broker.broker_epoch else None
