"""The configs of topics that have owners, and of those that earlier releases and Java's Kafka Streams create."""

from types import SimpleNamespace

COMPACT = {"cleanup.policy": "compact"}
ANY_TIME = dict.fromkeys(("message.timestamp.after.max.ms", "message.timestamp.before.max.ms"), str(2**63 - 1))
OLD_REGISTRY = {**COMPACT, "max.message.bytes": str(16 << 20)}
OLD_CHANGELOG = {**COMPACT, "message.timestamp.type": "CreateTime", **ANY_TIME}
JAVA_CHANGELOG = {**COMPACT, "message.timestamp.type": "CreateTime"}
JAVA_REPARTITION = {"retention.ms": "-1", "segment.bytes": "52428800", "message.timestamp.type": "CreateTime"}


def of_streams(app: str, topic: str) -> dict[str, str]:
    """Return the config that makes a topic an application's, in the role that its name suggests."""
    return {"owner": f"streams:{app}:{topic.rpartition('-')[2].replace('roster', 'registry')}"}


def described(configs: dict[str, dict[str, str]], partitions: dict[str, int] | None = None) -> dict:
    """Return topics with these configs, as ``owner_of`` takes them."""
    return {
        name: SimpleNamespace(name=name, configs=each, partitions=range((partitions or {}).get(name, 1)))
        for name, each in configs.items()
    }
