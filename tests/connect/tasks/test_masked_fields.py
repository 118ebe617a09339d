"""A masked or dropped field reaches no topic, log or error message, whatever fails before or after the mask."""

import json
import logging
import traceback
from dataclasses import replace

import pytest

from ottla.client import ConfigError
from ottla.connect import Bad, Record, Sink, Source, dead_letters
from ottla.connect.configuration import check_connector
from ottla.connect.kafka_transforms.chain import chosen_transforms
from ottla.connect.model import up_to
from ottla.connect.tasks.dead_letters import dead_letter_topic, write_dead_letters
from ottla.connect.tasks.sink.transformed import SinkTransforms
from ottla.connect.tasks.transforms import MisspelledField, chain, masked_input_fields

from . import harness
from .harness import dead, drain, of, retried, running, send, stored

client, name, servers = harness.client, harness.name, harness.servers

MARKER = "4111-secret"
GOOD, ODD = {"n": "1", "card": "7"}, {"n": "odd", "card": MARKER}


def built_in(kind, **options):
    settings = {f"transforms.{kind}.{key}": value for key, value in (options | {"type": f"{kind}$Value"}).items()}
    return chosen_transforms([kind], settings)[0]


def masking(record):
    return replace(record, value=record.json | {"card": "*"})


def quoting(record):
    if record.json["n"] == "odd":
        raise ValueError(record.value)
    return record


def unreachable(record):
    if record.json["n"] == "odd":
        raise OSError(record.value)
    return record


def failing_mask(record):
    return masking(quoting(record))


failing_mask.hides = True
MASKS = {
    "MaskField": built_in("MaskField", fields="card"),
    "ReplaceField": built_in("ReplaceField", exclude="card"),
    "function": masking,
}
CAST = built_in("Cast", spec="card:int32")
FAILING = {
    "Cast": built_in("Cast", spec="n:int32"),
    "TimestampConverter": built_in("TimestampConverter", field="n", format="yyyy", **{"target.type": "unix"}),
    "function": quoting,
    "OSError": unreachable,
}
CHAINS = {
    "a function that masks": [failing_mask],
    "a mask of a renamed field": [
        FAILING["Cast"],
        built_in("ReplaceField", renames="card:c"),
        built_in("MaskField", fields="c"),
    ],
    **{f"{mask}, then {step}": [MASKS[mask], FAILING[step]] for mask in MASKS for step in FAILING},
    **{f"{step}, then {mask}": [FAILING[step], MASKS[mask]] for mask in MASKS for step in FAILING},
    **{f"Cast of the field, then {mask}": [CAST, MASKS[mask]] for mask in MASKS},
}


class Refusing(Sink):
    """Fails at the odd record, with an error that quotes it."""

    def __init__(self, make_error=Bad):
        self._make_error = make_error

    async def write(self, batch):
        for record in batch:
            if b"odd" in record.value:
                raise self._make_error(record, repr(record))


def yielding(name, records, *transforms):
    class Fixed(Source):
        async def read(self, unit, position):
            if position is None:
                yield up_to(records, 1)

    return of(name, Fixed())._replace(transforms=list(transforms))


async def traces(client, configured, caplog, *topics):
    """Run a connector until it is idle or fails, and return its error, its log and these topics as one text."""
    caplog.set_level(logging.DEBUG, "ottla.connect")
    found = []
    try:
        await drain(client, configured)
    except (ConfigError, OSError) as error:
        found = traceback.format_exception(error)
    for topic in {each.name for each in await client.admin.list_topics()} & {
        *topics,
        dead_letter_topic(configured.name),
    }:
        found += map(repr, await stored(client, topic))
    assert "__connect.errors" in str(found) or "Traceback" in str(found), "nothing has failed"
    return f"{found} {caplog.text}"


async def fill(client, name):
    await client.admin.create_topic(name, partitions=1)
    await send(client, name, json.dumps(ODD).encode(), json.dumps(GOOD).encode())


