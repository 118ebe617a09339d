"""An argument of one kind has the same forms everywhere in the SDK."""

import dataclasses
import inspect
import re
from datetime import timedelta
from unittest import mock

import pytest

import ottla.client as ottla
from ottla.client import sync
from ottla.client.testing import cluster
from ottla.protocol.addresses import Address
from ottla.protocol.error_codes import ErrorCode
from tests.helpers.nobody import NOBODY
from tools.reference_pages import _internal_names

FORMS = [90, 90.0, "90s", "1.5m", timedelta(seconds=90)]
IS_DURATION = re.compile(r".*_s|max_wait|(?!timestamps?_|time_).*_ms").fullmatch
OPTIONS = [
    (kind, field.name)
    for kind in (ottla.ConsumerOptions, ottla.GroupOptions, ottla.ProducerOptions)
    for field in dataclasses.fields(kind)
    if IS_DURATION(field.name)
]


def public_functions(module):
    for name in module.__all__:
        thing = getattr(module, name)
        if inspect.isfunction(thing) or thing is ottla.Retry:
            yield name, thing
        for method, function in inspect.getmembers(thing, inspect.isfunction) if inspect.isclass(thing) else ():
            if not method.startswith("_") and method not in _internal_names(thing):
                yield f"{name}.{method}", function


@pytest.mark.parametrize("module", [ottla, sync])
def test_each_duration_of_a_public_function_is_declared_with_all_forms(module):
    found = {
        f"{name}({parameter.name})": str(parameter.annotation)
        for name, function in public_functions(module)
        for parameter in inspect.signature(function).parameters.values()
        if IS_DURATION(parameter.name)
    }
    assert {"Queue.run(grace_s)", "Producer.send(delay_s)", "Admin.set_queue(lock_s)"} <= found.keys()
    assert not {name for name, kind in found.items() if not re.search(r"Duration|timedelta \| str", kind)}


@pytest.mark.parametrize(("kind", "name"), OPTIONS)
def test_options_convert_durations_to_their_unit(kind, name):
    for form in FORMS[2:]:
        assert getattr(kind(**{name: form}), name) == (90_000 if name.endswith("_ms") else 90)
    with pytest.raises(ottla.ConfigError, match=name):
        kind(**{name: "90"})


@pytest.fixture(scope="module")
def client():
    with cluster(num_partitions=1) as servers, sync.connect(servers) as connected:
        yield connected


@pytest.mark.slow
def test_calls_accept_all_forms_of_durations(client):
    for number, form in enumerate(FORMS):
        name = f"durations-{number}"
        with client.transaction(name, timeout_s=form) as transaction:
            transaction.send(name, b"")
            transaction.send(name, b"", delay_s=form)
        client.producer().close(timeout_s=form)
        with client.consumer(name) as consumer:
            assert consumer.poll(form).offset == 0
            [record] = next(consumer.batches(1, form))
        assert abs(int(record.headers[0][1]) - record.timestamp_ms - 90_000) < 60_000
        client.admin.set_queue(name, retry_s=(form, form), lock_s=form / 3 if not isinstance(form, str) else "30s")
        with client.queue(name, group=name) as queue:
            queue.take().retry(delay_s=form)
            queue.stop(grace_s=form)
        ottla.Retry(delay_s=form)


def test_headers_accept_text(client):
    headers = {"text": "é", "bytes": b"x", "none": None}
    with client.producer() as producer:
        producer.send("headers", b"", headers=headers)
        producer.send_nowait("headers", b"", headers=list(headers.items()))
        producer.send_columns("headers", [b""], headers=[headers])
    with client.consumer("headers") as consumer:
        found = [record.headers for record in consumer.read_to_end()]
    assert found == [(("text", "é".encode()), ("bytes", b"x"), ("none", None))] * 3


@pytest.mark.slow
def test_a_topic_may_exist(client):
    for partitions in (2, 2, None):
        assert len(client.admin.create_topic("twice", partitions, exist_ok=True).partitions) == 2
    with pytest.raises(ottla.TopicExists):
        client.admin.create_topic("twice")
    refused = ottla.NotAuthorized(ErrorCode.TOPIC_AUTHORIZATION_FAILED, "may not create")
    with mock.patch.object(ottla.Admin, "_change", side_effect=refused):
        assert client.admin.create_topic("twice", exist_ok=True).name == "twice"
        with pytest.raises(ottla.NotAuthorized):
            client.admin.create_topic("missing", exist_ok=True)


def test_the_environment_has_the_default_servers(monkeypatch):
    given = []
    monkeypatch.setattr("ottla.client.client.Cluster", lambda addresses, **_: given.append(addresses) or mock.Mock())
    monkeypatch.setenv("OTTLA_SERVERS", "127.0.0.1:1,127.0.0.1:2")
    ottla.connect(), sync.connect(), ottla.connect(NOBODY)
    monkeypatch.delenv("OTTLA_SERVERS")
    ottla.connect()
    assert given[0] == given[1] == (Address("127.0.0.1", 1), Address("127.0.0.1", 2)) != given[2]
    assert given[3] == (Address("127.0.0.1", 7080),)
