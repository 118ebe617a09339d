"""The configuration that Django finds for ``"ottla.client.django"`` in INSTALLED_APPS."""

from contextlib import suppress
from typing import Any

from django.apps import AppConfig
from django.conf import settings
from django.core import checks
from django.core.exceptions import ImproperlyConfigured


class OttlaConfig(AppConfig):
    """The app's configuration. It sets the label, which would otherwise be ``django``."""

    name = "ottla.client.django"
    label = "ottla"

    def ready(self) -> None:
        checks.register(check_sqlite)
        if _backends():  # a project that has only the outbox may lack the Tasks API
            with suppress(ImproperlyConfigured):  # the first task reports that
                from .tasks_api import register_checks

                register_checks()


def _backends() -> dict[str, Any]:
    given = getattr(settings, "TASKS", {})
    return {alias: each for alias, each in given.items() if each["BACKEND"].startswith(__package__)}


def check_sqlite(**_: object) -> list[Any]:
    """Warn if an outbox's SQLite database uses deferred transactions, which fail if the relay writes meanwhile."""
    options = [each.get("OPTIONS", {}) for each in _backends().values()]
    warnings = []
    for alias in {each.get("database", "default") for each in options if each.get("outbox")} & set(settings.DATABASES):
        database = settings.DATABASES[alias]
        mode = database.get("OPTIONS", {}).get("transaction_mode") or "DEFERRED"
        if database["ENGINE"].endswith("sqlite3") and mode.upper() == "DEFERRED":
            message = 'The relay of the outbox also writes to SQLite, so requests may fail with "database is locked".'
            hint = f'Set DATABASES["{alias}"]["OPTIONS"] = {{"transaction_mode": "IMMEDIATE"}}.'
            warnings.append(checks.Warning(message, hint=hint, id="ottla.W001"))
    return warnings
