"""Makes 300 paid calls for 30 customers: 20 at a time, each customer's in order, and at most 100 a second."""

import asyncio
import random

import ottla.client as ottla


async def call_service(prompt: str) -> str | None:
    """Stand in for a paid service. None is its status 429, "retry later"."""
    await asyncio.sleep(0.05)
    return None if random.random() < 0.05 else prompt.upper()


async def main() -> None:
    """Send the jobs unless an earlier run has, and work on them. Any number of workers can share the queue."""
    async with ottla.connect() as client, client.producer(key=str, value=str) as producer:
        await client.admin.set_queue("callers", ordered=True, rate=100)
        if "calls" not in [topic.name for topic in await client.admin.list_topics()]:
            for number in range(300):
                producer.send_nowait("calls", f"call {number // 30}", key=f"customer-{number % 30}")

        async def handle(job: ottla.Job[str, str]) -> None:
            if (answer := await call_service(job.value or "")) is None:
                raise ottla.Retry(delay_s=0.2, counts=False)  # the customer's later calls wait, too
            await producer.send("answers", answer, key=job.key)
            print(job.key, answer, flush=True)

        async with client.queue("calls", group="callers", key=str, value=str) as queue:
            await queue.run(handle, concurrency=20)  # until SIGTERM or Ctrl-C


if __name__ == "__main__":
    asyncio.run(main())
