"""The shop's views."""

from django.db import IntegrityError, connection, transaction
from django.http import HttpRequest, JsonResponse
from django.shortcuts import get_object_or_404
from django.urls import path
from django.views.decorators.csrf import csrf_exempt

import ottla.client.sync as ottla

from .models import Order
from .tasks import send_receipt

outbox = ottla.Outbox(key=str, value=dict)
producer = ottla.connect().producer(value=str)


@csrf_exempt
def order(request: HttpRequest, number: int) -> JsonResponse:
    """Show an order, or store it together with its record and its task."""
    if request.method != "POST":
        producer.send_nowait("page-views", request.get_full_path())  # not worth a wait; a failure is logged
        return JsonResponse({"has_receipt": get_object_or_404(Order, number=number).has_receipt})
    fields = {"number": number, "item": request.POST.get("item", "")}
    try:
        with transaction.atomic():
            outbox.send(connection, "orders", fields, key=str(number))
            send_receipt.enqueue(number)
            Order.objects.create(**fields)
    except IntegrityError:
        return JsonResponse({"error": "this order exists"}, status=409)
    return JsonResponse(fields, status=201)


urlpatterns = [path("orders/<int:number>", order)]
