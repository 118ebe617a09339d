"""Requests to Kafka Connect's REST interface that tell one story: a source and a sink, from POST to DELETE."""

import json
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, NamedTuple
from urllib.error import HTTPError
from urllib.request import Request, urlopen

ANSWERS = Path(__file__).with_name("answers.json")
WAIT_S = 60.0
TEXT = "org.apache.kafka.connect.storage.StringConverter"
LINES = {
    "connector.class": "org.apache.kafka.connect.file.FileStreamSourceConnector",
    "tasks.max": "1",
    "file": "{directory}/in.txt",
    "topic": "lines",
    "key.converter": TEXT,
    "value.converter": TEXT,
}
COPY = {
    "connector.class": "FileStreamSink",
    "tasks.max": "1",
    "file": "{directory}/out.txt",
    "topics": "lines",
    "key.converter": TEXT,
    "value.converter": TEXT,
}
RUNNING = '"tasks":[{"id":0,"state":"RUNNING"'


class Step(NamedTuple):
    """A request. ``until`` is a text without spaces that the answer will contain after a while."""

    method: str
    path: str
    body: Any = None
    until: str = ""
    content_type: str = "application/json"

    @property
    def name(self) -> str:
        return f"{self.method} {self.path}"


def _offsets(position: Any) -> dict[str, Any]:
    return {"offsets": [{"partition": {"filename": "{directory}/in.txt"}, "offset": position}]}


def _read_up_to(offset: int | None) -> dict[str, Any]:
    place = None if offset is None else {"kafka_offset": offset}
    return {"offsets": [{"partition": {"kafka_topic": "lines", "kafka_partition": 0}, "offset": place}]}


