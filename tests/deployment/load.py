"""Writes with the SDK and librdkafka until the input is closed. Then it reads all that any run had acknowledged."""

import select
import sys
import uuid
from pathlib import Path

from confluent_kafka import Producer

import ottla.client.sync as ottla


def kafka_login() -> dict[str, str]:
    if not Path("ca.pem").exists():
        return {}
    return {
        "security.protocol": "SASL_SSL",
        "ssl.ca.pem": Path("ca.pem").read_text(),
        "sasl.mechanism": "SCRAM-SHA-256",
        "sasl.username": "admin",
        "sasl.password": Path("secrets/admin.password").read_text().strip(),
    }


def main(host: str) -> None:
    kafka = Producer({"bootstrap.servers": f"{host}:9092", "enable.idempotence": True, "log_level": 2, **kafka_login()})
    results: list[object] = []
    with ottla.connect(f"{host}:7080") as client:
        if not Path("acknowledged").exists():
            client.admin.create_topic("load", 6)
        with client.producer() as producer, open("acknowledged", "a") as acknowledged:
            while not results or not select.select([sys.stdin], [], [], 0.1)[0]:
                first, second = uuid.uuid4().hex, uuid.uuid4().hex
                producer.send("load", first.encode(), key=first.encode())
                kafka.produce("load", second, second, on_delivery=lambda error, _: results.append(error))
                assert kafka.flush(120) == 0
                assert results[-1] is None, results[-1]
                print(first, second, file=acknowledged)
                if len(results) == 1:
                    print("writing", flush=True)
        with client.consumer("load", start="earliest") as consumer:
            stored = [record.value.decode() for record in consumer.read_to_end()]
    assert sorted(stored) == sorted(Path("acknowledged").read_text().split())
    print(f"{len(stored)} records")


if __name__ == "__main__":
    main(sys.argv[1])
