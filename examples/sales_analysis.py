"""Sends some sales, reads the topic into a data frame, and sums the revenue of each city to the cent."""

import polars

import ottla.client.sync as ottla

SALES = [
    {"id": 1, "city": "Oslo", "price": "4.10", "quantity": 3},
    {"id": 2, "city": "Rome", "price": "0.10", "quantity": 7},
    {"id": 3, "city": "Oslo", "price": "5.20", "quantity": 1},
    {"id": 2, "city": "Rome", "price": "0.10", "quantity": 3},  # a correction of sale 2
]


def main() -> None:
    """Print the revenue by city, from the newest version of each sale."""
    with ottla.connect() as client:
        with client.producer() as producer:
            producer.send_table("city-sales", polars.DataFrame(SALES), key="id")
        sales = client.table("city-sales", latest=True, schema={"price": "decimal(10,2)"}).to_polars()
    revenue = sales.group_by("city").agg(revenue=(polars.col("price") * polars.col("quantity")).sum())
    for city, amount in revenue.sort("city").iter_rows():
        print(city, amount)


if __name__ == "__main__":
    main()
