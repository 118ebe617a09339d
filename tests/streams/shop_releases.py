"""Four releases of an application, for ``ottla streams run shop_releases.py:v1``. Each result names its release.

1. Bills from a table, a join of orders and payments, and two windows, one of them behind ``key_by``.
2. The table's class gains a field that the topic has always had.
3. The window behind ``key_by`` gains an aggregate, and its store gets a new name.
4. A further table, and a further window.
"""

from dataclasses import asdict, dataclass

from ottla.streams import App, Count, Stream, Sum, hopping, tumbling


@dataclass
class Customer:
    level: int


@dataclass
class DiscountedCustomer(Customer):
    discount: int = 0


@dataclass
class Address:
    zone: int


@dataclass
class Order:
    id: int
    product: str
    amount: int


@dataclass
class Payment:
    id: int
    amount: int


def shop(release: int) -> App:
    def emit(results: Stream, topic: str) -> None:
        results.map(lambda result: result | {"release": release}).to(topic, key=str, value=dict)

    app = App("shop")
    orders = app.stream("orders", key=str, value=Order)
    payments = app.stream("payments", key=str, value=Payment)
    customers = app.table("customers", key=str, value=DiscountedCustomer if release >= 2 else Customer)

    bills = orders.join(customers, lambda order, customer: {"id": order.id} | asdict(customer))
    if release >= 4:
        bills = bills.join(app.table("addresses", key=str, value=Address), lambda bill, address: bill | asdict(address))
        emit(payments.window(tumbling("10s", grace=0)).agg("takings", total=Sum("amount")).final(), "takings")
    emit(bills, "bills")

    emit(
        orders.left_join(
            payments, lambda order, paid: {"id": order.id, "payment": paid and paid.id}, within="5s", grace=0
        ),
        "paid",
    )
    emit(orders.window(hopping("20s", every="10s", grace=0)).agg("spending", total=Sum("amount")).final(), "spending")

    products = orders.key_by(lambda order: order.product, key=str).window(tumbling("10s", grace="2s"))
    sales = (
        products.agg("sales-2", n=Count(), total=Sum("amount")) if release >= 3 else products.agg("sales", n=Count())
    )
    emit(sales.final(), "sales")
    return app


v1, v2, v3, v4 = map(shop, (1, 2, 3, 4))
