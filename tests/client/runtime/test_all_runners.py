"""The same cases of success, exception, retry, timeout, stop and tracing, through every runner and both SDKs."""

import json
import os
import signal
import subprocess
import sys
from collections import Counter
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from ottla.client import TopicNotFound, sync
from ottla.client.testing import cluster
from tests.helpers.polling import wait_until

pytestmark = pytest.mark.slow

FORMS = ("coroutine", "plain", "blocking")
RUNNERS = [
    *(f"{kind}-{form}" for kind in ("consumer", "queue") for form in FORMS),
    *("streams-coroutine", "streams-plain", "command", "django"),
]
SECONDS_MAX = 120


@pytest.fixture(scope="module")
def servers():
    with cluster(num_partitions=1) as running:
        yield running


class Case:
    def __init__(self, servers, client, runner, name, notes, timeout_s):
        self.client, self.runner, self.notes = client, runner, notes
        self.topic, group = (f"{name}.default", f"{name}.workers") if runner == "django" else (name, name)
        self.dead_letters_in = f"dlq.streams-{name}" if runner.startswith("streams") else f"dlq.{self.topic}"
        if not runner.startswith(("consumer", "streams")):
            client.admin.set_queue(group, attempts=2, retry_s=("1ms", "1ms"))
        self._environment = os.environ | {
            "CASE_NAME": name,
            "CASE_NOTES": str(notes),
            "CASE_TIMEOUT_S": str(timeout_s),
            "DJANGO_SETTINGS_MODULE": "runners",
            "OTTLA_SERVERS": ",".join(servers),
            "PYTHONPATH": str(Path(__file__).parent),
        }

    @contextmanager
    def program(self, *arguments):
        command = [sys.executable, Path(__file__).with_name("runners.py"), self.runner, *arguments]
        with subprocess.Popen(command, env=self._environment, cwd=self.notes) as process:
            try:
                yield process
            finally:
                process.kill()

    def send(self, *values):
        with self.program(*values) as sender:
            assert sender.wait(SECONDS_MAX) == 0

    def noted(self, file):
        with suppress(FileNotFoundError):
            return [json.loads(line) for line in (self.notes / file).read_text().splitlines(True) if "\n" in line]
        return []

    def counted(self, file):
        return Counter(fields[0] for fields in self.noted(file))

    def dead_letters(self):
        with suppress(TopicNotFound), self.client.consumer(self.dead_letters_in) as consumer:
            return list(consumer.read_to_end())
        return []


@pytest.fixture
def case(servers, runner, tmp_path, request):
    with sync.connect(servers) as client:
        name = f"{request.function.__name__[5:12]}-{runner}".replace("_", "-")
        yield lambda timeout_s: Case(servers, client, runner, name, tmp_path, timeout_s)


@pytest.mark.parametrize("runner", RUNNERS)
def test_outcomes_and_their_spans(case):
    case = case(timeout_s=3)
    calls = {"done": 1, "fails once": 2, "waits": 4, "fails": 2, "rejected": 1, "hangs once": 2}
    case.send(*calls)
    with case.program() as worker:
        wait_until(lambda: case.counted("calls").total() >= sum(calls.values()) and len(case.dead_letters()) >= 2)
        worker.send_signal(signal.SIGTERM)
        assert worker.wait(SECONDS_MAX) == 0
    assert case.counted("calls") == calls
    reasons = [b" ".join(value or b"" for _, value in letter.headers) for letter in case.dead_letters()]
    assert sorted((b"the database is down" in each, b"no such customer" in each) for each in reasons) == [
        (False, True),
        (True, False),
    ]

    traces = dict(case.noted("sent"))
    assert all(traces[what] == trace for what, trace in case.noted("calls")), "each call is in its sender's trace"
    for what, trace in traces.items():
        spans = [(kind, error is not None) for kind, found, error in case.noted("spans") if found == trace]
        failures = {"fails once": 1, "fails": 2, "rejected": 1, "hangs once": 1}.get(what, 0)
        others = case.runner.startswith("streams")  # its step key_by has a span, too
        assert ("send", False) in spans, what
        assert spans.count(("process", True)) == failures, what
        assert spans.count(("process", False)) == calls[what] - failures + others, what


@pytest.mark.parametrize("runner", RUNNERS)
def test_sigterm_finishes_the_running_call_begins_no_other_and_repeats_nothing(case):
    case = case(timeout_s=0)
    before, after = [*map(str, range(20)), "terminates"], list(map(str, range(20, 40)))
    case.send(*before, *after)
    with case.program() as worker:
        assert worker.wait(SECONDS_MAX) == 0
    assert case.counted("calls") == case.counted("returned") == Counter(before)
    with case.program() as worker:
        wait_until(lambda: case.counted("returned").keys() == {*before, *after})
        worker.send_signal(signal.SIGTERM)
        assert worker.wait(SECONDS_MAX) == 0
    assert case.counted("calls") == Counter(before + after)
