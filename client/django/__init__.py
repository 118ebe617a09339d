"""The Django app: the outbox table, a backend for Django's Tasks API, and its worker ``manage.py ottla_worker``.

    INSTALLED_APPS = [..., "ottla.client.django"]
    OPTIONS = {"prefix": "shop.tasks.", "outbox": True}
    TASKS = {"default": {"BACKEND": "ottla.client.django.tasks.OttlaBackend", "OPTIONS": OPTIONS}}

Only this package imports Django.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from uuid import UUID

from django.db import close_old_connections, reset_queries

__all__ = ["fresh_connections", "with_key"]


@contextmanager
def fresh_connections(job: object = None) -> Iterator[None]:
    """Close broken and expired database connections before and after a job, as Django does around a request.

    This is a hook for ``run`` with a plain handler: ``queue.run(handler, around=fresh_connections)``.
    """
    reset_queries()  # with DEBUG, a connection keeps its queries
    close_old_connections()
    try:
        yield
    finally:
        close_old_connections()


def with_key[T](task: T, key: str | int | UUID) -> T:
    """Return the task with a key: ``with_key(send_receipt, customer.pk).enqueue(2)``.

    Keys take turns. With the backend's option ``ordered``, the tasks of a queue that have equal keys run one at a time,
    in the order of ``enqueue``. The options ``key_concurrency`` and ``key_rate`` limit each key. The backend needs one
    of these three. Other backends, such as those of tests, ignore the key.
    """
    from .tasks import KeyedTask  # it needs the settings

    keyed: T = KeyedTask.of(task, key)
    return keyed
