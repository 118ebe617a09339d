"""Writes docs/reference/errors.md: ``python -m tools.error_codes --write``.

The codes are read from the source's syntax trees: every ``OTTLA-...`` in a string, and the members of ``ErrorCode``.
``SENTENCES`` has the meaning and the remedy of each. A code without sentences fails the test.
"""

import argparse
import ast
import configparser
import re
import sys
from collections.abc import Iterator
from functools import cache
from pathlib import Path

ROOT = Path(__file__).parents[1]
PAGE = ROOT / "docs/reference/errors.md"
CODE = re.compile(r"OTTLA-[A-Z][A-Z0-9]*(?:-[A-Z0-9]+)*")

REASONS = """
## Reasons

Where a code does not say what has happened, an error also has a reason, and the facts that the table names. Programs
should test these, because the wording of a message may change in any release. In the SDK they are `error.reason`, a
member of `ottla.client.Reason` or None, and `error.facts`. In JSON they are `reason` and `facts`, which are absent if
there is no reason. An error of a failed connection has the further fact `address`.

|reason|meaning|
|---|---|
"""

INTRODUCTION = """\
# Error codes

This page is generated from the source by `python -m tools.error_codes --write`.

An error has the same code on the command line, in the SDK (`error.code`), over HTTP (`code`) and in a node's log.
A code with a number is Kafka's: the binary protocols use the number, and Kafka writes NOT_COORDINATOR for
OTTLA-NOT-COORDINATOR. These are retriable:
{retriable}.

|code|meaning|what to do|
|---|---|---|
"""