STORY = [
    Step("GET", "/health", until='"healthy"'),
    Step("GET", "/"),
    Step("GET", "/connectors"),
    # refused requests
    Step("GET", "/nope"),
    Step("DELETE", "/connectors"),
    Step("POST", "/connectors", "{"),
    Step("POST", "/connectors", "[]"),
    Step("POST", "/connectors", {}),
    Step("POST", "/connectors", {"name": "lines", "config": {}, "other": 1}),
    Step("POST", "/connectors", {"name": "lines", "config": {"connector.class": "Nope"}}),
    Step("POST", "/connectors", {"name": "lines", "config": {**LINES, "name": "other"}}),
    Step("POST", "/connectors", {"name": "lines", "config": {**LINES, "topic": ""}}),
    Step("POST", "/connectors", {"name": "lines", "config": LINES}, content_type="text/plain"),
    # a source
    Step("POST", "/connectors", {"name": "lines", "config": LINES}),
    Step("POST", "/connectors", {"name": "lines", "config": LINES}),
    Step("GET", "/connectors"),
    Step("GET", "/connectors/lines/status", until=RUNNING),
    Step("GET", "/connectors/lines"),
    Step("GET", "/connectors/lines/config"),
    Step("GET", "/connectors/lines/tasks"),
    Step("GET", "/connectors/lines/tasks/0/status"),
    Step("GET", "/connectors/lines/tasks/7/status"),
    Step("GET", "/connectors/lines/offsets", until='"position"'),
    Step("GET", "/connectors/lines/topics", until='"topics":["lines"]'),
    Step("PUT", "/connectors/lines/topics/reset"),
    Step("PATCH", "/connectors/lines/offsets", _offsets({"position": 4})),
    Step("DELETE", "/connectors/lines/offsets"),
    Step("PATCH", "/connectors/lines/config", {"batch.size": "1000", "tasks.max": None}),
    Step("PUT", "/connectors/lines/config", LINES),
    Step("POST", "/connectors/lines/restart"),
    Step("POST", "/connectors/lines/restart?includeTasks=true"),
    Step("POST", "/connectors/lines/tasks/0/restart"),
    Step("POST", "/connectors/lines/tasks/7/restart"),
    Step("GET", "/connectors/lines/status", until=RUNNING),
    Step("PUT", "/connectors/lines/pause"),
    Step("GET", "/connectors/lines/status", until='"tasks":[{"id":0,"state":"PAUSED"'),
    Step("PUT", "/connectors/lines/resume"),
    Step("GET", "/connectors/lines/status", until=RUNNING),
    Step("PUT", "/connectors/lines/stop"),
    Step("GET", "/connectors/lines/status", until='"tasks":[]'),
    Step("GET", "/connectors/lines"),
    Step("GET", "/connectors/lines/tasks"),
    Step("PATCH", "/connectors/lines/offsets", {}),
    Step("PATCH", "/connectors/lines/offsets", _offsets({"position": 4})),
    Step("GET", "/connectors/lines/offsets"),
    Step("DELETE", "/connectors/lines/offsets"),
    Step("GET", "/connectors/lines/offsets"),
    Step("PUT", "/connectors/lines/resume"),
    Step("GET", "/connectors/lines/status", until=RUNNING),
    # a sink
    Step("PUT", "/connectors/copy/config", COPY),
    Step("GET", "/connectors/copy/status", until=RUNNING),
    Step("GET", "/connectors/copy/offsets", until='"kafka_offset"'),
    Step("GET", "/connectors/copy/topics", until='"topics":["lines"]'),
    Step("PUT", "/connectors/copy/stop"),
    Step("GET", "/connectors/copy/status", until='"tasks":[]'),
    Step("PATCH", "/connectors/copy/offsets", _read_up_to(1)),
    Step("GET", "/connectors/copy/offsets"),
    Step("PATCH", "/connectors/copy/offsets", _read_up_to(None)),
    Step("GET", "/connectors/copy/offsets"),
    Step("DELETE", "/connectors/copy/offsets"),
    Step("DELETE", "/connectors/copy"),
    Step("POST", "/connectors", {"name": "copy", "config": COPY, "initial_state": "PAUSED"}),
    Step("GET", "/connectors/copy/status", until='"connector":{"state":"PAUSED"'),
    Step("POST", "/connectors", {"name": "other", "config": COPY, "initial_state": "NOPE"}),
    Step("GET", "/connectors?expand=status&expand=info"),
    Step("GET", "/connectors?expand=info"),
    # plugins
    Step("GET", "/connector-plugins"),
    Step("GET", "/connector-plugins/FileStreamSink/config"),
    Step("GET", "/connector-plugins/Nope/config"),
    Step("PUT", "/connector-plugins/FileStreamSource/config/validate", LINES),
    Step("PUT", "/connector-plugins/FileStreamSource/config/validate", {**LINES, "topic": "", "tasks.max": "x"}),
    Step("PUT", "/connector-plugins/FileStreamSource/config/validate", {"file": "x"}),
    # levels of loggers
    Step("GET", "/admin/loggers/root"),
    Step("GET", "/admin/loggers/nope.nope"),
    Step("PUT", "/admin/loggers/some.logger", {"level": "WARN"}),
    Step("GET", "/admin/loggers/some.logger"),
    Step("PUT", "/admin/loggers/some.logger", {"level": "LOUD"}),
    Step("PUT", "/admin/loggers/some.logger", {}),
    # the end
    *(
        Step(method, f"/connectors/nope{path}")
        for method, path in [
            ("GET", ""),
            ("GET", "/config"),
            ("GET", "/status"),
            ("GET", "/tasks"),
            ("GET", "/tasks/0/status"),
            ("GET", "/topics"),
            ("GET", "/offsets"),
            ("PUT", "/topics/reset"),
            ("PUT", "/pause"),
            ("PUT", "/resume"),
            ("PUT", "/stop"),
            ("POST", "/restart"),
            ("POST", "/restart?includeTasks=true"),
            ("POST", "/tasks/0/restart"),
            ("DELETE", "/offsets"),
            ("DELETE", ""),
        ]
    ),
    Step("PATCH", "/connectors/nope/config", {"a": "b"}),
    Step("DELETE", "/connectors/lines"),
    Step("GET", "/connectors/lines/status", until='"error_code":404'),
    Step("DELETE", "/connectors/copy"),
    Step("GET", "/connectors", until="[]"),
]


class Answer(NamedTuple):
    status: int
    headers: dict[str, str]
    body: Any


def tell(url: str, directory: Path, hide: Callable[[str], str] = str) -> Iterator[tuple[Step, Answer]]:
    """Send all requests to a worker, and yield the answers. ``directory`` gets the files."""
    (directory / "in.txt").write_text("one\ntwo\nthree\nfour\n")
    for step in STORY:
        response = _ask(url, step, directory)
        until_s = time.monotonic() + WAIT_S
        while step.until and step.until not in json.dumps(response.body, separators=(",", ":")):
            assert time.monotonic() < until_s, (step, response)
            time.sleep(0.1)
            response = _ask(url, step, directory)
        hidden = hide(json.dumps(response.body).replace(str(directory), "{directory}"))
        yield step, response._replace(body=json.loads(hidden))


def _ask(url: str, step: Step, directory: Path) -> Answer:
    text = step.body if isinstance(step.body, str) else json.dumps(step.body)
    body = None if step.body is None else text.replace("{directory}", str(directory)).encode()
    request = Request(url + step.path, body, {"content-type": step.content_type}, method=step.method)
    try:
        with urlopen(request, timeout=WAIT_S) as response:
            return _handle(response)
    except HTTPError as error:
        return _handle(error)


def _handle(response: Any) -> Answer:
    text = response.read().decode()
    try:
        body = json.loads(text) if text else None
    except ValueError:
        body = text
    headers = {name.lower(): value for name, value in response.headers.items()}
    return Answer(response.status, {"location": headers["location"]} if "location" in headers else {}, body)
