"""Eight writers withdraw from ten accounts at once. No account is overdrawn, and the topic has only what happened."""

import asyncio
import random
from contextlib import suppress

import ottla.client as ottla


async def withdraw(client: ottla.Client, producer: ottla.Producer[str, int], account: str, amount: int) -> None:
    """Append a withdrawal if the balance covers it. If another writer was faster, decide again."""
    while True:
        history = await client.history("ledger", account, value=int)
        with suppress(ottla.Conflict):
            if sum(record.value or 0 for record in history) >= amount:
                await producer.send("ledger", -amount, key=account, after=history[-1].offset)
            return


async def main() -> None:
    """Open each account with 100 unless it exists, withdraw, and print the balances."""
    accounts = [f"account-{number}" for number in range(10)]
    async with ottla.connect() as client, client.producer(key=str, value=int) as producer:
        await client.admin.create_topic("ledger", config={"key.index": True}, exist_ok=True)
        for account in accounts:
            with suppress(ottla.Conflict):
                await producer.send("ledger", 100, key=account, after=ottla.NEW)
        for _ in range(40):
            await asyncio.gather(*(withdraw(client, producer, random.choice(accounts), 30) for _ in range(8)))
        for account in accounts:
            print(account, sum(record.value or 0 for record in await client.history("ledger", account, value=int)))


if __name__ == "__main__":
    asyncio.run(main())
