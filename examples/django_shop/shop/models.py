"""The shop's table."""

from django.db import models


class Order(models.Model):
    """An order, and whether its receipt was sent."""

    number = models.IntegerField(primary_key=True)
    item = models.TextField()
    has_receipt = models.BooleanField(default=False)
