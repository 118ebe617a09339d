"""The configuration that Django finds for ``"ottla.client.django"`` in INSTALLED_APPS."""

from django.apps import AppConfig


class OttlaConfig(AppConfig):
    """The app. Its label would otherwise be ``django``."""

    name = "ottla.client.django"
    label = "ottla"
