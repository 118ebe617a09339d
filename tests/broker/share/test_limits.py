from types import SimpleNamespace

import pytest

from ottla.broker.coordinator.group.decision import GroupLimits, describe_configs, limits_with
from ottla.broker.settings import Settings
from ottla.broker.share.limits import ShareLimits, share_limits
from ottla.broker.share.record_states import AcknowledgeType
from ottla.broker.share.share_partition_manager import AcknowledgementBatch, acknowledge
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.group_configs import group_configs_at

pytestmark = pytest.mark.slow


def test_without_configs_and_settings_the_defaults_apply() -> None:
    assert share_limits({}, Settings()) == ShareLimits()


def test_each_config_of_the_group_has_its_effect() -> None:
    own = {
        "errors.deadletterqueue.copy.record.enable": "false",
        "errors.deadletterqueue.topic.name": "dlq.jobs",
        "share.auto.offset.reset": "earliest",
        "share.delivery.count.limit": "7",
        "share.isolation.level": "read_uncommitted",
        "share.partition.max.record.locks": "10",
        "share.record.lock.duration.ms": "1500",
        "share.release.on.disconnect": "true",
        "share.renew.acknowledge.enable": "false",
        "share.retry.delay.max.ms": "600000",
        "share.retry.delay.ms": "1000",
    }
    assert share_limits(own, Settings()) == ShareLimits(
        lock_s=1.5,
        attempts_max=7,
        locks_max=10,
        retry_s=1.0,
        retry_s_max=600.0,
        release_on_disconnect=True,
        isolation_committed=False,
        start="earliest",
        dead_letter_topic="dlq.jobs",
        copy_dead_records=False,
        renew_enabled=False,
    )
    own["share.paused.topics"] = "jobs,mails"
    assert share_limits(own, Settings()).paused == {"jobs", "mails"}
    of_members = {"share.heartbeat.interval.ms", "share.session.timeout.ms"}
    assert own.keys() | of_members == {
        name for name in group_configs_at(2) if not name.startswith(("consumer", "streams"))
    }


def test_a_limit_below_the_first_delay_does_not_shorten_it() -> None:
    assert share_limits({"share.retry.delay.ms": "5000"}, Settings()).retry_s_max == 5


def test_a_setting_of_the_node_counts_for_groups_that_have_no_value_of_their_own() -> None:
    settings = Settings(group_share_record_lock_duration_ms=9_000, group_share_delivery_count_limit=3)
    limits = share_limits({"share.delivery.count.limit": "4"}, settings)
    assert (limits.lock_s, limits.attempts_max) == (9, 4)
    described = {entry.name: (entry.value, entry.source) for entry in describe_configs({}, settings, 3)}
    assert described["share.record.lock.duration.ms"] == ("9000", "default")
    assert described["share.isolation.level"] == ("read_committed", "default")


def test_configs_of_records_do_not_change_the_limits_of_members() -> None:
    limits = limits_with(GroupLimits(), {"share.retry.delay.ms": "1", "share.session.timeout.ms": "60000"})
    assert limits == GroupLimits(share_session_s=60)


def test_a_forbidden_renewal_of_a_kafka_client_gets_the_code_of_kafka() -> None:
    share_partition = SimpleNamespace(in_flight=object(), made_ms=1, limits=lambda: ShareLimits(renew_enabled=False))
    renewal = AcknowledgementBatch(None, 0, 0, AcknowledgeType.RENEW, member="member")
    assert acknowledge(share_partition, renewal, clock=None) is ErrorCode.INVALID_RECORD_STATE
