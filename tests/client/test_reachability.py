"""The SDK logs a wrong address once, and says nothing about it in a failover."""

from types import SimpleNamespace

import pytest

from ottla.client.cluster.reachability import FENCING_S, Reachability
from ottla.client.errors import OttlaError
from ottla.common.reasons import ErrorInfo, Reason
from ottla.protocol.addresses import Address
from ottla.protocol.metadata import BrokerEndpoint, MetadataResponse


@pytest.mark.parametrize(
    ("facts", "warnings"),
    [
        (set(), 0),
        ({"answered elsewhere"}, 1),
        ({"unknown name"}, 1),
        ({"unknown name", "answered elsewhere", "reached before"}, 0),
        ({"lasts", "reached before"}, 1),
        ({"lasts", "fenced"}, 0),
        ({"lasts", "no controller"}, 0),
        ({"lasts", "outage"}, 0),
    ],
)
def test_when_an_address_is_logged(facts: set[str], warnings: int, caplog: pytest.LogCaptureFixture) -> None:
    now_s = 100.0
    reachability = Reachability(SimpleNamespace(monotonic=lambda: now_s))
    broker = BrokerEndpoint(2, "n2", 7080, fenced="fenced" in facts)
    responder, leader = 2 if "answered elsewhere" in facts else 1, None if "no controller" in facts else 1
    metadata = MetadataResponse("c", 1, responder, leader, 1, (broker,), ())
    if "reached before" in facts:
        reachability.reached(Address("n2", 7080))
    for _ in range(3):
        info = ErrorInfo(Reason.NO_SUCH_HOST) if "unknown name" in facts else None
        reachability.failed(broker, OttlaError("no such host" if info else "connection refused", info=info), metadata)
        now_s += FENCING_S if "lasts" in facts else 1
        if "outage" not in facts:
            reachability.cluster_answered()
    assert caplog.text.count("n2 advertises n2:7080") == warnings
    assert ("http.external" in caplog.text) == (warnings > 0 and "reached before" not in facts)
