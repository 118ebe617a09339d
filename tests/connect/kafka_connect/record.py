"""Records the answers of Apache Kafka Connect: ``python -m tests.connect.kafka_connect.record DIRECTORY``.

Maven fills the directory with Kafka's jars. One Ottla node on loopback is the cluster. It needs Java and Maven.
"""

import json
import re
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any
from urllib.error import URLError
from urllib.request import urlopen

from ottla.client import sync
from ottla.client.testing import cluster

from .story import ANSWERS, tell

HERE = Path(__file__).parent
TOPICS = ("connect-configs", "connect-offsets", "connect-status")
PORT = 18_083
SETTINGS_KEPT = ("name", "connector.class", "tasks.max", "topics", "transforms", "file", "topic", "batch.size")
SETTINGS = """\
bootstrap.servers={kafka}
group.id=connect
listeners=http://127.0.0.1:{port}
key.converter=org.apache.kafka.connect.storage.StringConverter
value.converter=org.apache.kafka.connect.storage.StringConverter
offset.storage.topic=connect-offsets
offset.storage.replication.factor=1
offset.flush.interval.ms=500
config.storage.topic=connect-configs
config.storage.replication.factor=1
status.storage.topic=connect-status
status.storage.replication.factor=1
"""


def install(directory: Path) -> None:
    """Let Maven put Kafka's jars into the directory, unless they are there."""
    if not (directory / "jars").exists():
        command = ["mvn", "-q", "-f", str(HERE / "pom.xml"), f"-DoutputDirectory={directory.absolute() / 'jars'}"]
        subprocess.run(command, check=True)


def records(servers: list[str]) -> dict[str, list[list[Any]]]:
    """Return the keys and values that Kafka Connect has written, except for the keys of its sessions."""
    found: dict[str, list[list[Any]]] = {}
    with sync.connect(servers) as client:
        for topic in TOPICS:
            with client.consumer(topic) as consumer:
                pairs = [(record.key, record.value) for record in consumer.read_to_end()]
            texts = [[key and key.decode(), value and value.decode()] for key, value in pairs]
            found[topic] = [pair for pair in texts if pair[0] != "session-key"]
    return found


def without_most_settings(body: Any) -> Any:
    """Leave out the settings that only Kafka's connectors have, which are most of the text."""
    if isinstance(body, dict) and "configs" in body:
        return {**body, "configs": without_most_settings(body["configs"])}
    if isinstance(body, list):
        return [each for each in body if not isinstance(each, dict) or _is_kept(each)]
    return body


def _is_kept(each: dict[str, Any]) -> bool:
    name = each.get("definition", each).get("name")
    return name is None or name in SETTINGS_KEPT


def main() -> None:
    directory = Path(sys.argv[1]).resolve()
    install(directory)
    url = f"http://127.0.0.1:{PORT}"
    with cluster(kafka=True, num_partitions=1) as servers, tempfile.TemporaryDirectory() as files:
        settings = Path(files) / "worker.properties"
        settings.write_text(SETTINGS.format(kafka=",".join(servers.kafka_servers), port=PORT))
        command = ["java", "-Xmx512m", "-cp", f"{directory}/jars/*", "org.apache.kafka.connect.cli.ConnectDistributed"]
        with (directory / "worker.log").open("wb") as log:
            worker = subprocess.Popen([*command, str(settings)], stdout=log, stderr=log)
        try:
            _wait(url, worker)
            reported = [
                {"request": step.name, **response._asdict(), "body": without_most_settings(response.body)}
                for step, response in tell(url, Path(files), _without_random_values)
            ]
            topics = json.loads(json.dumps(records(servers.servers)).replace(files, "{directory}"))
        finally:
            worker.terminate()
            worker.wait(60)
    ANSWERS.write_text(json.dumps({"answers": reported, "topics": topics}, indent=1) + "\n")


def _wait(url: str, worker: "subprocess.Popen[bytes]") -> None:
    while worker.poll() is None:
        try:
            with urlopen(url):
                return
        except URLError:
            time.sleep(0.2)
    raise SystemExit("Kafka Connect has ended. See worker.log.")


def _without_random_values(text: str) -> str:
    """Replace the parts that differ from run to run."""
    text = re.sub(r'("kafka_cluster_id": )"[^"]+"', r'\1"CLUSTER"', text)
    return re.sub(r'("last_modified": )\d+', r"\1 0", text)


if __name__ == "__main__":
    main()