SENTENCES: dict[str, tuple[str, str]] = {
    # ours
    "CONSUMER-BUSY OTHER-LOOP": (
        "Two tasks share a consumer, a client is used outside its event loop, or a forked process uses its parent's "
        "consumer.",
        "Create one for each task, loop or process.",
    ),
    "ADDRESS-CHANGED": (
        "A voter listens on another port than before.",
        "Nothing, if the other nodes can reach this port.",
    ),
    "AUTHENTICATION-FAILED": (
        "The login is missing, wrong or expired, or a password came from another machine without TLS.",
        "[Log in](security.md#log-in).",
    ),
    "BACKUP-DAMAGED": (
        "A file of a backup is damaged or missing, or has the format of a later release.",
        "Use another one: `ottla backup ls DIR`. `verify` names all such files.",
    ),
    "BACKUP-INTERRUPTED": (
        "A backup could not be made consistent, for example because a node restarted.",
        "Run the command again.",
    ),
    "MIRROR-LOOP": (
        "The source of a mirror is this cluster, or mirrors it.",
        "Check `--from` and `--servers`, or first [promote](recovery.md#promotion) the topics there.",
    ),
    "MIRROR-NOT-READY": (
        "A promotion, resync or return would leave something behind, or the mirror's process does not respond.",
        "The message names each cause. See `ottla mirror show`.",
    ),
    "MIRROR-REPLACED": (
        "Another process has taken over the mirror.",
        "Run only one process for each mirror.",
    ),
    "SOURCE-UNAVAILABLE": (
        "A broker of a mirror's source does not respond, or cannot serve the request now.",
        "Check the addresses, `[tls]` and `[login]`. A running mirror keeps trying.",
    ),
    "BAD-ASSIGNMENT": (
        "A classic group's leader sent an unreadable assignment.",
        "Check the other members' assignors.",
    ),
    "BAD-FRAME BAD-HANDSHAKE BAD-REQUEST NO-SUCH-SNAPSHOT NOT-A-VOTER WRONG-DIRECTORY": (
        "A node refused another node's request.",
        "Check `ottla upgrade status` and `--join`.",
    ),
    "BAD-CERTIFICATE": (
        "A node cannot use the certificate in its files, or cannot make one.",
        "The message names the reason. See [TLS](security.md#tls).",
    ),
    "NO-CA NO-TLS TLS-REQUIRED": (
        "One side wants [TLS](security.md#tls), and the other one uses plain text; or there is no CA to show.",
        "`ottla secure` enables TLS. Clients use it with `--ca FILE`, or `connect(..., ca=...)`.",
    ),
    "OTHER-GENERATION": (
        "Two nodes follow different quorums, because one was [recovered](../troubleshooting.md#a-majority-is-lost).",
        "The node with the older quorum follows automatically. If the quorum was recovered twice, move aside the "
        "data directories of one side. What was written only there is lost to the cluster.",
    ),
    "QUERY-FAILED": ("DuckDB has refused the query of `ottla sql`, or could not complete it.", "Read the message."),
    "QUORUM-RECOVERED": (
        "The quorum was recovered, and this node restarts to follow the new one.",
        "Nothing.",
    ),
    "RECOVERY-REFUSED": (
        "The node began no new quorum, usually because the old one has a leader, or can elect one.",
        "The message names the reason. [When to recover](../troubleshooting.md#a-majority-is-lost).",
    ),
    "RECOVERY-FAILED": (
        "A node could not begin a new quorum, for example because its disk is full. It follows the old one as before.",
        "Correct what the message names, and repeat the command.",
    ),
    "RECOVERY-UNKNOWN": (
        "`ottla quorum recover` got no response from the node that should begin a new quorum.",
        "Check whether it did: `ottla quorum recover`.",
    ),
    "PLAIN-CLIENTS": (
        "Clients on other machines do not use TLS yet, and mode on would cut them off.",
        "Let them use [TLS](security.md#tls), or use `ottla secure on --force`.",
    ),
    "WRONG-CA": ("The cluster's CA has another fingerprint than `--fingerprint` says.", "Compare both on a node."),
    "WRONG-CERTIFICATE": (
        "Two nodes see different certificates on one connection.",
        "Look for a proxy between them that terminates TLS: nodes need a direct connection.",
    ),
    "BAD-INTERCEPTOR": ("A consumer's interceptor did not return its record.", "Keep topic, partition and offset."),
    "BAD-RECORD": (
        "`ottla produce` cannot read a record. Earlier records may have been sent; its output says how many.",
        "Correct it.",
    ),
    "BLOCKING-IN-LOOP": (
        "An `async def`, or the callback of a future, called `ottla.client.sync`.",
        "Use `ottla.client` in a coroutine, or call it from another thread.",
    ),
    "BUFFER-FULL": (
        "The producer's buffer is full in `send_nowait`.",
        "Flush and send again, or use `send`, which waits.",
    ),
    "CALLBACK-FAILED": ("Your callback, assignor or interceptor raised an error.", "See `__cause__`."),
    "CANNOT-LISTEN": ("A node or worker cannot listen on this address.", "Use a free address of this machine."),
    "CHECKPOINT-DAMAGED": (
        "The file that records a move between log directories is damaged.",
        "Restore it or move it aside, as the message says.",
    ),
    "CLIENTS-NOT-READY": (
        "Mode on might refuse clients that are served now.",
        "In mode `trial`, `ottla secure status` lists them.",
    ),
    "CLOSED": ("A client, consumer, queue or other object is not open.", "Use it in its block, or create a new one."),
    "COMMIT-FAILED": (
        "The group has rebalanced without this consumer.",
        "Continue reading; some records are redelivered.",
    ),
    "COMMIT-UNKNOWN": (
        "No coordinator confirmed a transaction's commit.",
        "Begin the next transaction with this id, then check whether the records are there. "
        "Replace a consumer that was part of it.",
    ),
    "CONFLICT": (
        "The key's newest record is not the one that the condition names. Nothing was stored.",
        "Read the key again, and decide anew.",
    ),
    "CONNECT-FAILED": (
        "No node responded, TLS failed, or a streams worker or another schema registry cannot be reached.",
        "Start the cluster, use the HTTP port (7080), or check `--ca`. For a worker, check its `--http`.",
    ),
    "CONNECTOR-EXISTS": ("A connector of this name exists, or was changed concurrently.", "Follow the message."),
    "CONNECTION-LOST BROKER-NOT-AVAILABLE NOT-CONTROLLER OFFSET-NOT-AVAILABLE": (
        "A node, or what it needs, is not available now.",
        "Nothing: clients retry.",
    ),
    "DATA-UNUSABLE": (
        "A data or output path cannot be written, or a file to generate exists.",
        "Free some space, change its permissions, or use another path.",
    ),
    "DECOMMISSIONED": (
        "This data directory's node was removed from the cluster.",
        "Move the directory aside, and start the node.",
    ),
    "DELIVERY-FAILED": (
        "Records of `send_nowait` have failed.",
        "See the cause in the message, and send them again. After a timeout, they may be stored already.",
    ),
    "DELIVERY-TIMEOUT": ("A record was not acknowledged in time. It may be stored.", "`ottla doctor`"),
    "DEMO-FAILED SEND-FAILED UNKNOWN-SERVER-ERROR": (
        "An unexpected failure, probably a bug in Ottla.",
        "Report it, with the node's log.",
    ),
    "DEV-NOT-RUNNING": ("This node of `ottla dev` is not running.", "`ottla dev restart N`"),
    "DEV-OTHER-CLUSTER": (
        "The directory's `ottla dev` cluster has another size or port.",
        "Use those, or another `--data`. `ottla dev wipe` deletes all its data.",
    ),
    "DEV-RUNNING": ("The directory's `ottla dev` cluster is already running.", "Use it, or `ottla dev stop`."),
    "DEV-STATE": ("The file that describes an `ottla dev` cluster is damaged.", "Remove it if no node runs."),
    "DIRECTORY-LOCKED": ("Another process uses the data directory.", "Stop it, or use another `--data`."),
    "DOES-NOT-FIT": ("There are too few available nodes for the replicas.", "Add a node first."),
    "ERROR": ("An error without a code of its own.", "Read the message."),
    "FORMAT-UNKNOWN": ("Another release wrote the data directory.", "Start that release."),
    "FORMING": (
        "The node is waiting for the others to form a cluster.",
        "[A node does not join](../troubleshooting.md#a-node-does-not-join)",
    ),
    "IDENTITY-DAMAGED IDENTITY-LOST SNAPSHOT-DAMAGED WAL-DAMAGED": (
        "Files of the data directory are damaged or missing.",
        "[A disk is lost](../troubleshooting.md#a-disk-is-lost)",
    ),
    "IN-CALLBACK": (
        "A callback called a method that waits for the callback, which would deadlock.",
        "Call it outside of the callback.",
    ),
    "INCOMPLETE": ("A command did only a part of its work, or rows may be missing.", "Read the message."),
    "INSECURE": (
        "The network is served without logins, or a secured cluster would be copied into an open one.",
        "Secure it, or add `--insecure`.",
    ),
    "INVALID-EVENT-ID": ("`Last-Event-ID` is not valid for this stream.", "Leave it out."),
    "JOIN-MISMATCH": ("`--join` or the data directory does not fit the cluster.", "Follow the message."),
    "JOIN-REFUSED REGISTRATION-REFUSED": ("The cluster refused the node.", "Read the message."),
    "LOG-DIRECTORY": ("A directory of `log.dirs` is another node's, or none works.", "Correct `log.dirs`."),
    "LOG-DIR-NOT-FOUND REPLICA-NOT-AVAILABLE": (
        "The node has no such log directory, its replica is missing or not ready, or its remote store has failed.",
        "`ottla partition show`.",
    ),
    "LOG-TRUNCATED": (
        "An unclean election or a failover lost records that were read.",
        "`seek`, or `ottla group seek`, to the offset in the message. A later one skips records.",
    ),
    "TOMBSTONES-MISSED": (
        "Compaction has removed tombstones that the reader had not read, so its copy may have deleted keys.",
        "Empty the copy and `seek` to the start, or to the same offset to keep it. For a group: `ottla group seek`.",
    ),
    "METADATA-DIVERGED METADATA-STOPPED RAFT-STOPPED": (
        "The node has stopped, because its metadata may be inconsistent.",
        "Restart it. If it stops again, test its disk and memory.",
    ),
    "METHOD-NOT-ALLOWED NO-SUCH-PATH": ("The HTTP API has no such path or method.", "See [HTTP](http.md)."),
    "NO-QUORUM": ("The node reaches no majority of the voters.", "Start the voters that it names."),
    "NODE-AWAY": (
        "The operation needs a node that is down or drained.",
        "Start, undrain or decommission it.",
    ),
    "NODE-OUTLIER": (
        "A node works much worse than the others.",
        "Check the disk, network or CPU that the message names.",
    ),
    "NODE-STOPPED": ("The node has stopped.", "Read its log."),
    "NOT-ASSIGNED": ("The partition is not assigned to this consumer.", "Use `consumer.assignment`."),
    "NOT-COPARTITIONED": (
        "The inputs of a join or store were written with different partitioners.",
        "Add the `repartition()` that the hint names.",
    ),
    "NAME-IN-USE": (
        "Another streams application with this name is running.",
        "Give one of them another name.",
    ),
    "NOT-PRIMARY": (
        "A switch or a failover has replaced this cluster. Nothing was stored.",
        "Connect to the primary that the message names.",
    ),
    "NOT-READY": (
        "The node is starting or stopping, or has no contact with a controller.",
        "Try again, or ask another node.",
    ),
    "CLOCK": (
        "A node's clock has jumped, or disagrees with the majority's or with a certificate.",
        "Synchronize the machine's clock.",
    ),
    "NOT-SETTLED": (
        "This node still lacks replicas or a vote that it should have.",
        "Stop no other node yet. The message says whether waiting is enough.",
    ),
    "NOTHING-CAME NOTHING-LEFT": (
        "`ottla bench` had nothing to read, or its records stopped arriving.",
        "Read it again with `ottla group seek`, or stop other members.",
    ),
    "PORT-IN-USE": ("Another process has the port.", "Stop it, or use `--http`, `--kafka` (`--base-...` for `dev`)."),
    "PROGRAM-FAILED": (
        "A streams application or a job's module cannot be loaded, or a job's program cannot be started.",
        "Correct what the message names.",
    ),
    "PYSYNCOBJ-CHANGED": ("PySyncObj is not the release that Ottla needs.", "Install Ottla again."),
    "DIRECTORY-COPIED": (
        "Two processes run on [copies of one data directory](../troubleshooting.md#a-node-runs-on-a-copied-disk), "
        "so neither votes.",
        "Stop the one on the clone.",
    ),
    "LOG-WENT-BACK": (
        "A voter lacks entries that it has acknowledged. "
        "It [gets them again](../troubleshooting.md#a-node-runs-on-a-copied-disk).",
        "If nobody restored an old snapshot of its disk, replace the disk.",
    ),
    "QUORUM-UNSAFE": (
        "Too few of the new voters respond, so the voter set is not changed.",
        "Start the unreachable nodes.",
    ),
    "QUOTA-EXCEEDED THROTTLING-QUOTA-EXCEEDED": (
        "The client is over its [quota](configuration.md#quotas).",
        "Wait as long as the response says, or raise the quota.",
    ),
    "READ-AGAIN": (
        "A transaction was aborted, so the same records are redelivered.",
        "Continue reading.",
    ),
    "REPLACED": ("Another process runs as this node.", "Stop one of the two."),
    "RUNNING": ("The test cluster is already running.", "Create another one."),
    "SECOND-CLUSTER": (
        "This node began a new cluster on an empty directory, although its address belongs to a running one.",
        "If it has stored nothing, it joins that one. Otherwise follow the message.",
    ),
    "SECRET-TOO-SHORT SECRET-UNREADABLE": (
        "The secret's file is unreadable, or has fewer than 16 bytes. The cluster's own CA needs 32.",
        "Copy the cluster's secret. For a new cluster: `head -c 32 /dev/urandom \\| base64 > cluster.key`",
    ),
    "SECRET-READABLE": (
        "In [mode on](../guides/security.md#modes), other users of the machine could read the cluster's secret, "
        "or a key file.",
        "`chmod o-r FILE`",
    ),
    "SHARED-VALUE-CHANGED": (
        "A function changed a value that cannot be copied for other branches.",
        "Return a new one instead.",
    ),
    "STEP-FAILED": ("A function of a streams application raised an error.", "Correct it, or set `on_error`."),
    "STORAGE-FAILED": ("A write or sync failed, and the node stopped.", "Check the disk, then start it."),
    "STORE-UNREADABLE": (
        "A store has a key or value that its present type cannot decode.",
        "Run `ottla streams rebuild`, or go back to the old type.",
    ),
    "TRANSACTION-ABORTED": (
        "The transaction was aborted, for the reason in the message.",
        "Run its block again if the error is `retriable`. Otherwise correct the cause.",
    ),
    "TXN-BUSY": ("An open transaction of the client uses this id or consumer.", "Leave its block, or use another one."),
    "UNDECODABLE-RECORD": ("A record is not of the consumer's type.", '`seek` past it, or `on_error="skip"`.'),
    "UNENCODABLE-RECORD": ("A record does not fit the producer's type or schema.", "Send one that fits."),
    "UNREADABLE": (
        "A file, or the bucket of a backup, cannot be read or written.",
        "Check its name and permissions, and the free disk space or the network.",
    ),
    "UNSUPPORTED-MEDIA-TYPE": (
        "The request's content type is not JSON.",
        "Send `content-type: application/json`.",
    ),
    "USAGE": ("The command line is wrong.", "Add `--help`."),
    "WRONG-CLUSTER": ("This node belongs to another cluster.", "Correct the address; over HTTP use `-` as the id."),
    "WRONG-LEVEL": (
        "A node's release does not support the cluster's feature level.",
        "Install the release that the message names, or upgrade with a full stop (docs/upgrading.md).",
    ),
    "WRONG-PORT": ("HTTP was sent to the Kafka port.", "Use the HTTP port (7080)."),
    "WRONG-SECRET": ("The nodes have different secrets.", "Give all the same `--secret-file`."),
    # Kafka's
    "MESSAGE-TOO-LARGE RECORD-LIST-TOO-LARGE": (
        "A record, batch or request is too large.",
        "Send less, or raise `max.message.bytes`, `segment.bytes` or `frame.bytes.max`.",
    ),
    "CONCURRENT-TRANSACTIONS UNSTABLE-OFFSET-COMMIT": ("A transaction has not ended everywhere yet.", "Try again."),
    "UNSUPPORTED-COMPRESSION-TYPE UNSUPPORTED-FOR-MESSAGE-FORMAT UNSUPPORTED-VERSION": (
        "The client is too old or too new, or the cluster's level is too low.",
        "Update it, or see `ottla upgrade status`.",
    ),
    "INELIGIBLE-REPLICA INVALID-UPDATE-VERSION STALE-BROKER-EPOCH TRANSACTION-COORDINATOR-FENCED": (
        "A request between nodes is out of date.",
        "Nothing.",
    ),
    "NO-LEADER NO-QUORUM-LEADER NODE-FENCED NODE-SILENT OTHER-CLUSTER REPLICAS-OFFLINE TOO-FEW-IN-SYNC": (
        "In the [diagnosis](monitoring.md#the-diagnosis): a node, a partition or the quorum does not serve clients.",
        "`ottla doctor` names the remedy.",
    ),
    "BALANCE-BLOCKED BEHIND FEW-REPLICAS LEADERS-UNEVEN NODE-DRAINED NODE-GONE VOTERS": (
        "In the diagnosis: replicas, leaders or votes are not where they should be.",
        "`ottla doctor` names the remedy.",
    ),
    "DISK-FAILED DISK-FILLING DISK-FULL KEYS-MISPLACED LOGS-QUARANTINED RECORDS-DROPPED REMOTE-STORE REPLICAS-DIFFER": (
        "In the diagnosis: a disk, a log or the remote store has a problem.",
        "`ottla doctor` names the remedy.",
    ),
    "ACLS CERTIFICATE FILE-LIMIT INSTALLATION LISTENERS MIXED-RELEASES RETENTION SECRETS": (
        "In the diagnosis: a setting, a credential or an installation has a problem.",
        "`ottla doctor` names the remedy.",
    ),
    "DEAD-LETTERS GROUP-IDLE GROUP-STUCK QUEUE-STALLED TRANSACTION-STUCK UNREAD-AT-RISK UNREAD-DELETED": (
        "In the diagnosis: records or jobs are not being processed.",
        "`ottla doctor` names the remedy.",
    ),
    "APPLICATION-FAILED APPLICATION-STOPPED CONNECTOR-FAILING MIRROR-BEHIND MIRROR-NOTICE": (
        "In the diagnosis: a Streams application, a connector or a mirror does not work.",
        "`ottla doctor` names the remedy.",
    ),
    "NOT-EXAMINED": (
        "A part of the cluster could not be examined, so its problems are unknown.",
        "Solve any other problem, and try again.",
    ),
    "NO-SUCH-KEY": ("The key has no record, or its newest one is a tombstone.", "To wait for a value, add `wait_s`."),
    "NO-SUCH-RECORD": (
        "The partition has no readable record at this offset: it is deleted, compacted, uncommitted, not written yet, "
        "or a transaction marker.",
        "Read the partition: `GET /v1/topics/{topic}/records?partition=0`.",
    ),
    "SCHEMA-INCOMPATIBLE": (
        "The schema is incompatible with other versions of its subject.",
        "The message says what breaks: [change a schema](../guides/schemas.md#change-a-schema).",
    ),
    "SCHEMA-INVALID": ("The text is not a valid schema of its type.", "Correct what the message names."),
    "SCHEMA-NOT-FOUND": ("The registry has no such subject, version or id.", "`ottla schema ls`"),
    "SCHEMA-REFUSED": (
        "The schema registry refused a request for another reason.",
        "The message names the cause: [schemas](schemas.md#errors).",
    ),
    "ADDRESS-UNREACHABLE": (
        "A node runs, but the client cannot connect to its advertised address.",
        "Check the network, or set `http.external.listen` and `http.external.advertise`.",
    ),
    "FOREIGN-PAGE UNKNOWN-HOST": (
        "A cross-origin request, or a browser without a login used a host name that is not the node's.",
        "Use the node's own [console](../guides/console.md#who-can-open-it), at its IP address.",
    ),
    "TOO-MANY-LOGINS TOO-MANY-USERS": (
        "Too many passwords are being checked, or too many users send HTTP requests to this node.",
        "Try again, or use another node.",
    ),
    "SECRET-MISSING": (
        "The cluster is in [mode on](../guides/security.md#modes), but this node has no secret.",
        "Start it with the cluster's `--secret-file`.",
    ),
    "TOO-MANY-CONNECTIONS TOO-MANY-STREAMS": (
        "The node has too many connections, or too many [event streams](http.md#events): `connections.followers.max` "
        "in all, or streams of 200 different topics, partitions or options for this user. "
        "A streams worker serves at most 200 streams.",
        "Use another node. For more connections, raise `connections.max` or the [limit of open "
        "files](cluster.md#open-files).",
    ),
    "MEMORY-LIMIT": (
        "The request has waited too long for [memory](cluster.md#memory). Nothing was written.",
        "Try again, or raise `inflight.bytes.max`.",
    ),
    "CONFIG INVALID-CONFIG INVALID-REQUEST INVALID-REQUIRED-ACKS": (
        "A setting, an argument or the request is wrong.",
        "Read the message.",
    ),
    "ELECTION-NOT-NEEDED NO-REASSIGNMENT-IN-PROGRESS": (
        "The partition needs no other leader, or no move is in progress.",
        "Nothing.",
    ),
    "BROKER-ID-NOT-REGISTERED GROUP-ID-NOT-FOUND NOT-FOUND RESOURCE-NOT-FOUND TRANSACTIONAL-ID-NOT-FOUND "
    "UNKNOWN-TOPIC-OR-PARTITION": (
        "What was named does not exist, such as a node, group, transactional id, topic or user. "
        "Or the group is of another type.",
        "Check the name: `ottla node ls`, `group ls`, `txn ls`, `topic ls`, `user ls`.",
    ),
    "DUPLICATE-RESOURCE": ("There already is a user of this name.", "`ottla user passwd NAME` changes the password."),
    "UNACCEPTABLE-CREDENTIAL UNSUPPORTED-SASL-MECHANISM": (
        "The user name, the new password, the SCRAM credential or the SASL mechanism is not accepted.",
        "Read the message.",
    ),
    "CLUSTER-AUTHORIZATION-FAILED GROUP-AUTHORIZATION-FAILED TOPIC-AUTHORIZATION-FAILED": (
        "The user lacks a [permission](security.md#permissions).",
        "`ottla acl test USER OPERATION RESOURCE` says why; `ottla acl grant` allows it.",
    ),
    "COORDINATOR-LOAD-IN-PROGRESS COORDINATOR-NOT-AVAILABLE FENCED-LEADER-EPOCH LEADER-NOT-AVAILABLE NOT-COORDINATOR "
    "NOT-LEADER-OR-FOLLOWER UNKNOWN-LEADER-EPOCH": (
        "A leader or coordinator is changing or missing.",
        "If it persists, run `ottla doctor`",
    ),
    "CORRUPT-MESSAGE": (
        "A batch of records is damaged.",
        "Clients send it again; readers can [skip it](kafka.md#unreadable-batches).",
    ),
    "ELIGIBLE-LEADERS-NOT-AVAILABLE PREFERRED-LEADER-NOT-AVAILABLE": (
        "The chosen replica is down, drained or not in sync.",
        "Start or undrain its node, and let it catch up. See "
        "[No leader](../troubleshooting.md#a-partition-has-no-leader).",
    ),
    "FENCED-INSTANCE-ID UNRELEASED-INSTANCE-ID": (
        "Two processes use one `instance_id`.",
        "Give each its own, or stop one.",
    ),
    "FENCED-MEMBER-EPOCH ILLEGAL-GENERATION MEMBER-ID-REQUIRED REBALANCE-IN-PROGRESS STALE-MEMBER-EPOCH "
    "UNKNOWN-MEMBER-ID": ("The group has changed, or excluded this member.", "Nothing: consumers join again."),
    "GROUP-MAX-SIZE-REACHED": (
        "The group has too many members, or the node too many groups.",
        "Raise the setting that the message names, such as `group.consumer.max.size`.",
    ),
    "GROUP-SUBSCRIBED-TO-TOPIC NON-EMPTY-GROUP": ("The group has active members.", "Stop the group's consumers first."),
    "INCONSISTENT-GROUP-PROTOCOL": (
        "The member shares no assignor with the group, or the group is of another type, such as a share group.",
        "Use the other members' assignor, or another group name.",
    ),
    "INCONSISTENT-TOPIC-ID": ("A directory belongs to a deleted topic of that name.", "Read the message."),
    "INVALID-COMMIT-OFFSET-SIZE": (
        "A commit or another change of a group is too large to store.",
        "Commit fewer partitions at once, or raise the [limit](limits.md).",
    ),
    "INVALID-GROUP-ID": ("The group's name is empty or too long.", "Use 1 to 32,767 bytes."),
    "INVALID-PARTITIONS": (
        "The number of partitions is invalid.",
        "Use 1 to 10,000. It can only grow.",
    ),
    "INVALID-PRODUCER-ID-MAPPING PRODUCER-FENCED": (
        "Another producer uses this transactional id, its transaction has timed out, or the id has expired, by "
        "default after an unused week.",
        "Create a new producer, with an id for each process.",
    ),
    "INVALID-TRANSACTION-TIMEOUT": (
        "The transaction's timeout is 0 or above `transaction.max.timeout.ms`, by default 15 minutes.",
        "Use a shorter one.",
    ),
    "OPERATION-NOT-ATTEMPTED": ("Another partition of the request failed.", "Correct that first."),
    "TRANSACTION-ABORTABLE": ("The transaction was aborted, perhaps after its timeout.", "Abort it, and begin again."),
    "INVALID-TXN-STATE": (
        "A batch, commit or abort does not match the state of its transaction.",
        "Read the message. `ottla txn ls` shows the state.",
    ),
    "INVALID-PRODUCER-EPOCH": (
        "A newer producer with this id has fenced this one, or its transaction has timed out.",
        "Give each process its own id. Then create a new producer, or in the SDK a new client.",
    ),
    "TELEMETRY-TOO-LARGE UNKNOWN-SUBSCRIPTION-ID": (
        "A client's telemetry is too large, or its subscription has changed.",
        "Nothing: only its metrics are affected.",
    ),
    "INVALID-RECORD": ("The topic refuses the record.", "Read the message. A compacted topic needs keys."),
    "INVALID-RECORD-STATE": (
        "The lock of a job has ended or may not be renewed, and another worker may get the job.",
        "Nothing, or renew locks while a job runs.",
    ),
    "INVALID-SHARE-SESSION-EPOCH SHARE-SESSION-NOT-FOUND SHARE-SESSION-LIMIT-REACHED": (
        "A Kafka client's share session is unknown or has a stale epoch, or the node has too many sessions.",
        "Nothing: clients open another one.",
    ),
    "FENCED-STATE-EPOCH": (
        "A queue was reset while a worker held some of its jobs.",
        "Nothing: the worker gets new jobs.",
    ),
    "INVALID-REGULAR-EXPRESSION": (
        "The pattern is too long, or not valid RE2.",
        "Correct it. RE2 has no look-around.",
    ),
    "INVALID-REPLICA-ASSIGNMENT INVALID-REPLICATION-FACTOR": (
        "The cluster has too few nodes, or refuses the named ones, such as an unknown or drained node.",
        "Ask for fewer replicas, add nodes, or follow the message.",
    ),
    "INVALID-SESSION-TIMEOUT": (
        "The session timeout is outside the allowed range.",
        "Use one in the range that the message names.",
    ),
    "INVALID-TIMESTAMP": (
        "A record's timestamp is invalid, or too far from the broker's time.",
        "Send milliseconds since 1970.",
    ),
    "INVALID-TOPIC": ("The name is not allowed, or is that of an internal topic.", "Choose another name."),
    "KAFKA-STORAGE-ERROR": ("A disk is full or failed, or a log is damaged.", "`ottla doctor`"),
    "NONE": ("No error.", "Nothing."),
    "NOT-ENOUGH-REPLICAS": (
        "Too few replicas are in sync, a mirror or a restore writes the topic, a transaction's coordinator is "
        "unavailable, or the partition has [too many producers](limits.md). Nothing was stored.",
        "Start the missing nodes, finish the restore, or [promote](recovery.md#promotion) the topic.",
    ),
    "NOT-ENOUGH-REPLICAS-AFTER-APPEND": (
        "The ISR shrank below the minimum after the append. The record may be stored.",
        "Start the missing nodes.",
    ),
    "OFFSET-METADATA-TOO-LARGE": ("The metadata of an offset commit is too long.", "See `offset.metadata.max.bytes`."),
    "OFFSET-OUT-OF-RANGE": (
        "The log does not have this offset.",
        "`ottla group seek`, or set `auto_offset_reset`. The start may repeat records, and the end may skip them.",
    ),
    "OUT-OF-ORDER-SEQUENCE-NUMBER UNKNOWN-PRODUCER-ID": (
        "Earlier records of this producer are missing.",
        "The SDK recovers automatically. With other clients, create a new producer.",
    ),
    "POLICY-VIOLATION TOPIC-DELETION-DISABLED": (
        "A rule or a setting forbids it. For example, a compacted topic cannot be trimmed.",
        "Read the message.",
    ),
    "REQUEST-TIMED-OUT": ("The request timed out, and may still be applied.", "`ottla doctor`, then try again."),
    "TOPIC-ALREADY-EXISTS": ("The topic exists already.", "Use it, or another name."),
    "TRANSACTIONAL-ID-AUTHORIZATION-FAILED": (
        "The user lacks a permission for this id, or the cluster's level is too low for transactions.",
        "See the message; `ottla upgrade status` shows the level.",
    ),
    "UNKNOWN-TOPIC-ID": ("The topic was deleted, or the node does not know it yet.", "Check `ottla topic ls`."),
    "STREAMS-INVALID-TOPOLOGY": (
        "The topology of a Kafka Streams application is invalid.",
        "The message names the part that is wrong.",
    ),
    "UNSUPPORTED-ASSIGNOR": ("The nodes have no such assignor.", "Use `uniform` or `range`."),
}
"""The meaning and the remedy of each code, whose prefix is left out. Codes of one entry share a row."""


