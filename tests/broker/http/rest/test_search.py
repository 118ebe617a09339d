"""Records are found from the newest back, by text, key, field and header."""

import json
from collections.abc import Iterator
from urllib.parse import quote

import pytest

from ottla.broker.http.rest import search
from ottla.broker.http.rest.search import read_terms
from ottla.client import sync
from ottla.client.consumer import ConsumerRecord
from ottla.client.testing import LocalCluster, cluster

from .requests import ask, refused

pytestmark = pytest.mark.slow

RECORD = ConsumerRecord(
    "orders",
    0,
    7,
    0,
    b"1042",
    b'{"id": 9007199254740993, "to": {"name": "Ada L."}, "tags": ["x", 1.10]}',
    (("h", b"v"),),
)


@pytest.mark.parametrize(
    ("find", "fits"),
    [
        ("ada", True),
        ('"Ada L."', True),
        ("Ada bob", False),
        ("key=1042", True),
        ("key=104", False),
        (".id=9007199254740993", True),
        (".id=9007199254740992", False),
        ('.to.name="Ada L."  1042', True),
        (".tags.1=1.10", True),
        (".tags.1=1.1", False),
        (".to=1", False),
        ("header:h=v", True),
        ("header:h=w", False),
    ],
)
def test_a_record_must_have_all_terms(find: str, fits: bool) -> None:
    terms = read_terms(find)
    assert terms(RECORD) is fits
    plain = RECORD._replace(headers=())
    assert terms.may_fit([None, plain.key], [None, plain.value], [(), ()]) >= terms(plain)
    assert read_terms("text")(RECORD._replace(value=None, key=None)) is False


@pytest.mark.parametrize(
    ("find", "value", "fits"),
    [
        ("müller", "MÜLLER".encode(), True),
        ("Müller", rb'{"name": "M\u00DCLLER"}', True),
        ("\U0001f600", rb'"\ud83d\ude00"', True),
        ("http://x/y", rb'"http:\/\/x\/y"', True),
        ("a<b", rb'"a\u003cb"', True),
        (r"\u00fc", rb'"\u00fc"', True),
        ("ü", b"\xff\xc3\xbc\\", True),
        ("ü", rb'"\\u00fc"', False),
        ("ü", rb'"\ud83d u"', False),
    ],
)
def test_text_is_found_in_any_letter_case_and_behind_the_escapes_of_json(find: str, value: bytes, fits: bool) -> None:
    terms = read_terms(find)
    assert (terms(RECORD._replace(value=value)), terms.may_fit([b"\\"], [value], [()])) == (fits, fits)


def test_an_element_of_an_array_is_found_by_its_index() -> None:
    assert read_terms(".0=tea")(RECORD._replace(value=b'["tea"]'))


def record(number: int) -> dict[str, object]:
    value = {"number": number, "state": "paid" if number % 1_000 == 7 else "open"}
    return {"value": {"data": value}, "partition": number % 3, "timestamp": 1_700_000_000_000 + number}


@pytest.fixture(scope="module")
def servers() -> Iterator[LocalCluster]:
    with cluster() as running:
        with sync.connect(running) as client:
            client.admin.create_topic("orders", partitions=3)
        ask(running, "/v1/topics/orders/records", "POST", [record(number) for number in range(3_000)])
        yield running


def found(servers: LocalCluster, find: str, more: str) -> tuple[list[int], dict[str, object]]:
    response = ask(servers, f"/v1/topics/orders/search?find={quote(find)}{more}")
    return [json.loads(record["value"]["data"])["number"] for record in response["records"]], response


def test_a_topic_is_searched_from_the_newest_record_back(servers: LocalCluster) -> None:
    numbers, response = found(servers, ".state=paid", "")
    assert (numbers, response["searched"], response["more"]) == ([2_007, 1_007, 7], 3_000, None)
    assert response["back_to"] == 1_700_000_000_000


def test_a_search_continues_where_it_stopped(servers: LocalCluster) -> None:
    numbers, more, searched = list[int](), "", 0
    while more is not None:
        some, response = found(servers, "paid", f"&limit=1&more={more}")
        numbers, more, searched = numbers + some, response["more"], searched + response["searched"]
    assert (numbers, searched) == ([2_007, 1_007, 7], 3_000)


def test_what_cannot_be_searched_is_refused(servers: LocalCluster) -> None:
    for query, output in (
        ("find=", "find has 0 characters"),
        ("find=a%20%22b", "cannot be read from"),
        ("find=a&more=9:1", "not from a response"),
        ("find=a&limit=0", "use 1 to 500"),
    ):
        status, reason = refused(servers, f"/v1/topics/orders/search?{query}")
        assert (status, output in reason) == (400, True), reason
    assert refused(servers, "/v1/topics/nothing/search?find=a")[0] == 404


def test_a_search_reads_no_record_twice_in_small_windows(
    servers: LocalCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(search, "WINDOW_BYTES", 2_000)
    numbers, response = found(servers, "number", "&limit=500&partition=1")
    assert len(numbers) == len(set(numbers)) == response["searched"]
    assert max(numbers) == 2_998
