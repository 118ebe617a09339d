"""The second port of a node, which has only the schema registry."""

from ottla.client.testing import cluster
from tests.helpers.ports import free_ports

from .registry_requests import add, ask


def test_programs_with_another_port_built_in_find_the_registry() -> None:
    address = f"127.0.0.1:{free_ports(1)[0]}"
    with cluster(schemas_http=address) as running:
        assert ask([address], "GET", "/") == {}
        assert add([address], "a", {"schema": '"int"'})["id"] == 1
        assert ask(running, "GET", "/schemas/ids/1") == ask([address], "GET", "/schemas/ids/1")
        identity = ask([address], "GET", "/v1/metadata/id")["scope"]["clusters"]["kafka-cluster"]
        assert identity == ask(running, "GET", "/v1/cluster")["cluster_id"]
        assert ask([address], "GET", "/v1/metadata/version")["version"]
        assert ask([address], "GET", "/v1/node") == 404