def source_trees() -> Iterator[ast.Module]:
    """Yield every installed module that may have a code."""
    setup = configparser.ConfigParser()
    setup.read(ROOT / "setup.cfg")
    places = [line.split("=")[1].strip() for line in setup["options"]["package_dir"].strip().splitlines()]
    for place in places:
        for path in sorted((ROOT / place).rglob("*.py")):
            text = path.read_text()
            if "OTTLA-" in text or "class ErrorCode" in text:
                yield ast.parse(text, str(path))


def strings(tree: ast.Module) -> Iterator[str]:
    """Yield all strings of a module except its docstrings."""
    documentation = {id(node.value) for node in ast.walk(tree) if isinstance(node, ast.Expr)}
    for node in ast.walk(tree):
        if isinstance(node, ast.Constant) and id(node) not in documentation:
            if isinstance(node.value, str):
                yield node.value
            elif isinstance(node.value, bytes):
                yield node.value.decode("latin-1")


def named_codes(tree: ast.Module) -> set[str]:
    """Return the ``OTTLA-...`` in a module's strings."""
    return {code for text in strings(tree) for code in CODE.findall(text)}


def numbered_codes(tree: ast.Module) -> dict[str, int]:
    """Return the members of ``ErrorCode``, in the form that people see, if the module defines it."""
    found: dict[str, int] = {}
    for node in ast.walk(tree):
        if isinstance(node, ast.ClassDef) and node.name == "ErrorCode":
            for line in node.body:
                if isinstance(line, ast.Assign) and isinstance(line.targets[0], ast.Name):
                    name = line.targets[0].id.removesuffix("_EXCEPTION").replace("_", "-")
                    found[f"OTTLA-{name}"] = int(ast.literal_eval(line.value))
    return found


