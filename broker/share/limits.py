"""Resolves a share group's limits and timeouts from the group's configs and the node's settings. No I/O."""

from collections.abc import Mapping
from typing import NamedTuple

import msgspec

from ottla.common.dead_letters import PER_TOPIC_CONFIG, TOPIC_CONFIG
from ottla.protocol.config_rules import canonical
from ottla.protocol.group_configs import NEWEST_GROUP_CONFIGS
from ottla.protocol.jobs import PAUSED_KEYS, paused_key

from ..settings import Settings


class KeyLimits(NamedTuple):
    """The limits of each key in one topic. 0 means no limit."""

    ordered: bool = False
    running_max: int = 0
    rate: float = 0.0
    paused: frozenset[bytes] = frozenset()


class ShareLimits(msgspec.Struct, frozen=True, kw_only=True):
    """The delivery limits of a share group. Times are seconds.

    A record is delivered up to ``attempts_max`` times, each time locked for ``lock_s``. ``locks_max`` limits the
    acquired records of one partition. The backoff before a further attempt doubles from ``retry_s`` to ``retry_s_max``.
    The group begins to read a topic at ``start``; see ``protocol.share_starts``. Dead records go to their own topic's
    ``dlq.`` topic with ``dead_letters_per_topic``, or else to ``dead_letter_topic``, or else nowhere.

    No records of the ``paused`` topics are delivered. An ``ordered`` group gets one record
    of a key at a time. ``rate`` limits the records per second of the whole group, unless it is 0. ``key_concurrency``
    and ``key_rate`` likewise limit each key, and ``paused_keys`` has pairs of a topic and a key's name.
    """

    lock_s: float = 30.0
    attempts_max: int = 5
    locks_max: int = 2_000
    retry_s: float = 0.0
    retry_s_max: float = 0.0
    release_on_disconnect: bool = False
    isolation_committed: bool = True
    start: str = "latest"
    dead_letter_topic: str = ""
    dead_letters_per_topic: bool = False
    copy_dead_records: bool = True
    renew_enabled: bool = True
    paused: frozenset[str] = frozenset()
    ordered: bool = False
    rate: float = 0.0
    key_concurrency: int = 0
    key_rate: float = 0.0
    paused_keys: frozenset[tuple[str, bytes]] = frozenset()

    def of_keys(self, topic: str) -> KeyLimits:
        paused = frozenset(name for each, name in self.paused_keys if each == topic)
        return KeyLimits(self.ordered, 1 if self.ordered else self.key_concurrency, self.key_rate, paused)


def value_for_all_groups(settings: Settings, name: str) -> str:
    """Return the node's default for the group config ``name``, which applies to groups that do not set it.

    The node's setting for ``share.x.ms`` is ``group.share.x.ms``. Without such a setting, the config's default applies.
    """
    return str(getattr(settings, f"group_{name.replace('.', '_')}", NEWEST_GROUP_CONFIGS[name].default))


def share_limits(configs: Mapping[str, str], settings: Settings) -> ShareLimits:
    """Return the limits of a group. ``configs`` are those set on the group, from the image's ``group_configs``."""

    def text(name: str) -> str:
        if name in configs:  # level 2 has stored blanks around some values
            return canonical(NEWEST_GROUP_CONFIGS[name], configs[name])
        return value_for_all_groups(settings, name)

    def seconds(name: str) -> float:
        return int(text(name)) / 1000

    retry_s = seconds("share.retry.delay.ms")
    return ShareLimits(
        lock_s=seconds("share.record.lock.duration.ms"),
        attempts_max=int(text("share.delivery.count.limit")),
        locks_max=int(text("share.partition.max.record.locks")),
        retry_s=retry_s,
        retry_s_max=max(retry_s, seconds("share.retry.delay.max.ms")),
        release_on_disconnect=text("share.release.on.disconnect") == "true",
        isolation_committed=text("share.isolation.level") == "read_committed",
        start=text("share.auto.offset.reset"),
        dead_letter_topic=text(TOPIC_CONFIG),
        dead_letters_per_topic=text(PER_TOPIC_CONFIG) == "true",
        copy_dead_records=text("errors.deadletterqueue.copy.record.enable") == "true",
        paused=frozenset(filter(None, text("share.paused.topics").split(","))),
        renew_enabled=text("share.renew.acknowledge.enable") == "true",
        ordered=text("share.key.ordering.enable") == "true",
        rate=float(text("share.delivery.rate.limit")),
        key_concurrency=int(text("share.key.concurrency.limit")),
        key_rate=float(text("share.key.rate.limit")),
        paused_keys=frozenset(map(paused_key, filter(None, text(PAUSED_KEYS).split(",")))),
    )
