"""Topic configs by which a topic refuses records without a schema, with the names and values of Confluent's."""

from collections.abc import Mapping

from .config_rules import ConfigRule

_PACKAGE = "io.confluent.kafka.serializers.subject."
BY_TOPIC = f"{_PACKAGE}TopicNameStrategy"
BY_RECORD = f"{_PACKAGE}RecordNameStrategy"
BY_BOTH = f"{_PACKAGE}TopicRecordNameStrategy"


def _rules(what: str) -> dict[str, ConfigRule]:
    strategies = (BY_TOPIC, BY_RECORD, BY_BOTH)
    return {
        f"confluent.{what}.schema.validation": ConfigRule(
            "boolean", "false", choices=("true", "false"), says=f"refuse records whose {what} has no registered schema"
        ),
        f"confluent.{what}.subject.name.strategy": ConfigRule(
            "string", BY_TOPIC, choices=strategies, says=f"how the subject with the schemas of {what}s is named"
        ),
    }


SCHEMA_CONFIGS: Mapping[str, ConfigRule] = {**_rules("key"), **_rules("value")}
