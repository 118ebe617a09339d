"""Records are found from the newest back, by text, key, field and header."""

import json
import urllib.request
from collections.abc import Iterator
from typing import Any
from urllib.parse import quote

import pytest

from ottla.broker.http.rest import search
from ottla.broker.http.rest.search_terms import read_terms
from ottla.client import sync
from ottla.client.consumer import ConsumerRecord
from ottla.client.testing import LocalCluster, cluster
from tests.broker.http.event_stream import EVENTS, parsed

from .requests import ask, refused

pytestmark = pytest.mark.slow

RECORD = ConsumerRecord(
    "orders",
    0,
    7,
    0,
    b"1042",
    b'{"id": 9007199254740993, "to": {"name": "Ada L."}, "tags": ["x", 1.10], "http.status": 500, "http": 1}',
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
        (".tags[0]=x", True),
        (".http.status>=500", True),
        (".http=500", False),
        ("header:h=v", True),
        ("header:h=w", False),
        ("header:h!=w", True),
        ("header:other!=w", False),
        (".id>9007199254740992", True),
        (".id > 9007199254740993", False),
        (".id>=9007199254740993 .id<1e16", True),
        (".tags.1<=1.1", True),
        (".tags.1<1.1", False),
        (".tags.1<x", False),
        (".tags.0>5", False),
        (".to.name<B", True),
        (".to.name!=Bob", True),
        ('.to.name!="Ada L."', False),
        (".missing!=1", False),
        ("key>999", True),
        ("key!=1042", False),
        ('"name":"Ada L."', True),
        ('"name": "Ada L.", "id":9007199254740993', True),
        ('"name":"Ada"', False),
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


@pytest.mark.parametrize("key", ["änn".encode(), '"änn"'.encode(), rb'"\u00e4nn"'])
def test_a_key_is_found_as_text_and_as_a_json_string(key: bytes) -> None:
    finds = ("key=änn", 'key="änn"', "key>=änn", "key!=änn", "key=än")
    assert [read_terms(find)(RECORD._replace(key=key)) for find in finds] == [True, True, True, False, False]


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


def test_a_range_has_exactly_the_records_of_its_times_or_offsets(servers: LocalCluster) -> None:
    start_ms = 1_700_000_000_000
    times = [5_000, 1_000, 9_000, 2_000, 3_000, 500, 4_000]
    posted = [{"value": {"data": {"number": each}}, "timestamp": start_ms + each, "partition": 0} for each in times]
    ask(servers, "/v1/topics/unordered/records", "POST", posted)

    def listed(query: str) -> list[int]:
        records = ask(servers, f"/v1/topics/unordered/search?{query}")["records"]
        return [json.loads(each["value"]["data"])["number"] for each in records]

    assert listed("from=@2023-11-14T22:13:22Z&until=@2023-11-14T22:13:25Z") == [4_000, 3_000, 2_000]
    assert listed("find=.number>1000&from=1&until=4") == [9_000, 2_000]
    assert listed("find=number&from=@-1h") == []


def test_the_cursor_keeps_the_range(servers: LocalCluster) -> None:
    numbers, response = found(servers, "", "&from=@2023-11-14T22:13:21Z&until=@2023-11-14T22:13:22Z&limit=1")
    assert response["more"] is not None
    assert response["live"] is None
    while response["more"] is not None:
        some, response = found(servers, "", f"&more={response['more']}")
        numbers += some
    assert sorted(numbers) == list(range(1_000, 2_000))


@pytest.mark.parametrize("only", ["", "&partition=1"])
@pytest.mark.parametrize("read", ["search?find=paid", "records?page=first&from=-1", "records?page=first&from=start"])
def test_a_stream_continues_where_a_search_or_a_page_has_ended(servers: LocalCluster, read: str, only: str) -> None:
    name = f"live-{len(read)}-{len(only)}"
    ask(servers, "/v1/topics", "POST", {"topic": name, "partitions": 2})

    def write(*numbers: int) -> None:
        values = [{"number": each, "state": "paid" if each % 2 else "open"} for each in numbers]
        ask(servers, f"/v1/topics/{name}/records", "POST", [{"value": {"data": it}, "partition": 1} for it in values])

    def follow(query: str) -> Any:
        url = f"http://{next(iter(servers))}/v1/topics/{name}/records?after={live}{only}{query}"
        return urllib.request.urlopen(urllib.request.Request(url, headers=EVENTS))

    write(1, 2, 3)
    live = ask(servers, f"/v1/topics/{name}/{read}{only}")["live"]
    write(4, 5, 6)
    with follow("&limit=6") as plain, follow("&limit=3&find=.state=paid") as filtered:
        write(7, 8, 9)
        assert [each.data["value"]["data"]["number"] for each in parsed(plain.read().decode())] == [4, 5, 6, 7, 8, 9]
        assert [each.data["value"]["data"]["number"] for each in parsed(filtered.read().decode())] == [5, 7, 9]
    assert refused(servers, f"/v1/topics/{name}/records?after={live}")[0] == 400


def test_what_cannot_be_searched_is_refused(servers: LocalCluster) -> None:
    for query, output in (
        ("find=", "find has 0 characters"),
        ("find=a%20%22b", "cannot be read from"),
        ("find=a&more=9:1", "not from a response"),
        ("find=a&more=0:1~2~3~4~5~6", "not from a response"),
        ("find=%7B%22a%22:1%7D", "because of a quotation mark"),
        ("find=a&until=-5", "until is '-5'"),
        ("find=a&from=@-1h&until=@-2h", "is after until"),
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


@pytest.mark.parametrize("find", [".id=>5", ".id=<5", ".id<>5", ".tags[*]=x"])
def test_a_mistyped_term_is_refused(find: str) -> None:
    with pytest.raises(ValueError, match=r"no (operator|field)"):
        read_terms(find)
