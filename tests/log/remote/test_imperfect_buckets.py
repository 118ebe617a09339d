"""Nodes, backups and the object sink with a bucket that is slow, lacks a request, or refuses keys."""

import asyncio
import base64
import re
from contextlib import ExitStack, asynccontextmanager
from functools import partial
from itertools import count

import pytest
from aiohttp import web

from ottla.backup import object_store
from ottla.broker.config import load_settings
from ottla.broker.remote import store_client
from ottla.client.errors import OttlaError
from ottla.common.clock import SystemClock
from ottla.common.randomness import SystemRandomSource
from ottla.connect import DestinationError, Record
from ottla.connect.checkpoints import Checkpoint, CheckpointUpdate
from ottla.connect.model import Batch
from ottla.connect.settings import configured
from ottla.log.environment.storage import SystemStorage
from ottla.objects.access import read_keys
from ottla.objects.store import AccessDenied, ObjectMissing, StoreError

pytest.importorskip("obstore", reason="obstore is not installed")

from ottla.connect.connectors.objects import ObjectSink
from ottla.objects import bucket_store

URL = "s3://events/ottla"
PARTITIONS = count()
USERS = ["node", "backup", "sink"]


def refusal(status, code):
    """Return an error in Amazon's form, which has two lines."""
    error = f"<Error><Code>{code}</Code><Message>Why.</Message><HostId>{'x' * 600}</HostId></Error>"
    return web.Response(status=status, text=f'<?xml version="1.0" encoding="UTF-8"?>\n{error}')


async def write_record(sink, data=b"x"):
    """Write the first record of a new partition."""
    batch = Batch([Record("t", data, partition=(partition := next(PARTITIONS)), offset=0)])
    batch.checkpoints = [CheckpointUpdate(None, Checkpoint("t", partition, 1))]
    await sink.write(batch)


class Server:
    """It takes writes and deletions, and has no object. ``refused`` has a status and a code by method."""

    def __init__(self, key_file):
        self.key_file, self.endpoint, self.refused, self.requests = key_file, "", {}, []
        self.write_keys("first-id")

    def write_keys(self, key_id):
        self.key_file.write_text(f"aws_access_key_id={key_id}\naws_secret_access_key=dummy-secret\n")

    async def respond(self, request):
        while await request.content.readany():
            pass
        if {"list-type", "comp"} & {*request.query} and "GET" not in self.refused:  # a sink looks for its last object
            return web.Response(text="<Result><Blobs/></Result>")
        self.requests.append(request)
        if request.method in self.refused:
            return refusal(*self.refused[request.method])
        if request.method == "POST":
            return web.Response(text="<DeleteResult><Deleted><Key>a</Key></Deleted></DeleteResult>")
        if request.method in ("PUT", "DELETE") and not request.path.endswith("missing"):
            return web.Response(headers={"ETag": '"1"'})
        return refusal(404, "NoSuchKey")

    def last_login(self):
        headers = self.requests[-1].headers
        return re.search("Credential=([^/]*)", headers["Authorization"])[1], headers.get("x-amz-security-token")

    def paths(self, method):
        return sorted(each.path.rpartition("/")[2] for each in self.requests if each.method == method)

    def store(self):
        given = {"url": URL, "endpoint": self.endpoint, "key.file": str(self.key_file)}
        settings = load_settings({f"remote.storage.{name}": value for name, value in given.items()})
        return store_client.open_store(ExitStack(), settings, SystemStorage(), SystemClock(), SystemRandomSource())

    async def writer(self, user):
        """Return a function that writes one object."""
        if user == "node":
            store = self.store()
            return lambda data=b"x": store.create("a", [data])
        if user == "backup":
            location = object_store.open_store(URL, object_store.StoreAccess(self.endpoint, "", self.key_file))
            return lambda data=b"x": location.write("a", [data])
        names = ("aws_access_key_id", "aws_secret_access_key")
        credentials = " ".join(f"{name}=${{file:{self.key_file}:{name}}}" for name in names)
        sink = configured(ObjectSink, {"url": URL, "endpoint": self.endpoint, "credentials": credentials})
        await sink.open()
        return partial(write_record, sink)


