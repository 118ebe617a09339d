"""Topics and groups that no client may use in a secured cluster are named."""

import pytest

from ottla.mirror.implicit_access import without_permissions
from ottla.raft.metadata.image import AclEntry, Security

WRITER, READER = "topic shop. prefixed User:shop * write allow", "group * literal Role:staff * all allow"


@pytest.mark.parametrize(
    ("acls", "named"),
    [
        ([WRITER, READER], []),
        ([WRITER, "group * literal User:mirror * read allow"], ["billing"]),
        ([READER, "topic shop. literal User:shop * write allow"], ["shop.orders"]),
        (["topic * literal User:CN=m * read allow", "group * literal User:x * read deny"], ["shop.orders", "billing"]),
    ],
)
def test_only_an_acl_that_allows_a_client_its_work_counts(acls, named) -> None:
    here = Security("on", acls=frozenset(AclEntry(*each.split()) for each in acls))
    notices = without_permissions(here, "mirror", ["shop.orders"], ["billing"])
    assert [name for name in ("shop.orders", "billing") if name in str(notices)] == named
