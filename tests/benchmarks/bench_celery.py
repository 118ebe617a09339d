"""Django's tasks on Ottla beside Celery with Redis and late acknowledgements, in interleaved rounds.

    python -m tests.benchmarks.bench_celery [--rounds 3] [--processes 4] [--tasks 5000]

Each has one server, and one worker with equally many child processes, in the same Django project. Both servers sync
each write before they acknowledge it: Ottla by default, and Redis with ``appendfsync always``.
The rate is that of a backlog of tasks which append a byte to a file, after the first tenth. The latency is the median
from enqueueing one task to reading its result: Celery's ``get`` waits for Redis, and Django's ``refresh`` polls.
"""

import argparse
import asyncio
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from contextlib import contextmanager
from pathlib import Path

from tests.helpers.polling import wait_until
from tests.helpers.ports import free_ports
from tests.processes.harness import Cluster

SETTINGS = """
INSTALLED_APPS = ["ottla.client.django"]
OPTIONS = {{"servers": {servers}, "prefix": "{name}.", "outbox": False, "results": {results}}}
TASKS = {{"default": {{"BACKEND": "ottla.client.django.tasks.OttlaBackend", "OPTIONS": OPTIONS}}}}
"""
HEADS = {
    "Ottla": """
import django
django.setup()
from ottla.client.django.tasks_api import base
task = base.task

def send():
    return short.enqueue(1)

def wait(result):
    while not result.is_finished:
        result.refresh()
""",
    "Celery": """
from celery import Celery
app = Celery(broker="{redis}", backend="{redis}" if {results} else None)
app.conf.update(task_acks_late=True, task_default_queue="{name}")
task = app.task

def send():
    return short.delay(1)

def wait(result):
    result.get()
""",
}
JOBS = """
import os, time
done = os.open("done", os.O_WRONLY | os.O_APPEND | os.O_CREAT)

@task
def short(number):
    return os.write(done, b".") + number

def median_ms(call, count):
    times = []
    for _ in range(count):
        began = time.perf_counter()
        call()
        times.append(time.perf_counter() - began)
    return 1000 * sorted(times)[count // 2]
"""
WORKERS = {"Ottla": "django ottla_worker --processes", "Celery": "celery -A jobs worker --concurrency"}


@contextmanager
def running(command, **options):
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, **options) as process:
        try:
            yield
        finally:
            process.terminate()


def measure(system, directory, processes, tasks, **values):
    (directory / "settings.py").write_text(SETTINGS.format(name=directory.name, **values))
    (directory / "jobs.py").write_text(HEADS[system].format(name=directory.name, **values) + JOBS)
    options = {"cwd": directory, "env": os.environ | {"DJANGO_SETTINGS_MODULE": "settings", "PYTHONWARNINGS": "ignore"}}

    def median_ms(call, count):
        program = f"from jobs import *; print(median_ms(lambda: {call}, {count}))"
        return float(subprocess.check_output([sys.executable, "-c", program], **options))

    def reached(count):
        wait_until(lambda: (directory / "done").stat().st_size >= count)
        return (directory / "done").stat().st_size, time.perf_counter()

    found = {"enqueue, ms": median_ms("send()", tasks)}
    with running([sys.executable, "-m", *WORKERS[system].split(), str(processes)], **options):
        (first, began), (last, ended) = reached(tasks // 10), reached(tasks)
        found["tasks/s"] = (last - first) / (ended - began)
        if values["results"]:
            found["enqueue to result, ms"] = median_ms("wait(send())", 200)
    return found


async def main(rounds, processes, tasks):
    found, [port] = defaultdict(lambda: defaultdict(list)), free_ports(1)
    redis = [
        "redis-server",
        "--bind",
        "127.0.0.1",
        "--port",
        str(port),
        "--appendonly",
        "yes",
        "--appendfsync",
        "always",
    ]
    with tempfile.TemporaryDirectory() as root, running(redis, cwd=root):
        async with Cluster(Path(root), 1) as cluster:
            values = {"servers": cluster.servers, "redis": f"redis://127.0.0.1:{port}"}
            for results in (False, True) * rounds:
                for system in WORKERS:
                    run = system, Path(tempfile.mkdtemp(dir=root)), processes, tasks
                    for name, figure in (await asyncio.to_thread(measure, *run, results=results, **values)).items():
                        found[f"{'with' if results else 'without'} results: {name}"][system].append(figure)
    print(f"{'':40} {'Ottla':>9} {'Celery':>9}  ratio")
    for name, figures in found.items():
        ratios = [ours / theirs for ours, theirs in zip(*figures.values(), strict=True)]
        ours, theirs, ratio = map(statistics.median, (*figures.values(), ratios))
        print(f"{name:40} {ours:9.2f} {theirs:9.2f} {ratio:6.2f} ({min(ratios):.2f} to {max(ratios):.2f})")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--processes", type=int, default=4)
    parser.add_argument("--tasks", type=int, default=5000)
    asyncio.run(main(**vars(parser.parse_args())))