@asynccontextmanager
async def serving(key_file):
    made = Server(key_file)
    await (runner := web.ServerRunner(web.Server(made.respond))).setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    made.endpoint = f"http://127.0.0.1:{runner.addresses[0][1]}"
    try:
        yield made
    finally:
        await runner.cleanup()


@pytest.fixture
async def server(tmp_path, monkeypatch):
    monkeypatch.setattr(object_store, "PAUSE_S", 0)
    async with serving(tmp_path / "keys") as made:
        yield made


# --- errors -----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("user", USERS)
@pytest.mark.parametrize(("status", "code"), [(400, "ExpiredToken"), (403, "AccessDenied"), (404, "NoSuchBucket")])
async def test_an_error_is_one_line_with_the_code_of_the_store(server, user, status, code):
    server.refused["PUT"] = status, code
    with pytest.raises((StoreError, OttlaError, DestinationError), match=rf"\A.*{code}: Why\. .*{status}.*\Z"):
        await (await server.writer(user))()


async def test_the_code_is_that_of_the_store_or_the_status(server):
    server.refused["GET"] = 403, "InvalidObjectState"
    for request in (server.store().read("a"), server.store().list("")):
        with pytest.raises(AccessDenied) as refused:
            await request
        assert refused.value.code == "InvalidObjectState"
    server.refused["GET"] = 400, "no code"
    with pytest.raises(StoreError) as refused:
        await server.store().read("a")
    assert refused.value.code == "400"


# --- keys -------------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("user", USERS)
async def test_changed_keys_are_used_and_a_bad_file_keeps_the_earlier_ones(server, user):
    write = await server.writer(user)
    server.write_keys("second-id")
    for change in (lambda: None, lambda: server.key_file.write_text(""), server.key_file.unlink):
        change()
        await write()
        assert server.last_login() == ("second-id", None)
    server.refused["PUT"] = 400, "ExpiredToken"
    with pytest.raises((StoreError, OttlaError, DestinationError), match=r"earlier keys are in use.*No such file"):
        await write()


@pytest.mark.parametrize("user", USERS)
@pytest.mark.parametrize(("key_id", "token"), [("other-id", None), ("first-id", "dummy-token")])
async def test_the_token_of_the_environment_goes_only_with_its_own_keys(server, user, key_id, token, monkeypatch):
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", key_id)
    monkeypatch.setenv("AWS_SESSION_TOKEN", "dummy-token")
    await (await server.writer(user))()
    assert server.last_login() == ("first-id", token)


@pytest.mark.parametrize("user", USERS)
@pytest.mark.parametrize("variable", ["AWS_ENDPOINT_URL", "AWS_ENDPOINT"])
async def test_the_given_endpoint_wins_over_that_of_the_environment(server, user, variable, tmp_path, monkeypatch):
    async with serving(tmp_path / "other") as other:
        monkeypatch.setenv(variable, other.endpoint)
        await (await server.writer(user))()
    assert (len(server.paths("PUT")), other.requests) == (1, [])


@pytest.mark.parametrize("user", USERS)
async def test_a_variable_that_would_replace_the_endpoint_is_refused(server, user, tmp_path, monkeypatch):
    async with serving(tmp_path / "other") as other:
        monkeypatch.setenv("AWS_ENDPOINT_URL_S3", other.endpoint)
        with pytest.raises(Exception, match="AWS_ENDPOINT_URL_S3 in the environment differs"):
            await (await server.writer(user))()
    assert server.requests == other.requests == []
    monkeypatch.setenv("AWS_ENDPOINT_URL_S3", f"{server.endpoint}/")
    await (await server.writer(user))()
    assert len(server.paths("PUT")) == 1


