"""Sends three jobs and works on them: one succeeds, one succeeds at its second attempt, and one is a dead letter."""

import asyncio

import ottla.client as ottla

ADDRESSES = ["ann@example.com", "bob@busy.example.com", "no address"]


async def main() -> None:
    """Run a worker until each job has an outcome. Any number of such workers can share the queue."""
    left = set(ADDRESSES)

    async def send_mail(job: ottla.Job[bytes, str]) -> None:
        address = job.value or ""
        if "busy" in address and job.attempt == 1:
            raise ottla.Retry(delay_s=1)
        left.discard(address)
        if not left:
            queue.stop()  # running jobs end first
        if "@" not in address:
            raise ottla.Reject("it is no address")
        print(f"sent to {address} at attempt {job.attempt}")

    async with ottla.connect() as client:
        async with client.producer(value=str) as producer:
            await producer.send_columns("mails", ADDRESSES)
        async with client.queue("mails", group="mailers", value=str) as queue:
            await queue.run(send_mail, concurrency=10)


if __name__ == "__main__":
    asyncio.run(main())