@pytest.mark.parametrize("steps", CHAINS.values(), ids=CHAINS)
async def test_a_failing_transform_reveals_no_masked_field(steps, client, name, caplog):
    await fill(client, name)
    sink = of(name, Refusing())._replace(transforms=steps)
    assert MARKER not in await traces(client, sink, caplog)
    source = yielding(f"{name}-out", [Record(f"{name}-out", json.dumps(ODD))], *steps)
    assert MARKER not in await traces(client, source, caplog, source.name, "connect-offsets")


@pytest.mark.parametrize("mask", MASKS.values(), ids=MASKS)
@pytest.mark.parametrize(("error", "tolerance"), [(Bad, "all"), (ValueError, "all"), (Bad, "none")])
async def test_a_failing_sink_reveals_no_masked_field(mask, error, tolerance, client, name, caplog):
    await fill(client, name)
    sink = Refusing(error)
    sink.errors_tolerance = tolerance
    assert MARKER not in await traces(client, of(name, sink)._replace(transforms=[mask]), caplog)


@pytest.mark.parametrize("mask", MASKS.values(), ids=MASKS)
async def test_a_source_stops_at_input_that_cannot_be_masked(mask, client, name):
    line = Bad(Record(name, f"odd,{MARKER}"), f"cannot parse {MARKER}")
    source = yielding(name, [Record(name, GOOD, position=0), line], mask)
    with pytest.raises(ConfigError, match="could reveal masked fields") as stop:
        await drain(client, source)
    assert MARKER not in "".join(traceback.format_exception(stop.value))
    assert (len(await stored(client, name)), await dead(client, name)) == (1, [])


async def test_a_retry_of_a_source_resumes_at_the_failed_transform(client, name):
    def hashing(record):
        return replace(record, value=ODD | {"card": len(record.json["card"])})

    def failing(record):
        raise ValueError("not yet")

    source = yielding(name, [Record(name, ODD)], hashing, failing)
    await drain(client, source)
    for transforms, written in (([failing], 0), ([hashing, lambda record: record], 1)):
        waiting = await dead_letters.waiting_dead_letters(client, name)
        assert (await dead_letters.retry(client, name, waiting, source._replace(transforms=transforms)))[0] == written
    assert json.loads((await stored(client, name))[-1].value) == {"n": "odd", "card": len(MARKER)}


async def test_a_mask_is_applied_to_a_record_that_fails_before_it(client, name):
    source = yielding(name, [Record(name, ODD)], FAILING["Cast"], MASKS["MaskField"])
    await drain(client, source)
    assert list(map(json.loads, await dead(client, name))) == [{"n": "odd", "card": ""}]


async def test_a_retry_of_a_sink_reads_the_original_from_its_topic(client, name):
    await fill(client, name)
    await drain(client, of(name, Refusing())._replace(transforms=[masking]))
    assert await retried(client, name) == (1, {})
    assert json.loads((await stored(client, name))[-1].value) == ODD


async def test_a_retry_writes_nothing_for_a_reference_to_a_deleted_record(client, name):
    await fill(client, name)
    bad = Bad(Record(name, json.dumps(ODD).encode(), timestamp_ms=1, partition=0, offset=0), "refused")
    bad.withheld = SinkTransforms(Sink(), chain([masking])).withheld(bad.record)
    await write_dead_letters(client, name, [bad])
    assert await retried(client, name) == (0, {None: dead_letters.NOT_KEPT})


FILES = {
    "a.jsonl": (f'{{"card":"1"}}\n\n{{"card":"2"}}\n{{"card":"{MARKER}\n{{"card":"3"}}\n', 4),
    "a.csv": (f"n,card\n1,1\n2,2\n3,3\n4,{MARKER},x\n", 5),
}


