"""Every way in which a Django task can end gives the right result; keys give order; schedules give tasks."""

import json
from contextlib import ExitStack
from itertools import groupby, pairwise, permutations

import pytest

from ottla.client import sync
from ottla.client.django.results import event, state_of
from ottla.client.testing import cluster
from tests.helpers.polling import wait_until
from tests.teams.shared_cluster import follow, shared

from .project import Project, next_output, project, servers

__all__ = ["project", "servers", "shared"]
pytestmark = pytest.mark.slow

ENDINGS = {
    "{'ü': (1, 2**70, None)}": ["SUCCESSFUL", {"ü": [1, 2**70, None]}, 1, []],
    "1 / (context.attempt - 1)": ["SUCCESSFUL", 1, 2, ["ZeroDivisionError"]],
    "throw(KeyError('\\udc80' * 10**6))": ["FAILED", None, 2, ["KeyError", "KeyError"]],
    "throw(Reject('no'))": ["FAILED", None, 1, ["Reject"]],
    "sys.exit(3)": ["FAILED", None, 2, ["SystemExit", "SystemExit"]],
    "object()": ["FAILED", None, 1, ["Reject"]],
    "'x' * 2**21": ["FAILED", None, 1, ["Reject"]],
    "os.path.isdir('p') or os.mkdir('p') or throw(Retry(delay_s=0, counts=False))": ["SUCCESSFUL", True, 1, []],
}
IN_PROCESSES = {
    "context.attempt == 2 or time.sleep(1000)": ["SUCCESSFUL", True, 2, ["TimeoutError"]],
    "os._exit(1)": ["FAILED", None, 2, ["ChildProcessError", "ChildProcessError"]],
}


def set_queue(project, **settings):
    with sync.connect(project.servers) as client:
        client.admin.set_queue(f"{project.prefix}workers", retry_s=(0.01, 0.01), **settings)


@pytest.mark.nightly
@pytest.mark.parametrize("options", [(), ("--timeout", "10s", "-c", "2")], ids=["threads", "processes"])
def test_each_ending_has_its_result(project, options):
    project.options["results"] = True
    set_queue(project, attempts=2)
    endings = ENDINGS | (IN_PROCESSES if options else {})
    with project.started("django", "ottla_worker", *options, stderr=None):
        lines, _ = project.run(f"for each in list(map(evaluates.enqueue, {list(endings)})): say(*ended(each))")
    assert dict(zip(endings, lines, strict=True)) == endings


@pytest.mark.nightly
def test_a_task_that_kills_its_worker_fails_and_can_be_retried(project):
    project.options["results"] = True
    set_queue(project, attempts=1, lock_s=5)
    [[name]], _ = project.run('say(evaluates.enqueue(\'os.path.isdir("p") or os.mkdir("p") or os._exit(7)\').id)')
    project.manage("ottla_worker", code=7)
    project.environment["SAYS_FINISHED"] = "1"
    with project.started("django", "ottla_worker") as worker, sync.connect(project.servers) as client:
        assert project.run(f"say(*ended(evaluates.get_result({name!r})))")[0] == [["FAILED", None, 1, ["WorkerLost"]]]
        assert next_output(worker) == ["FAILED", ["ottla.client.django.results.WorkerLost"]]
        client.admin.retry_dead_letters(f"{project.prefix}default", f"{project.prefix}workers")
        project.run(f"while status_of({name!r}) != 'SUCCESSFUL': time.sleep(0.02)")


BEFORE_ANY_WORKER = """
with transaction.atomic():
    kept = plain.enqueue()
    later = plain.using(run_after=timezone.now() + timedelta(days=90)).enqueue(1)
    with transaction.atomic():
        undone = plain.enqueue()
        say(status_of(undone.id))
        transaction.set_rollback(True)
say(*map(status_of, (kept.id, later.id, undone.id, "", "x" * 10**6, "\\udc80")))
say(plain.get_result(later.id).args)
"""


@pytest.mark.parametrize("outbox", [False, True])
def test_a_result_exists_from_enqueue_on(project, outbox):
    project.options |= {"results": True, "outbox": outbox}
    if outbox:
        project.manage("migrate")
    assert project.run(BEFORE_ANY_WORKER)[0] == [["READY"], ["READY"] * 2 + ["TaskResultDoesNotExist"] * 4, [[1]]]


@pytest.mark.nightly
def test_only_a_finished_result_expires(project):
    project.options["results"] = "1ms"
    enqueue = "say(plain.using(run_after=timezone.now() + timedelta(days)).enqueue().id)"
    [[due], [later]], _ = project.run(f"for days in 0, 90: {enqueue}")
    project.work(1)
    statuses = f"say(status_of({due!r}), status_of({later!r}))"
    assert project.run(statuses)[0] == [["TaskResultDoesNotExist", "READY"]]
    with sync.connect(project.servers) as client:
        assert client.get(f"{project.prefix}results.later", due) is None
        assert client.get(f"{project.prefix}results.later", later) is not None
        configs = {each.name: each.value for each in client.admin.topic_config(f"{project.prefix}results")}
    assert configs["retention.ms"] == "86400001"


