"""The settings in which each planted bug is hunted, and the first seed that caught it.

A kind of fault that has nothing to do with a bug only slows the hunt down, so each has its own few.
"""

from .queue_searches import QUEUE_HUNTS, QUEUE_WHY_NOT
from .seed_search import Hunt
from .transaction_searches import TXN_HUNTS, TXN_WHY_NOT

SNAPSHOTS = {"raft_snapshot_entries": 20, "raft_log_entries_kept": 0}
"""With these settings, a voter that was away for a few seconds needs a snapshot."""

SMALL_FETCHES = {"replica_fetch_max_bytes": 512}
"""With this setting, a follower that was away needs many answers."""

HUNTS: dict[str, Hunt] = {
    "deletion_told_before_written": Hunt(
        "kill-all,comeback", workload="deletion", seconds=40.0, seed=88, found_by="came-back", median=1.0
    ),
    "segment_young_after_restart": Hunt(
        "kill-all,rolling", workload="deletion", seconds=40.0, seed=0, found_by="outlived"
    ),
    "deleted_topic_stays_on_disk": Hunt("kill", workload="deletion", seed=0, found_by="files of removed replicas"),
    "ack_before_sync": Hunt("power-all,slowdisk", workload="flush", seed=10, found_by="leader completeness"),
    "ack_early": Hunt("kill,partition", seed=0, found_by="ISR completeness", median=1.0),
    "below_min_insync": Hunt("fall,last-one", nodes=5, seed=0, found_by="ISR completeness", median=1.0),
    "read_past_high_watermark": Hunt(
        "kill,partition,frozen-view", seed=2, found_by="duplicate, inconsistent-offsets", median=2.0
    ),
    "no_maximal_isr": Hunt("stale-join", seconds=30.0, seed=2, found_by="ISR completeness", median=1.0),
    "isr_counted_before_committed": Hunt("lagging-leader", seed=1, found_by="leader completeness", median=3.0),
    "isr_joins_behind": Hunt("kill-while-cut,kill,slowdisk", seed=6, found_by="ISR completeness", median=1.0),
    "truncate_to_high_watermark": Hunt(
        "kill,kill-all,kill-while-cut", seed=0, found_by="leader completeness", median=1.0
    ),
    "no_divergence_check": Hunt(
        "partition,pause,frozen-view", seed=0, found_by="duplicate, inconsistent-offsets, equal logs", median=1.0
    ),
    "sent_is_held": Hunt("kill,delay,partition", seed=1, found_by="ISR completeness", median=2.0),
    "truncate_to_zero_epoch": Hunt("partition,pause,frozen-view", seed=0, found_by="whole again in time"),
    "acks_survive_epochs": Hunt(
        "comeback", seconds=30.0, seed=4, found_by="inconsistent-offsets, lost-write", median=3.0
    ),
    "no_epoch_fencing": Hunt("comeback", seconds=30.0, nodes=5, seed=6, found_by="a fetch counts in its epoch"),
    "deposed_leads_on": Hunt("pause,frozen-view", seed=0, found_by="whole again in time", median=1.0),
    "lease_not_rechecked": Hunt("pause,frozen-view,partition"),
    "high_watermark_unbounded": Hunt(
        "kill,partition", settings=SMALL_FETCHES, seed=3, found_by="offsets in order", median=4.0
    ),
    "latest_before_epoch_start": Hunt("kill,pause,partition", seed=0, found_by="latest offset", median=1.0),
    "isr_no_cas": Hunt("lagging-leader,kill-while-cut,stale-join"),
    "isr_takes_stale_incarnation": Hunt("stale-join", seconds=30.0, seed=2, found_by="ISR completeness", median=3.0),
    "isr_takes_fenced": Hunt("kill,pause,stale-join,delay", seed=18, found_by="ISR completeness", median=4.0),
    "no_unclean_shutdown_check": Hunt("power,last-one", seed=0, found_by="ISR completeness", median=4.0),
    "boot_id_ignored": Hunt("power,last-one", seed=0, found_by="leader completeness"),
    "elr_not_kept": Hunt("fall", nodes=5, seed=2, found_by="leader completeness"),
    "unclean_election": Hunt("fall", nodes=5, seed=0, found_by="leader completeness"),
    "leader_epoch_kept": Hunt("kill,pause", seed=0, found_by="whole again in time"),
    "incarnation_resumes": Hunt("failpoint,kill,rolling", seed=0, found_by="no fenced member of the ISR"),
    "unfenced_too_early": Hunt("pause,frozen-view,partition", seed=0, found_by="unfenced once it knows"),
    "removed_before_caught_up": Hunt("member,kill", nodes=5, seed=3, found_by="whole again in time", median=1.0),
    "added_counts_at_once": Hunt("member,kill", nodes=5, seed=0, found_by="leader completeness", median=1.0),
    "leader_outside_target": Hunt("member,kill", nodes=5, seed=0, found_by="the leader is in the ISR", median=1.0),
    "drain_ignored": Hunt("member,kill", nodes=5, seed=0, found_by="a drained broker leads nothing", median=1.0),
    "epoch_kept_when_a_replica_goes": Hunt("member,delay,partition", nodes=5, seconds=30.0),
    "raft_counts_unsynced": Hunt("swap", workload="meta", seed=1, found_by="equal images"),
    "raft_answers_before_sync": Hunt("swap", workload="meta", seed=0, found_by="not-linearizable"),
    "raft_sync_skipped": Hunt("swap", workload="meta", seed=2, found_by="not-linearizable, equal images"),
    "raft_votes_twice": Hunt("slow-election", workload="meta", nodes=5, seed=0, found_by="one leader in a term"),
    "vote_not_persisted": Hunt("slow-election", workload="meta", nodes=5),
    "term_not_persisted": Hunt("kill-all,kill,swap", workload="meta"),
    "barrier_without_majority": Hunt("depose", workload="meta", rate=60.0, seed=17, found_by="not-linearizable"),
    "request_executed_twice": Hunt(
        "kill,partition,delay,transfer",
        workload="meta",
        seed=59,
        found_by="one result for a request",
    ),
    "result_of_another_request": Hunt(
        "kill,partition,delay,transfer", workload="meta", seed=2, found_by="not-linearizable"
    ),
    "snapshot_keeps_old_image": Hunt("partition,pause,kill", settings=SNAPSHOTS, seed=0, found_by="equal images"),
    "roles_missed_in_snapshot": Hunt(
        "partition,pause,frozen-view", settings=SNAPSHOTS, seed=44, found_by="whole again in time"
    ),
    "observer_serves_uncommitted": Hunt(
        "partition,pause,swap", workload="meta", observers=1, seed=1, found_by="equal images"
    ),
    "no_idempotence": Hunt("kill,delay", workload="idem", seed=0, found_by="duplicate"),
    "dedup_lost_at_restart": Hunt("kill,kill-all", workload="idem", seed=0, found_by="producers as the log has them"),
    "dedup_lost_at_failover": Hunt("kill,partition", workload="idem", seed=0, found_by="producers as the log has them"),
    "dedup_survives_truncation": Hunt(
        "comeback", workload="idem", seconds=30.0, seed=0, found_by="producers as the log has them", median=1.0
    ),
    "dedup_off_by_one": Hunt("kill,delay", workload="idem", seed=0, found_by="duplicate"),
    "log_ends_at_recovery_point": Hunt("kill-all,kill", seed=0, found_by="leader completeness"),
    "torn_tail_kept": Hunt("power,failpoint", seed=0, found_by="whole again in time"),
    "recovery_point_unsynced": Hunt("power"),
    "deleted_log_reused": Hunt(
        "kill,pause", workload="remake", seed=0, found_by="inconsistent-offsets, lost-write, phantom-read", median=1.0
    ),
    "cleaner_drops_newest": Hunt("kill", workload="compact", seed=0, found_by="lost-key, views-differ"),
    "cleans_above_high_watermark": Hunt("kill,partition,comeback,pause", workload="compact", rate=60.0),
    "tombstone_goes_at_once": Hunt("kill", workload="compact", rate=40.0, seed=15, found_by="lost-key"),
    "swap_undone_half": Hunt("power,failpoint", workload="compact", rate=40.0, seed=3, found_by="lost-key"),
    "cut_and_swapped_back": Hunt("kill,partition,comeback,pause", workload="compact", rate=60.0),
    "retention_above_high_watermark": Hunt(
        "kill,partition,pause,delay", workload="compact", rate=120.0, seed=0, found_by="offsets in order"
    ),
    "retention_takes_too_much": Hunt("kill", workload="compact", seed=2, found_by="lost-record"),
    "damage_not_looked_for": Hunt("rot,corrupt,kill", seed=1, found_by="equal logs"),
    "damage_opens_again": Hunt("rot,kill", workload="compact"),
    "crc_not_looked_at": Hunt("rot,corrupt,kill", seed=1, found_by="equal logs"),
    "offset_commit_no_generation": Hunt(
        "coordinator", workload="group", seed=0, found_by="lost-commit, old-commit-accepted"
    ),
    "commit_acked_early": Hunt("coordinator", workload="group", seed=0, found_by="lost-commit, two-owners"),
    "deposed_coordinator_acks": Hunt("coordinator", workload="group", seed=3, found_by="lost-commit"),
    "deposed_coordinator_tells": Hunt("lone-coordinator", workload="group", seed=1, found_by="lost-commit"),
    "coordinator_loads_too_little": Hunt("coordinator", workload="group", seed=0, found_by="lost-commit"),
    "coordinator_answers_unloaded": Hunt("slow-load", workload="group", seed=0, found_by="two-owners"),
    "sessions_end_with_their_coordinator": Hunt(
        "coordinator", workload="group", seed=0, found_by="slow-settle, uncommitted, unhandled"
    ),
    "given_before_let_go": Hunt("coordinator", workload="group", seed=0, found_by="two-owners"),
    "silence_lets_go": Hunt("coordinator", workload="group", seed=0, found_by="two-owners"),
    "fenced_heartbeat_accepted": Hunt("coordinator", workload="group", seed=4, found_by="slow-settle"),
    "classic_session_never_ends": Hunt("coordinator", workload="group", seed=1, found_by="slow-settle"),
    "commits_what_is_fetched": Hunt("coordinator", workload="group", seed=0, found_by="commit-past-handled"),
    "commits_what_was_lost": Hunt("coordinator", workload="group", seed=1, found_by="commit-unowned"),
    "revokes_under_the_handler": Hunt("coordinator", workload="group", seed=2, found_by="two-owners"),
    "fenced_member_keeps_all": Hunt("coordinator", workload="group", seed=4, found_by="two-owners"),
    **TXN_HUNTS,
    **QUEUE_HUNTS,
    "permission_is_remembered": Hunt("kill,rolling", workload="access", seed=0, found_by="refused-in-vain", median=1.0),
    "removed_user_stays": Hunt("kill,rolling", workload="access", seed=0, found_by="no-permission", median=1.0),
}

WHY_NOT: dict[str, str] = {
    "recovery_point_unsynced": "A log that ends below its recovery point is fetched again, so one power loss does no "
    "harm. Tests of the log catch it.",
    "cleans_above_high_watermark": "Uncommitted records are in the last segment, which is not cleaned. A unit test "
    "catches it.",
    "cut_and_swapped_back": "Truncations do not reach the segments that are cleaned. A unit test catches it.",
    "damage_opens_again": "None of 128 seeds showed harm from it. The tests of the scrubber catch it.",
    "epoch_kept_when_a_replica_goes": "Whole nodes open a new stream, which drops late fetches. Random histories of "
    "the metadata catch it.",
    "lease_not_rechecked": "Image and roles change in one step, so the check is a second safeguard.",
    "isr_no_cas": "A partition has one ISR request in flight, so this is a second safeguard. Unit tests catch it.",
    "vote_not_persisted": "Whole nodes restart more slowly than an election takes. The simulation of the quorum "
    "catches it (`vote_forgotten`).",
    "term_not_persisted": "As for the vote (`hard_state_forgotten`).",
    **TXN_WHY_NOT,
    **QUEUE_WHY_NOT,
}
"""The reasons why some bugs cannot be caught."""
