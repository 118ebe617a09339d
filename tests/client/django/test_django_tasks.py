"""Django's Tasks API works on Ottla's queues, directly and through the outbox, in a real project with its worker."""

import json
import signal
import subprocess
import sys
import time

import pytest

from ottla.client import sync
from tests.connect.postgres_server import server
from tests.helpers.polling import read_until

from .project import SECONDS_MAX, next_output, project, servers

pytestmark = pytest.mark.slow

__all__ = ["project", "servers"]

IN_TRANSACTIONS = """
with transaction.atomic():
    plain.enqueue("committed")
    try:
        with transaction.atomic():
            plain.enqueue("rolled back")
            raise LookupError
    except LookupError:
        pass
plain.enqueue("without a transaction")
"""


def test_tasks_run_with_their_arguments_and_are_retried(project):
    project.run("plain.enqueue(1, 'ü', more=[None, 0.5]); coroutine.enqueue('hello'); fails_once.enqueue()")
    lines, errors = project.work(5)
    assert sorted(lines, key=str) == [
        ["SUCCESSFUL", []],
        ["attempt", 1],
        ["attempt", 2],
        ["attempt", 2],
        ["coroutine", "hello"],
        ["plain", [1, "ü"], {"more": [None, 0.5]}],
    ]
    assert "no such customer" in errors


def test_a_task_whose_call_has_not_done_the_work_is_awaited_or_fails(project):
    project.run("hidden_coroutine.enqueue(); generator.enqueue()")
    lines, errors = project.work(2)
    assert lines == [["awaited"]]
    assert "whose body has not run" in errors


@pytest.mark.parametrize("outbox", [False, True])
def test_a_task_is_sent_only_if_its_transaction_commits(project, outbox):
    project.options["outbox"] = outbox
    project.keep_finished_tasks()
    project.manage("migrate")
    servers, project.servers = project.servers, "127.0.0.1:1" if outbox else project.servers  # it needs no cluster
    project.run(IN_TRANSACTIONS)
    project.servers = servers
    (project.directory / "relay.toml").write_text('[outbox]\nuse = "outbox-source"\nurl = "db.sqlite3"\n')
    with project.started("ottla.cli.main", "connect", "run", "relay.toml"):
        lines, _ = project.work(2)
    assert [args for _, args, _ in lines] == [["committed"], ["without a transaction"]]
    assert len(project.records(f"{project.prefix}default")) == 2


def test_a_task_waits_for_run_after_and_retention_cannot_delete_it(project):
    before_ms = time.time() * 1000
    project.run(
        "plain.using(run_after=timezone.now() + timedelta(days=90)).enqueue('in 90 days')\n"
        "plain.using(run_after=timezone.now() + timedelta(minutes=50)).enqueue('soon')\n"
        "plain.using(run_after=timezone.now() - timedelta(hours=1)).enqueue('overdue')"
    )
    assert project.work(1)[0] == [["plain", ["overdue"], {}]]
    later = f"{project.prefix}default.later"
    [record] = project.records(later)
    assert int(record.headers[0][1]) >= before_ms + 90 * 86_400_000 - 1
    with sync.connect(project.servers) as client:
        for topic in later, f"{project.prefix}default":
            assert client.admin.describe_topic(topic, current=True).configs == {
                "retention.groups": f"{project.prefix}workers",
                "owner": f"django:{project.prefix}workers:tasks",
            }


def test_a_protected_topic_keeps_its_finished_tasks(project):
    with sync.connect(project.servers) as client:
        client.admin.create_topic(f"{project.prefix}default", config={"protected": True})
        project.run("plain.enqueue('kept')")
        assert project.work(1)[0] == [["plain", ["kept"], {}]]
        configs = client.admin.describe_topic(f"{project.prefix}default", current=True).configs
        assert configs.keys() == {"protected", "owner"}


def test_a_job_that_names_no_task_is_a_dead_letter(project):
    call = {"id": "1", "task": "jobs.is_no_task", "args": [], "kwargs": {}}
    with sync.connect(project.servers) as client, client.producer(value=str) as producer:
        producer.send_columns(f"{project.prefix}default", ["no JSON", json.dumps(call)])
        client.admin.create_topic(f"dlq.{project.prefix}default")
    lines, errors = project.work(2)
    assert (lines, errors.count("is rejected")) == ([], 2)
    assert len(project.records(f"dlq.{project.prefix}default", 2)) == 2


@pytest.mark.parametrize("finishes", [True, False])
def test_sigterm_lets_a_task_finish_or_run_again(project, finishes):
    project.run("waits.enqueue()")
    with project.started("django", "ottla_worker", "--grace", "600" if finishes else "0") as worker:
        assert next_output(worker) == ["waiting"]
        worker.send_signal(signal.SIGTERM)
        read_until(worker.stderr, "SIGTERM")
        if finishes:
            worker.stdin.close()
        assert (worker.wait(SECONDS_MAX) == 0) == finishes
    project.run("plain.enqueue()")
    assert project.work(1)[0] == [["plain", [], {}] if finishes else ["waiting"]]


