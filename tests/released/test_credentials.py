"""What a release has issued still logs in, with the same permissions. credentials.py describes the recording."""

import pytest

from ottla.client import OttlaError, sync

from .credentials import PASSWORD, secured
from .releases import with_recording
from .workspace import LEVELS_OF_TESTS, Node, opened

pytestmark = [pytest.mark.slow, pytest.mark.processes]


@pytest.mark.parametrize("level", LEVELS_OF_TESTS)
@pytest.mark.parametrize("commit", with_recording("credentials"))
def test_valid_credentials_keep_their_permissions_and_ended_ones_stay_refused(commit, level):
    with opened(commit, "credentials") as workspace, secured(workspace) as node:

        def visible(**login):
            """Return the values in each topic that a login sees, or the code of its refusal."""
            try:
                with sync.connect(node.http, ca=workspace.directory / "ca.pem", **login) as client:
                    user = Node(node.http, node.kafka, client)
                    return {topic: [record.value for record in user.records(topic)] for topic in user.topics()}
            except OttlaError as error:
                return error.code

        def token(name):
            return (workspace.directory / f"{name}.token").read_text().strip()

        if level == "newest":
            for name in ("bob", "service"):  # finalizing is refused while they have permissions
                node.client.admin.revoke(name)
            workspace.finalize(node)
        allowed, refused = {"orders": [b"tea"]}, "OTTLA-AUTHENTICATION-FAILED"
        assert visible(user="ann", password=PASSWORD) == allowed
        assert visible(token=token("ann")) == allowed
        assert visible(cert=workspace.directory / "ann.pem") == allowed
        # One has never been a user, and the other was removed.
        assert [visible(cert=workspace.directory / f"{name}.pem") for name in ("service", "bob")] == [refused] * 2
        node.client.admin.add_user("service", PASSWORD)
        assert visible(cert=workspace.directory / "service.pem") == (refused if level == "newest" else allowed)
        assert visible(user="bob", password=PASSWORD) == refused
        assert [visible(token=token(name)) for name in ("bob", "revoked", "expired")] == [refused] * 3
