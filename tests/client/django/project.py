"""A Django project with tasks, whose commands run in real processes."""

import json
import os
import subprocess
import sys
from contextlib import contextmanager

import pytest

from ottla.client import sync
from ottla.client.testing import cluster

SECONDS_MAX = 120
SETTINGS = """
import json, os
INSTALLED_APPS = ["ottla.client.django"]
DATABASES = {"default": json.loads(os.environ["DATABASE"])}
TASKS = {"default": {"BACKEND": "ottla.client.django.tasks.OttlaBackend", "QUEUES": ["default", "mail"],
                     "OPTIONS": json.loads(os.environ["OPTIONS"])}}
"""
JOBS = """
import functools, json, os, sys, time
from datetime import timedelta
from django.db import connection, transaction
from django.utils import timezone
try:
    from django.tasks import default_task_backend as backend, signals, task
except ImportError:
    from django_tasks import default_task_backend as backend, signals, task

def say(*values):
    os.write(1, json.dumps(values).encode() + b"\\n")  # in one piece, as tasks run concurrently

@task
def plain(*args, **kwargs):
    say("plain", args, kwargs)

@task(queue_name="mail")
async def coroutine(text):
    say("coroutine", text)

from ottla.client import Reject, Retry
from ottla.client.django import with_key

postponed = []

@task(takes_context=True)
def fails_once(context):
    say("attempt", context.attempt)
    if context.attempt == 1:
        raise LookupError("no such customer")
    if not postponed:
        postponed.append(True)
        raise Retry(delay_s=0, counts=False)

@task
def waits():
    say("waiting")
    sys.stdin.readline()

@task
def queries():
    with connection.cursor() as cursor:
        cursor.execute("SELECT pg_backend_pid()")
        say("backend", cursor.fetchone()[0])

def decorated(function):
    @functools.wraps(function)
    def call():
        return function()
    return call

@task
@decorated
async def hidden_coroutine():
    say("awaited")

@task
def generator():
    yield

@task(takes_context=True)
def evaluates(context, expression):
    return eval(expression)

def throw(error):
    raise error

def ended(result):
    while not result.is_finished:
        time.sleep(0.02)
        result.refresh()
    value = result.return_value if result.status == "SUCCESSFUL" else None
    return result.status, value, result.attempts, [error.exception_class.__name__ for error in result.errors]

def status_of(name):
    try:
        return backend.get_result(name).status
    except Exception as error:
        return type(error).__name__

def is_no_task():
    say("called")

def finished(task_result, **_):
    if task_result.task.name == "fails_once" or os.environ.get("SAYS_FINISHED"):
        say(task_result.status, [error.exception_class_path for error in task_result.errors])

signals.task_finished.connect(finished)
"""


@pytest.fixture(scope="module")
def servers():
    with cluster(num_partitions=1) as running:
        yield running


class Project:
    """A Django project with topics of its own."""

    def __init__(self, directory, servers):
        self.directory, self.prefix = directory, f"{directory.name}."
        (directory / "settings.py").write_text(SETTINGS)
        (directory / "jobs.py").write_text(JOBS)
        self.servers = ",".join(servers)
        self.environment = {}
        self.options = {"prefix": self.prefix, "outbox": False}
        self.database = {"ENGINE": "django.db.backends.sqlite3", "NAME": str(directory / "db.sqlite3")}

    @contextmanager
    def started(self, *arguments, **streams):
        environment = os.environ | {"OTTLA_SERVERS": self.servers, "DJANGO_SETTINGS_MODULE": "settings"}
        environment |= {"DATABASE": json.dumps(self.database), "OPTIONS": json.dumps(self.options)} | self.environment
        pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE) | streams
        command = [sys.executable, "-m", *arguments]
        with subprocess.Popen(command, cwd=self.directory, env=environment, text=True, **pipes) as process:
            try:
                yield process
            finally:
                process.kill()

    def manage(self, *arguments, code=0):
        with self.started("django", *arguments) as process:
            output, errors = process.communicate(timeout=SECONDS_MAX)
        assert process.returncode == code, errors
        return [json.loads(line) for line in output.splitlines() if line.startswith("[")], errors

    def run(self, program, code=0):
        return self.manage("shell", "-c", f"from jobs import *\n{program}", code=code)

    def work(self, count, *arguments):
        return self.manage("ottla_worker", "-c", "1", "-n", str(count), *arguments)

    def keep_finished_tasks(self):
        """Create the default queue's topic, so that its workers do not have their finished tasks deleted."""
        with sync.connect(self.servers) as client:
            client.admin.create_topic(f"{self.prefix}default", config={"retention.groups": "nobody"})

    def records(self, topic, count=None):
        with sync.connect(self.servers) as client, client.consumer(topic, value=str) as consumer:
            return list(consumer.read_to_end()) if count is None else [next(consumer) for _ in range(count)]


@pytest.fixture
def project(tmp_path, servers):
    return Project(tmp_path, servers)


def next_output(worker):
    return next(json.loads(line) for line in worker.stdout if line.startswith("["))
