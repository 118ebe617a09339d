"""Records a secured cluster, and the certificates and tokens that it has issued, as NAME.pem and NAME.token.

The user ``ann`` may read ``orders``. So may ``service``, which has a certificate but was never added as a user, and so
could ``bob`` until he was removed. Two further tokens of ``ann`` are ``revoked`` and ``expired``. All other credentials
are valid for LIFETIME, or certificates until the CA's end in 2049. The secret and the password protect nothing else.
"""

import json
from contextlib import contextmanager

from .workspace import OTTLA

LIFETIME = "36500d"
PASSWORD = "not-a-real-password"
SECRET = "--secret-file secret"


@contextmanager
def secured(workspace):
    """Run the cluster, with a client and commands that are logged in as ``admin``."""

    def login():
        if not (ca := workspace.directory / "ca.pem").exists():
            ca.write_text(
                workspace.python(*OTTLA, *f"cert ca {SECRET} --servers 127.0.0.1:{workspace.ports[0]}".split())
            )
        return {"user": "admin", "password": PASSWORD, "ca": ca}

    flags = f"{SECRET} --admin-password-file password --set tls.client.auth=optional"
    with workspace.node(flags=flags, login=login) as node:
        yield node._replace(login="--token-file admin.token --ca ca.pem")


def record(workspace):
    def write(name, text):
        (workspace.directory / name).touch(mode=0o600)
        (workspace.directory / name).write_text(text)

    write("secret", "not a real secret, but as long as one must be\n")
    write("password", f"{PASSWORD}\n")
    with secured(workspace) as node:
        by_password = node._replace(login="--user admin --password-file password --ca ca.pem")
        write("admin.token", workspace.ottla(by_password, f"token add admin --expires {LIFETIME}"))

        def admin(command):
            return workspace.ottla(node, command)

        node.keep_records()
        node.create("orders", "salaries")
        with node.client.producer() as producer:
            producer.send("orders", b"tea")
        for user in ("ann", "bob"):
            admin(f"user add {user} --password-file password")
        write("revoked.token", admin(f"token add ann --expires {LIFETIME}"))
        [revoked] = [each for each in json.loads(admin("token ls -o json")) if each["user"] == "ann"]
        admin(f"token rm {revoked['token']}")
        write("expired.token", admin("token add ann --expires 1s"))
        for user in ("ann", "bob"):
            write(f"{user}.token", admin(f"token add {user} --expires {LIFETIME}"))
        for user in ("ann", "bob", "service"):
            admin(f"acl grant {user} consume orders")
            write(f"{user}.pem", workspace.python(*OTTLA, *f"cert client {user} {SECRET} --expires {LIFETIME}".split()))
        admin("user rm bob -y")
