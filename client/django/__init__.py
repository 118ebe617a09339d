"""The Django app: the outbox table, a backend for Django's Tasks API, and its worker ``manage.py ottla_worker``.

    INSTALLED_APPS = [..., "ottla.client.django"]
    TASKS = {"default": {"BACKEND": "ottla.client.django.tasks.OttlaBackend", "OPTIONS": {"outbox": True}}}

Only this package imports Django.
"""

from collections.abc import Iterator
from contextlib import contextmanager

from django.db import close_old_connections, reset_queries

__all__ = ["fresh_connections"]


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