@pytest.mark.nightly
def test_a_result_outlasts_the_name_of_its_function(project):
    project.options["results"] = True
    [[name]], _ = project.run("say(evaluates.enqueue('6 * 7').id)")
    project.work(1)
    source = project.directory / "jobs.py"
    source.write_text(source.read_text().replace("def evaluates(", "def calculates_anew("))
    program = f"result = backend.get_result({name!r}); result.refresh(); say(result.task.module_path, *ended(result))"
    assert project.run(program)[0] == [["jobs.evaluates", "SUCCESSFUL", 42, 1, []]]


def test_late_and_repeated_events_do_not_set_a_task_back():
    first, second = (event("started", n, acquisition=n, attempt=n, worker=f"w{n}", call={}) for n in (1, 2))
    late = [
        event("enqueued", 0, call={}),
        event("failed", 3, acquisition=1, error={}, is_last=False),
        event("dead", 3, acquisition=1, attempt=1, reason="", call={}),
        first,
    ]
    assert {state_of([first, second, *each]).status for each in permutations(late)} == {"RUNNING"}
    late += [event("succeeded", 4, acquisition=2, value=1), event("started", 5, acquisition=3, attempt=3, worker="")]
    assert {state_of([first, second, *each]).status for each in permutations(late)} == {"SUCCESSFUL"}


def test_tasks_with_one_key_run_in_order(project):
    assert '"ordered": True' in project.run("with_key(plain, 1).enqueue()", code=1)[1]
    project.options["ordered"] = True
    set_queue(project)
    call = "f'say({n}) if {n} % 3 or context.attempt > 1 else throw(Retry())'"
    project.run(f"for n in range(12): with_key(evaluates, n % 2).using(queue_name='mail').enqueue({call})")
    lines, _ = project.manage("ottla_worker", "-c", "8", "-n", "16")
    assert sorted((n for [n] in lines), key=lambda n: n % 2) == [*range(0, 12, 2), *range(1, 12, 2)]


def test_a_worker_sets_the_limits_of_keys(project):
    project.options |= {"key_concurrency": 2, "key_rate": 50}
    project.run("with_key(evaluates, 7).enqueue('say(7)')")
    assert project.work(1)[0] == [[7]]
    with sync.connect(project.servers) as client:
        configs = {each.name: each.value for each in client.admin.group_config(f"{project.prefix}workers")}
    assert (configs["share.key.concurrency.limit"], configs["share.key.rate.limit"]) == ("2", "50.0")


def test_a_schedule_of_the_settings_runs_its_task(project):
    tick = {
        "task": "jobs.evaluates",
        "args": ["say(context.task_result.id)"],
        "every": 0.2,
        "catch_up": "1h",
        "queue_name": "mail",
    }
    project.options["schedules"] = {"tick": tick}
    times = sorted(int(name.removeprefix("tick-")) for [name] in project.work(3)[0] + project.work(3)[0])
    assert [later - earlier for earlier, later in pairwise(times)] == [200] * 5


ORM_HANDLER = """
import logging

class Handler(logging.Handler):
    def emit(self, record):
        from django.db import connection
        connection.cursor().execute("SELECT 1")
        os.write(1, json.dumps([record.getMessage()]).encode() + b"\\n")

logging.getLogger("ottla.client").addHandler(Handler(logging.ERROR))
"""


def test_a_log_handler_of_a_worker_may_use_the_orm(project):
    with (project.directory / "settings.py").open("a") as settings:
        settings.write(ORM_HANDLER)
    project.run("evaluates.enqueue('os._exit(3)')")
    with project.started("django", "ottla_worker", "--processes", "1") as worker:
        assert "exit code 3" in next_output(worker)[0]


@pytest.mark.nightly
def test_mistakes_in_a_schedule_are_named(project):
    mistakes = {
        "'schedule' is unknown": {"schedule": 30},
        "does not define": {"task": "jobs.missing"},
        "is no task": {"task": "jobs.is_no_task"},
        "too many": {"args": [1]},
        "Bad hour": {"cron": "0 24 * * *"},
        "timezone is": {"timezone": "Berlin"},
        '"ordered"': {"key": 1},
        "not valid": {"queue_name": "none"},
        'needs "catch_up"': {},
    }
    lines, _ = project.run(
        f"for each in {list(mistakes.values())}:\n"
        "    backend.options['schedules'] = {'s': {'task': 'jobs.waits', 'cron': '0 3 * * *'} | each}\n"
        "    say(backend.check()[0].msg)"
    )
    assert [line for cause, [line] in zip(mistakes, lines, strict=True) if cause not in line] == []
    project.options["schedules"] = {"s": {"task": "jobs.waits", "cron": "0 24 * * *", "catch_up": 0}}
    assert project.manage("check", code=1)[1].count("ottla.E001") == 1
    for cron, warnings in (("0 9 1-7 * MON", 1), ("0 9 * * MON#1", 0)):
        project.options["schedules"]["s"]["cron"] = cron
        assert project.manage("check")[1].count("ottla.W002") == warnings
    project.options = {"prefix": "a b.", "outbox": False}
    assert 'would be "a b.default"' in project.manage("check", code=1)[1]