async def test_the_token_of_a_key_file_is_sent(server):
    server.key_file.write_text(f"{server.key_file.read_text()}aws_session_token=of-file\n")
    await server.store().create("a", [b""])
    assert server.last_login() == ("first-id", "of-file")


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
@pytest.mark.parametrize("head", ["", "[default]\r\n", "# generated\n", "# generated\n[other]\nx=1\n[default]\n"])
def test_all_forms_of_a_key_file_are_read(head, encoding, tmp_path):
    (file := tmp_path / "keys").write_text(f"{head}aws_access_key_id=a\r\naws_secret_access_key = b", encoding)
    assert read_keys(file, {}, "") == {"access_key_id": "a", "secret_access_key": "b"}


async def test_the_credentials_for_azure_win_over_those_of_the_environment(server, monkeypatch):
    monkeypatch.setenv("AZURE_STORAGE_ACCOUNT_KEY", base64.b64encode(b"dummy").decode())
    monkeypatch.setenv("SAS", "sig=dummy")
    settings = {"url": "az://account/events", "endpoint": server.endpoint, "credentials": "sas_key=${env:SAS}"}
    await (sink := configured(ObjectSink, settings)).open()
    await write_record(sink)
    assert (server.requests[-1].query.get("sig"), server.requests[-1].headers.get("Authorization")) == ("dummy", None)


async def test_the_sink_refuses_a_batch_without_checkpoints(server):
    sink = (await server.writer("sink")).args[0]
    with pytest.raises(OttlaError, match="no checkpoints"):
        await sink.write(Batch([Record("t", b"x", partition=0, offset=0)]))


# --- deletion ---------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("refused", [(501, "NotImplemented"), (400, "MissingArgument"), (405, "MethodNotAllowed")])
async def test_a_store_without_bulk_deletion_gets_single_requests(server, refused):
    server.refused["POST"], store = refused, server.store()
    await store.delete(names := [*"abcdefghijk", "missing"])
    assert server.paths("DELETE") == names
    server.requests.clear()
    await store.delete(["a"])
    assert [each.method for each in server.requests] == ["DELETE"]


@pytest.mark.parametrize(
    ("refused", "kind"),
    [((503, "SlowDown"), StoreError), ((403, "AccessDenied"), AccessDenied), ((404, "NoSuchBucket"), ObjectMissing)],
)
async def test_a_failed_deletion_is_reported_and_bulk_deletion_stays(server, refused, kind):
    server.refused, store = {"POST": refused, "DELETE": refused}, server.store()
    with pytest.raises(kind, match=refused[1]):
        await store.delete(["a", "b"])
    server.refused, server.requests = {}, []
    await store.delete(["a", "b"])
    assert [each.method for each in server.requests] == ["POST"]


# --- timeouts ---------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("user", USERS)
async def test_the_timeout_of_an_upload_suffices_at_the_lowest_speed(server, user, monkeypatch):
    options, from_url = [], bucket_store.from_url

    def noted(url, **given):
        options.append(given["client_options"])
        return from_url(url, **given)

    monkeypatch.setattr(bucket_store, "from_url", noted)
    write = await server.writer(user)
    for size in (1, 4_000_000, 4_000_001):
        await write(b"x" * size)
    small, large = (each["read_timeout"].total_seconds() for each in options)
    assert small == bucket_store.SILENCE_S
    assert large > 4_000_000 / bucket_store.RATE_MIN


async def test_a_request_without_a_response_ends(monkeypatch, tmp_path):
    monkeypatch.setattr(bucket_store, "SILENCE_S", 0.05)
    monkeypatch.setattr(bucket_store, "RETRY_WINDOW", bucket_store.timedelta())
    connections, silent = [], Server(tmp_path / "keys")
    listener = await asyncio.start_server(lambda _, writer: connections.append(writer), "127.0.0.1", 0)
    silent.endpoint = f"http://127.0.0.1:{listener.sockets[0].getsockname()[1]}"
    try:
        with pytest.raises(StoreError) as failed:
            await silent.store().read("a")
        assert failed.value.code == "Timeout"
    finally:
        for each in (*connections, listener):
            each.close()