@pytest.mark.parametrize("file", FILES)
async def test_a_source_names_the_line_that_it_cannot_mask_and_how_to_continue(file, client, name, tmp_path, caplog):
    text, line = FILES[file]
    (tmp_path / file).write_text(text)
    settings = {"use": "files-source", "files": [str(tmp_path / file)], "topic": name, "transforms": ["m"]}
    settings |= {"transforms.m.type": "MaskField$Value", "transforms.m.fields": "card"}
    with pytest.raises(ConfigError, match=f"line {line} of {tmp_path / file} cannot") as stop:
        async with running(client, check_connector(name, settings)) as (_, until):
            await until(lambda: False)
    assert 'errors.tolerance = "discard"' in stop.value.hint
    async with running(client, check_connector(name, settings | {"errors.tolerance": "discard"})) as (task, until):
        await until(lambda: task.dead_letters and task.is_idle)
    (letter,) = await dead_letters.waiting_dead_letters(client, name)
    assert letter.error.startswith(file)
    assert MARKER not in f"{letter} {stop.value} {caplog.text}"
    assert await retried(client, name) == (0, {None: dead_letters.NOT_KEPT})
    assert len(await stored(client, name)) == 3


@pytest.mark.parametrize("mask", MASKS)
async def test_a_message_that_cannot_be_masked_is_named_by_its_key_unless_that_may_be_masked(mask, client, name):
    source = yielding(name, [Bad(Record(name, MARKER.encode(), "sensors/7"), "no text")], MASKS[mask])
    with pytest.raises(ConfigError, match="could reveal") as stop:
        await drain(client, source)
    assert ("sensors/7" in str(stop.value)) == (mask != "function")


# --- the names of fields ----------------------------------------------------------------------------------------------

PERSON = {"card": 1, "cardNumber": 2, "address": {"zip": 3}, "county": 4, "tokens": 5, "line21": 6, "_id": 7, "sn": 8}


@pytest.mark.parametrize(("kind", "setting"), [("MaskField", "fields"), ("ReplaceField", "exclude")])
def test_only_a_name_that_must_be_wrong_is_refused(kind, setting):
    def applied(names):
        return chain([built_in(kind, **{setting: names})])(Record("t", PERSON))[0].value

    for wrong in ("Card", "crad", "card_number", "cardNumbr", "adress", "address.zip"):
        with pytest.raises(MisspelledField, match=f"names {wrong}, but"):
            applied(wrong)
        assert applied(f"{wrong}?") == PERSON
    assert applied("country,token,line12,id,ssn,cart,address.city") == PERSON
    assert not applied("Card,card?").get("card")


def test_the_name_of_a_header_is_checked():
    settings = {"transforms.d.type": "DropHeaders", "transforms.d.headers": "Authorization"}
    with pytest.raises(MisspelledField, match="has authorization instead"):
        chain(chosen_transforms(["d"], settings))(Record("t", headers=(("authorization", b"x"),)))


async def test_a_misspelled_mask_stops_a_connector_before_it_writes(client, name):
    await fill(client, name)
    mask, sink, out = built_in("MaskField", fields="Card"), harness.Appending(), f"{name}-out"
    await client.admin.create_topic(out, partitions=1)
    for connector in (of(name, sink)._replace(transforms=[mask]), yielding(out, [Record(out, ODD)], mask)):
        with pytest.raises(ConfigError, match="names Card, but a record has card instead"):
            await drain(client, connector)
        assert await dead(client, connector.name) == []
    assert sink.values == await stored(client, out) == []


def test_a_source_checks_only_the_masked_fields_that_must_come_from_it():
    first, later = built_in("MaskField", fields="a,b?"), built_in("ReplaceField", exclude="c")
    assert masked_input_fields([first, CAST, later]) == {"a": "MaskField", "c": "ReplaceField"}
    for between in (masking, built_in("Flatten"), built_in("ReplaceField", renames="x:c")):
        assert masked_input_fields([first, between, later]) == {"a": "MaskField"}