@cache
def source_codes() -> dict[str, int | None]:
    """Return every code in the source, with its number if it has one."""
    codes: dict[str, int | None] = {}
    for tree in source_trees():
        codes.update(numbered_codes(tree))
        for code in named_codes(tree):
            codes.setdefault(code, None)
    return codes


def explained_codes() -> list[str]:
    """Return every code that has sentences."""
    return [f"OTTLA-{name}" for names in SENTENCES for name in names.split()]


def page() -> str:
    """Return the content that docs/reference/errors.md should have."""
    from ottla.client import ErrorCode

    numbers = source_codes()
    retriable = ", ".join(str(code.value) for code in ErrorCode if code.retriable)
    rows = []
    for names, (meaning, remedy) in SENTENCES.items():
        known = [(code, numbers.get(code)) for code in sorted(f"OTTLA-{name}" for name in names.split())]
        shown = ", ".join(code if number is None else f"{code} ({number})" for code, number in known)
        rows.append(f"|{shown}|{meaning.removesuffix('.')}|{remedy.removesuffix('.')}|\n")
    return INTRODUCTION.format(retriable=retriable) + "".join(sorted(rows)) + REASONS + "".join(sorted(reason_rows()))


def reason_rows() -> Iterator[str]:
    """Yield a row for each member of ``Reason``, with the docstring that follows it."""
    tree = ast.parse((ROOT / "common/reasons.py").read_text())
    body = next(node.body for node in tree.body if isinstance(node, ast.ClassDef) and node.name == "Reason")
    for member, meaning in zip(body[1::2], body[2::2], strict=True):
        assert isinstance(member, ast.Assign)
        assert isinstance(meaning, ast.Expr)
        yield f"|`{ast.unparse(member.targets[0]).lower()}`|{ast.literal_eval(meaning.value).removesuffix('.')}|\n"


def main() -> int:
    """Write or print the page."""
    parser = argparse.ArgumentParser(description="The page of error codes, from the source.")
    parser.add_argument("--write", action="store_true", help="write docs/reference/errors.md rather than print it")
    if parser.parse_args().write:
        PAGE.write_text(page())
    else:
        sys.stdout.write(page())
    return 0


if __name__ == "__main__":
    raise SystemExit(main())
