"""The length of clients' pauses, and the quota that applies to each client."""

import random
from itertools import product

import pytest

from ottla.broker.security import quotas as meter_module
from ottla.broker.security.quotas import BURST_S, IDLE_S, Allowance, QuotaManager, quota_of
from ottla.raft.metadata.image import QuotaEntity

PRODUCE = "producer_byte_rate"


def test_a_pause_lasts_until_the_average_is_the_quota() -> None:
    allowance = Allowance(100, 0.0)
    assert allowance.use(1_000, 100, 0.0) == 0, "the burst"
    rate = (1_000 + 500) / BURST_S
    assert allowance.use(500, 100, 0.0) == pytest.approx((rate - 100) / 100 * BURST_S), "Kafka's formula"
    assert allowance.use(0, 100, 3.0) == pytest.approx(2.0)
    assert allowance.use(0, 100, 5.0) == 0
    assert allowance.use(100, 200, 5.0) == pytest.approx(0.5), "another quota counts at once"


@pytest.mark.parametrize("seed", range(5))
def test_a_client_that_honours_the_throttle_time_gets_exactly_the_quota(seed: int) -> None:
    rng = random.Random(seed)
    limit, now_s, used = rng.uniform(1, 1e6), 0.0, 0.0
    allowance = Allowance(limit, now_s)
    while now_s < 10_000:
        amount = rng.uniform(0, 30 * limit)
        pause_s = allowance.use(amount, limit, now_s)
        used += amount
        assert used <= limit * (now_s + pause_s + BURST_S) * (1 + 1e-9)
        now_s += pause_s
    assert used >= limit * (now_s - BURST_S) * (1 - 1e-9), "it need not pause longer"


def test_the_first_quota_that_is_set_counts() -> None:
    order: list[QuotaEntity] = [
        (("client-id", "c"), ("user", "u")),
        (("client-id", ""), ("user", "u")),
        (("user", "u"),),
        (("client-id", "c"), ("user", "")),
        (("client-id", ""), ("user", "")),
        (("user", ""),),
        (("client-id", "c"),),
        (("client-id", ""),),
    ]
    quotas = {entity: {PRODUCE: float(place)} for place, entity in enumerate(order)}
    shares = [("u", "c"), ("u", "c"), ("u", None), ("u", "c"), ("u", "c"), ("u", None), (None, "c"), (None, "c")]
    for place, entity in enumerate(order):
        assert quota_of(quotas, PRODUCE, "u", "c") == (float(place), *shares[place])
        assert quota_of(quotas, "consumer_byte_rate", "u", "c") is None
        del quotas[entity]
    assert quota_of(quotas, PRODUCE, "u", "c") is None


def test_clients_share_an_allowance_or_have_their_own() -> None:
    meter = QuotaManager()
    assert not meter.is_set
    meter.change({(("user", "u"),): {PRODUCE: 1.0}, (("client-id", ""), ("user", "")): {PRODUCE: 1.0}})
    assert (meter.is_set, meter.counts_time) == (True, False)
    pauses = {(user, client): meter.use(PRODUCE, user, client, 6.0, 0.0) for user, client in product("uv", "ab")}
    assert pauses == {("u", "a"): 0, ("u", "b"): 2.0, ("v", "a"): 0, ("v", "b"): 0}
    meter.change({(("user", "u"),): {"request_percentage": 50.0}})
    assert meter.use(PRODUCE, "u", "a", 1e9, 0.0) == 0
    assert meter.counts_time
    meter.change({})
    assert not meter.is_set


def test_each_address_has_its_connections() -> None:
    meter = QuotaManager()
    meter.change({(("ip", ""),): {"connection_creation_rate": 0.1}, (("ip", "h"),): {"connection_creation_rate": 1.0}})
    assert [meter.connect("g", 0.0) for _ in range(2)] == [0, pytest.approx(10.0)]
    assert [meter.connect("h", 0.0) for _ in range(11)] == [0.0] * 10 + [1.0]


def test_what_is_remembered_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(meter_module, "KNOWN_MAX", 3)
    meter = QuotaManager()
    meter.change({(("user", ""),): {PRODUCE: 1.0}})
    for user in "abcd":
        meter.use(PRODUCE, user, "", 20.0, 0.0)
    assert meter.use(PRODUCE, "a", "", 0.0, 0.0) == 0, "forgotten, since it was seen first"
    assert meter.use(PRODUCE, "d", "", 0.0, 0.0) == 10.0
    meter.use(PRODUCE, "x", "", 0.0, IDLE_S)
    assert len(meter._allowances) == 1
