"""The servers that connectors talk to. Each starts at its first use."""

import hashlib
import json
import threading
from collections import defaultdict
from contextlib import ExitStack, suppress
from functools import cached_property
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, unquote, urlsplit
from xml.sax.saxutils import escape

from ottla.client.testing import cluster
from tests.connect import postgres_server, servers


class Services(ExitStack):
    @cached_property
    def web(self):
        server = self.enter_context(WebServer())
        threading.Thread(target=server.serve_forever, args=(0.1,)).start()
        self.callback(server.shutdown)
        return server

    @cached_property
    def postgres(self):
        return self.enter_context(postgres_server.server("max_replication_slots=100", "shared_buffers=16MB")).url

    @cached_property
    def redis(self):
        return self.enter_context(servers.redis())

    @cached_property
    def opensearch(self):
        return self.enter_context(servers.opensearch())

    @cached_property
    def mosquitto(self):
        return self.enter_context(servers.mosquitto())

    @cached_property
    def kafka(self):
        return self.enter_context(cluster(kafka=True, disk_ballast_bytes=0))


class WebServer(ThreadingHTTPServer):
    """S3 with conditional writes, a receiver that honours ``Idempotency-Key``, and an API with a cursor.

    The first segment of a path is the bucket. It has a body and headers for each name of an object, or each key.
    """

    request_queue_size = 512

    def __init__(self):
        super().__init__(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.buckets, self.lock = defaultdict(dict), threading.Lock()
        self.refusing, self.refused_methods = set(), ("PUT", "POST")


class Handler(BaseHTTPRequestHandler):
    def handle(self):
        with suppress(ConnectionError):  # the client was killed
            super().handle()

    def respond(self):
        url, size = urlsplit(self.path), int(self.headers["Content-Length"] or 0)
        bucket, _, self.name = unquote(url.path)[1:].partition("/")
        self.query, self.body = dict(parse_qsl(url.query, keep_blank_values=True)), self.rfile.read(size)
        if len(self.body) < size:
            return
        with self.server.lock:
            is_refused = bucket in self.server.refusing and self.command in self.server.refused_methods
            method = getattr(self, self.command.lower())
            status, body, headers = (403, b"", {}) if is_refused else method(self.server.buckets[bucket])
        self.send_response_only(status)
        for header in {"Content-Length": len(body), **headers}.items():
            self.send_header(*header)
        self.end_headers()
        self.wfile.write(b"" if self.command == "HEAD" else body)

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = respond

    def post(self, bucket):
        if "delete" in self.query:
            names = [part.partition("</Key>")[0] for part in self.body.decode().split("<Key>")[1:]]
            for name in names:
                bucket.pop(name, None)
            deleted = "".join(f"<Deleted><Key>{name}</Key></Deleted>" for name in names)
            return 200, f"<DeleteResult>{deleted}</DeleteResult>".encode(), {}
        if not self.body.startswith(b"{"):
            return 400, b"", {}
        bucket.setdefault(self.headers["Idempotency-Key"], (self.body, {}))
        return 200, b"", {}

    def put(self, bucket):
        tag = bucket[self.name][1]["ETag"] if self.name in bucket else None
        if (tag and self.headers["If-None-Match"]) or self.headers["If-Match"] not in (None, tag):
            return 412 if tag else 404, b"", {}
        headers = {name: value for name, value in self.headers.items() if name.lower().startswith("x-amz-meta")}
        headers |= {"ETag": f'"{hashlib.md5(self.body).hexdigest()}"', "Last-Modified": self.date_time_string()}
        bucket[self.name] = self.body, headers
        return 200, b"", headers

    def delete(self, bucket):
        bucket.pop(self.name, None)
        return 204, b"", {}

    def get(self, bucket):
        if "after" in self.query:
            rows = [row for body, _ in bucket.values() if (row := json.loads(body))["id"] > int(self.query["after"])]
            return 200, json.dumps({"items": rows[:5]}).encode(), {}
        if "list-type" in self.query:
            return (
                200,
                f"<ListBucketResult>{''.join(dict.fromkeys(self.listed(bucket)))}</ListBucketResult>".encode(),
                {},
            )
        if self.name not in bucket:
            return 404, b"", {}
        body, headers = bucket[self.name]
        if not self.headers["Range"]:
            return 200, body, headers
        first, last = map(int, self.headers["Range"].removeprefix("bytes=").split("-"))
        return 206, body[first : last + 1], headers | {"Content-Range": f"bytes {first}-{last}/{len(body)}"}

    head = get

    def listed(self, bucket):
        prefix, after = self.query.get("prefix", ""), self.query.get("start-after", "")
        for name in sorted(name for name in bucket if name.startswith(prefix) and name > after):
            if "delimiter" in self.query and (end := name.find("/", len(prefix))) >= 0:
                yield f"<CommonPrefixes><Prefix>{escape(name[: end + 1])}</Prefix></CommonPrefixes>"
            else:
                details = f"<Size>{len(bucket[name][0])}</Size><LastModified>2026-01-01T00:00:00Z</LastModified>"
                yield f"<Contents><Key>{escape(name)}</Key>{details}</Contents>"
