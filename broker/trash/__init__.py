"""The trash, from which deleted topics and removed records are undeleted. Kafka has no counterpart.

The metadata says what is in the trash (``TrashEntry``), and each node keeps its own copies of those records:

* A deletion adds an entry in the same command. Nodes rename the logs.
* A trim is stored in the entry before it begins. Segments within its offsets are moved when they leave the log.
* A lowered retention adds an entry too, but takes effect in a partition only when its leader has added the log start.

A node deletes the copies that no entry covers, and the oldest ones when it needs their space (``keeper``). So the
metadata never promises records: an undelete first asks all nodes what they have (``plan``). Then it creates a
topic with a new id (``undelete``), which gets its records in one of two ways:

* If some replica of each partition has its whole log, the new topic has the same replicas. Those with a whole log are
  its ISR, and rename their directories back. The others replicate as usual.
* Otherwise one node reads the pieces from all nodes (``reader``), and writes them with the requests that restore a
  backup. That is so for trimmed records, for an incomplete trash, and for a tiered log's last segments.

Invariants:

* A copy is read beyond its high watermark only if an election could have made its replica the leader.
* A transactional batch returns only if its commit marker was read.
* Each offset of the planned range is either undeleted, or reported as missing.
* An undelete by renaming ends only when each replica that could be elected has opened its log.
"""
