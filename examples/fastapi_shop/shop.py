"""A shop that publishes each order through the outbox, and ships it in a consumer."""

import asyncio
import logging
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from fastapi import FastAPI, HTTPException
from pydantic import BaseModel
from sqlalchemy import text
from sqlalchemy.exc import IntegrityError
from sqlalchemy.ext.asyncio import create_async_engine

import ottla.client as ottla


class Order(BaseModel):
    """The body of a request, and the value of its record."""

    number: int
    item: str


database = create_async_engine("postgresql+psycopg:///shop", pool_pre_ping=True)
outbox = ottla.Outbox(key=str, value=Order)


async def ship(record: ottla.ConsumerRecord[bytes, Order]) -> None:
    """Handle an order. A record can come twice, so doing this twice must be harmless."""
    if record.value is not None:
        async with database.begin() as connection:
            await connection.execute(
                text("UPDATE orders SET shipped = true WHERE number = :number"), dict(record.value)
            )


async def keep_shipping() -> None:
    """Run the consumer. After an error, or while the cluster is down, it tries again with the same record."""
    while True:
        try:
            client = ottla.connect()
            async with client, client.consumer("orders", group="shipping", value=Order) as consumer:
                return await consumer.run(ship)
        except Exception as error:
            logging.getLogger("shop").warning("Shipping continues in 5 s: %s", error)
            await asyncio.sleep(5)


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    """Consume for as long as this process serves requests."""
    task = asyncio.create_task(keep_shipping())
    yield
    task.cancel()
    await asyncio.wait([task])


app = FastAPI(lifespan=lifespan)


@app.post("/orders", status_code=201)
async def place_order(order: Order) -> Order:
    """Store the order and its record together, or neither."""
    try:
        async with database.begin() as connection:
            await outbox.asend(connection, "orders", order, key=str(order.number))
            await connection.execute(text("INSERT INTO orders VALUES (:number, :item, false)"), dict(order))
    except IntegrityError:
        raise HTTPException(409, "this order exists") from None
    return order


async def create_tables() -> None:
    """Prepare the database. A larger program runs ``outbox.ddl("postgresql")`` in a migration."""
    async with database.begin() as connection:
        await connection.execute(
            text("CREATE TABLE IF NOT EXISTS orders (number int PRIMARY KEY, item text, shipped bool)")
        )
        await outbox.acreate_table(connection)
    await database.dispose()


if __name__ == "__main__":
    asyncio.run(create_tables())