def test_mistakes_in_the_settings_are_named(project):
    assert "QUEUES has: default, mail" in project.manage("ottla_worker", "mails", code=1)[1]
    project.options["outbox"] = True
    assert "IMMEDIATE" in project.manage("check")[1]
    assert "does not exist" in project.run("plain.enqueue()", code=1)[1]
    project.options["outbx"] = True
    assert "has outbx=True" in project.run("plain.enqueue()", code=1)[1]


@pytest.mark.parametrize("option", ["prefix", "outbox"])
def test_the_settings_must_choose(project, option):
    del project.options[option]
    assert f'"{option}"' in project.manage("check", code=1)[1].splitlines()[-1]


def test_tasks_of_tests_have_topics_of_their_own_but_a_mail_is_no_test(project):
    project.run(
        "from django.core import mail; import django.test.utils as utils\n"
        "mail.outbox = []; plain.enqueue(); del mail.outbox\n"
        "utils.setup_test_environment(); plain.enqueue(); plain.enqueue()"
    )
    assert [len(project.records(f"{test}{project.prefix}default")) for test in ("", "test.")] == [1, 2]


def test_tasks_run_in_the_order_of_their_priorities(project):
    project.options["ordered"] = True
    project.run(
        "for each in -5, 0, 10: evaluates.using(priority=each).enqueue('say(context.task_result.task.priority)')"
    )
    assert project.work(3)[0] == [[10], [0], [-5]]
    assert "cannot have a priority" in project.run("with_key(plain.using(priority=1), 7).enqueue()", code=1)[1]


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("expression", "attempts", "error"),
    [
        ("throw(KeyError())", 2, "KeyError"),
        ("throw(Reject('no'))", 1, "Reject"),
        ("os._exit(1)", 2, "ChildProcessError"),
    ],
)
def test_task_finished_is_sent_once_for_the_final_failure(project, expression, attempts, error):
    project.environment["SAYS_FINISHED"] = "1"
    with sync.connect(project.servers) as client:
        client.admin.set_queue(f"{project.prefix}workers", attempts=2, retry_s=(0.01, 0.01))
    project.run(f"evaluates.enqueue({expression!r})")
    [[status, [found]]] = project.work(attempts, "--processes", "1")[0]
    assert (status, found.rpartition(".")[2]) == ("FAILED", error)


TRACED = """
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
trace.set_tracer_provider(TracerProvider())
with transaction.atomic():
    with trace.get_tracer("shop").start_as_current_span("order") as span:
        plain.enqueue()
say(f"{span.get_span_context().trace_id:032x}")
"""


@pytest.mark.parametrize("outbox", [False, True])
def test_a_job_is_in_the_trace_of_its_enqueue(project, outbox):
    project.options["outbox"] = outbox
    project.keep_finished_tasks()
    project.manage("migrate")
    [[trace_id]], _ = project.run(TRACED)
    (project.directory / "relay.toml").write_text('[outbox]\nuse = "outbox-source"\nurl = "db.sqlite3"\n')
    with project.started("ottla.cli.main", "connect", "run", "relay.toml"):
        [job] = project.records(f"{project.prefix}default", 1)
    assert [value.split(b"-")[1].decode() for name, value in job.headers if name == "traceparent"] == [trace_id]


@pytest.mark.real_system
def test_a_worker_replaces_a_connection_that_postgresql_has_ended(project):
    import psycopg

    with server() as postgres:
        project.database = {"ENGINE": "django.db.backends.postgresql", "NAME": "postgres", "USER": "tester"}
        project.database |= {"HOST": "127.0.0.1", "PORT": postgres.port, "CONN_MAX_AGE": None}
        project.database |= {"CONN_HEALTH_CHECKS": True}
        with project.started("django", "ottla_worker", "-c", "1", "-n", "2") as worker:
            project.run("queries.enqueue()")
            _, first = next_output(worker)
            with psycopg.connect(postgres.url) as connection:
                connection.execute("SELECT pg_terminate_backend(%s, 60000)", [first])
            project.run("queries.enqueue()")
            output, _ = worker.communicate(timeout=SECONDS_MAX)
    assert "2 done, 0 failed" in output


def test_only_the_adapter_imports_django():
    program = "import sys, ottla.client.sync as o; o.Outbox(); print({'django', 'sqlalchemy'} & set(sys.modules))"
    assert subprocess.run([sys.executable, "-c", program], capture_output=True, text=True).stdout == "set()\n"
