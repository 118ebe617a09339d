"""``manage.py print_orders``: a consumer that uses the shop's models."""

from django.core.management.base import BaseCommand

import ottla.client.sync as ottla
from ottla.client.django import fresh_connections
from shop.models import Order


class Command(BaseCommand):
    """Prints each new order, until SIGTERM or Ctrl-C."""

    def handle(self, *args: object, **options: object) -> None:
        client = ottla.connect()
        with client, client.consumer("orders", group="printer", value=dict) as consumer:
            consumer.run(lambda record: print(Order.objects.get(pk=record.value["number"])), around=fresh_connections)
