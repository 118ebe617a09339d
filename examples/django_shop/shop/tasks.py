"""The shop's tasks."""

try:
    from django.tasks import task
except ImportError:  # before Django 6.0
    from django_tasks import task

from .models import Order


@task
def send_receipt(number: int) -> None:
    """Run in a worker. A task can run twice, so doing this twice must be harmless."""
    Order.objects.filter(number=number).update(has_receipt=True)
