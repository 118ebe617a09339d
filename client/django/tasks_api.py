"""Django's Tasks API: ``django.tasks`` from Django 6.0 on, and before that its backport ``django-tasks``."""

from importlib import import_module
from importlib.util import find_spec
from typing import Any

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured

# A project that has upgraded Django may still use the backport, whose classes and signals are others.
_NAME = "django_tasks" if "django_tasks" in settings.INSTALLED_APPS or not find_spec("django.tasks") else "django.tasks"
if not find_spec(_NAME):
    raise ImproperlyConfigured("Django has tasks from version 6.0 on. With an earlier one: pip install django-tasks")

task_backends: Any = import_module(_NAME).task_backends
base: Any = import_module(f"{_NAME}.base")
signals: Any = import_module(f"{_NAME}.signals")
BaseTaskBackend: Any = import_module(f"{_NAME}.backends.base").BaseTaskBackend
exceptions: Any = import_module(f"{_NAME}.exceptions")
InvalidTask: Any = getattr(exceptions, "InvalidTask", None) or exceptions.InvalidTaskError
normalize_json: Any = base.normalize_json


def register_checks() -> None:
    """Have ``manage.py check`` call each backend's ``check``. Django does so only if something has imported the API."""
    import_module(f"{_NAME}.checks")