def test_a_task_that_is_too_large_rolls_its_transaction_back(project):
    _, errors = project.run("with transaction.atomic(): plain.enqueue(); plain.enqueue('x' * 2**20)", code=1)
    assert "RecordTooLarge" in errors
    assert project.records(f"{project.prefix}default") == []


@pytest.mark.nightly
def test_a_task_that_a_stop_interrupts_is_ready_again(project):
    project.options["results"] = True
    [[name]], _ = project.run("say(evaluates.enqueue('say() or time.sleep(1000)').id)")
    with project.started("django", "ottla_worker", "--grace", "0") as worker:
        next_output(worker)
        worker.terminate()
        worker.wait()
    assert project.run(f"say(status_of({name!r}))")[0] == [["READY"]]


@pytest.mark.nightly
def test_one_refusal_names_all_grants_of_a_worker(tmp_path, shared):
    project = Project(tmp_path, shared.running)
    project.options |= {
        "results": True,
        "ordered": True,
        "schedules": {"s": {"task": "jobs.plain", "every": 0.2, "catch_up": "1h"}},
    }
    shared.add_user("worker")
    project.environment["OTTLA_TOKEN_FILE"] = str(shared.directory / "worker.token")
    follow(shared, "worker", project.manage("ottla_worker", code=1)[1])
    lines, errors = project.work(1)
    assert (lines, "may not" in errors) == ([["plain", [], {}]], False), errors
    assert project.run("say(status_of(coroutine.enqueue('from a task').id))")[0] == [["READY"]]
    assert "key.index" not in shared.command("admin", "doctor")[1]


PERIODS = 300
ORDERS = """
results = [evaluates.enqueue(each) for each in ["time.sleep(1000)"] * 8 + ["os.kill(os.getppid(), 9)"]]
for n in range(170):
    with transaction.atomic():
        results.append(with_key(evaluates, n % 10).enqueue(f"open('key{n % 10}', 'a').write('{n} ')"))
    time.sleep(0.5)
say(*[ended(each)[0] for each in results])
"""


@pytest.mark.nightly
def test_an_application_lasts_through_kills_deploys_and_a_failover(tmp_path):
    with cluster(3) as nodes, ExitStack() as running:
        project = Project(tmp_path, nodes)
        project.database["OPTIONS"] = {"transaction_mode": "IMMEDIATE", "timeout": 60}
        tick = {"task": "jobs.evaluates", "args": ["open('ticks', 'a').write('.')"], "every": 0.4, "catch_up": "1h"}
        project.options |= {"outbox": True, "results": True, "ordered": True, "schedules": {"tick": tick}}
        project.manage("migrate")
        project.keep_finished_tasks()
        set_queue(project, lock_s=10)
        (tmp_path / "relay.toml").write_text('[outbox]\nuse = "outbox-source"\nurl = "db.sqlite3"\n')
        (ticks := tmp_path / "ticks").touch()

        def start(*command):
            command = command or ("django", "ottla_worker", "--processes", "2", "--timeout", "3s")
            return running.enter_context(project.started(*command, stderr=None))

        def supervised_ticks():
            workers[:] = [each if each.poll() is None else start() for each in workers]
            return ticks.stat().st_size

        start("ottla.cli.main", "connect", "run", "relay.toml")
        workers, web = [start() for _ in range(3)], start("django", "shell", "-c", f"from jobs import *\n{ORDERS}")
        faults = [
            lambda: workers[0].kill(),
            lambda: [each.terminate() for each in workers],
            lambda: nodes.kill(1),
            lambda: nodes.start(1),
            lambda: [each.kill() for each in workers],
            lambda: workers[1].terminate(),
        ]
        for number, fault in enumerate(faults, 1):
            wait_until(lambda number=number: supervised_ticks() >= 45 * number)
            fault()
        # The task that kills its worker has 20 attempts, and each may wait for the lock of the one before it.
        wait_until(lambda: supervised_ticks() > PERIODS + 30 and web.poll() is not None, timeout_s=600)
        assert next_output(web) == ["FAILED"] * 9 + ["SUCCESSFUL"] * 170
        for key in range(10):
            assert [int(n) for n, _ in groupby((tmp_path / f"key{key}").read_text().split())] == [*range(key, 170, 10)]
        names = [json.loads(each.value)["id"] for each in project.records(f"{project.prefix}default")]
        names = sorted(name for name in names if name.startswith("tick-"))[:PERIODS]
        assert names == [f"tick-{int(names[0][5:]) + 400 * n}" for n in range(PERIODS)]
        wait_until(lambda: project.run(f"say(*set(map(status_of, {names})))")[0] == [["SUCCESSFUL"]])
