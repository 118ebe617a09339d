"""The topics of a Kafka cluster that belong to its provider or to Kafka Connect, and that a mirror leaves out.

A provider writes to its canary and metrics topics for as long as the cluster exists, so they are never quiet enough for
a promotion. Kafka Connect's default topics have the names of those of Ottla's Connect, which cannot use a read-only
copy.
"""

import re
from collections.abc import Collection

from ottla.common.connect_topics import OFFSETS_TOPIC
from ottla.common.messages import some_of
from ottla.protocol.mirror_state import MirrorState, Notice

from .settings import MirrorSettings

CONNECT_TOPICS = frozenset({"connect-configs", OFFSETS_TOPIC, "connect-status"})
_OF_PROVIDERS = re.compile(
    r"_.*canary.*|__?redpanda[._].*|__strimzi.*|strimzi\.cruisecontrol\..*|__(Kafka)?CruiseControl.*"
    r"|_confluent-(command|link-metadata|metrics|monitoring|telemetry-metrics)|_confluent_balancer_.*"
)


def is_of_provider(topic: str) -> bool:
    """Return whether a topic has the name of a known canary, or of a provider's metrics or state."""
    # ksqlDB's topics begin with an underscore too, and contain the names of users' queries.
    return _OF_PROVIDERS.fullmatch(topic) is not None and not topic.startswith("_confluent-ksql-")


def select_topics(
    settings: MirrorSettings, state: MirrorState, names: Collection[str]
) -> tuple[set[str], list[Notice]]:
    """Return which of the source's topics ``names`` the mirror copies, and notes about the system topics among them."""
    selected = settings.selected(names)
    if state.is_from_ottla:
        return selected, []
    unnamed = selected - settings.named(selected)
    providers = sorted(filter(is_of_provider, unnamed))
    # A copy that has begun continues, since workers may be about to move with it.
    connects = sorted((unnamed & CONNECT_TOPICS) - state.topics.keys() - state.promoted)
    selected = selected.difference(providers, connects)
    notices = []
    if providers:
        problem = f"These topics belong to Kafka's provider, and are not copied: {some_of(providers)}."
        notices.append(Notice(problem, f'To copy one, name it: topics = [".*", "{providers[0]}"]'))
    if connects:
        problem = (
            f"Kafka Connect's topics are not copied, since Ottla's Connect uses their names: {some_of(connects)}. "
            "Its source connectors would begin here without their offsets."
        )
        remedy = 'To move them with their offsets, set this before the last promotion: topics = [".*", "connect-.*"]'
        notices.append(Notice(problem, remedy))
    if OFFSETS_TOPIC in selected - state.promoted:
        problem = f"{OFFSETS_TOPIC} is a read-only copy of Kafka Connect's, so Ottla's connectors cannot write to it."
        notices.append(Notice(problem, "Run them in another worker group: ottla connect run FILE --group NAME"))
    return selected, [] if state.ended_ms else notices
