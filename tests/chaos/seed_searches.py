"""The settings in which each planted bug is searched for, and the first seed that caught it.

A kind of fault that has nothing to do with a bug only slows the search down, so each has its own few.
"""

from .queue_searches import QUEUE_SEARCHES, QUEUE_WHY_NOT
from .seed_search import SeedSearch
from .transaction_searches import TXN_SEARCHES, TXN_WHY_NOT

SNAPSHOTS = {"raft_snapshot_entries": 20, "raft_log_entries_kept": 0}
"""With these settings, a voter that was away for a few seconds needs a snapshot."""

SMALL_FETCHES = {"replica_fetch_max_bytes": 512}
"""With this setting, a follower that was away needs many answers."""

BALANCING_TESTS = {
    "moves_without_limit": "test_an_empty_node_takes_over",
    "most_copies_first": "test_an_empty_node_takes_over",
    "copy_dropped_before_repair": "test_an_empty_node_takes_over",
    "moves_in_doubtful_quorum": "test_a_new_controller_waits_before_it_repairs",
    "moves_during_upgrade": "test_nothing_is_repaired_during_an_upgrade",
    "moves_in_network_fault": "test_nothing_is_repaired_while_many_nodes_are_away",
    "needless_repair_continues": "test_a_returning_node_cancels_repairs",
    "pin_ignored": "test_the_replicas_of_a_node_that_is_gone_are_rebuilt_except_pinned_ones",
    "drained_node_repaired": "test_a_drained_node_keeps_its_replicas",
}
"""The directed tests for bugs in automatic moves, which need the faults of tests/simulation/balancing.py."""

TIERING_TESTS = {
    "part_name_used_again": "faults.py::test_leaders_that_take_turns_use_no_name_twice_and_no_parts_overlap",
    "parts_overlap": "faults.py::test_leaders_that_take_turns_use_no_name_twice_and_no_parts_overlap",
    "deposed_leader_uploads": "faults.py::test_the_upload_of_a_deposed_leader_does_not_count",
    "failed_uploads_count": "faults.py::test_failed_uploads_do_not_count_for_retention",
    "stale_log_leads": "storage.py::test_a_leader_of_an_unclean_election_continues_the_store",
    "start_of_first_segment": "storage.py::"
    "test_a_trim_survives_restarts_and_uploads_go_on_after_everything_was_trimmed",
    "uploads_end_after_expiry": "faults.py::test_records_expire_on_the_disks_while_the_store_is_down",
    "footer_lacks_later_aborts": "storage.py::test_a_transaction_across_several_parts_stays_aborted",
    "missing_object_is_out_of_range": "faults.py::test_a_consumer_neither_jumps_nor_spins_while_records_are_missing",
    "damaged_batch_uploaded": "storage.py::test_a_damaged_batch_of_the_leader_is_not_uploaded",
    "old_pointer_believed": "storage.py::test_a_recovered_quorum_with_an_old_pointer_takes_over_the_later_parts",
}
"""The directed tests for bugs in tiered storage, in tests/simulation/test_tiered_*.py."""

MIRRORED_TESTS = {
    "mirror_takes_markers": "topics.py::test_an_open_transaction_ends_without_a_marker_in_a_mirrored_log",
    "mirror_expires": "topics.py::test_only_the_start_deletes_segments_until_the_promotion",
    "compacts_above_fork": "topics.py::test_a_record_above_the_fork_replaces_no_older_one",
    "uploads_above_fork": "topics.py::test_only_records_below_the_fork_are_uploaded_and_a_tiered_start_rises",
    "empty_start_acked_early": "topics.py::test_a_result_waits_for_the_in_sync_replicas",
    "empty_follower_stays_ahead": "topics.py::"
    "test_a_replica_follows_a_new_leader_that_has_not_begun_at_the_high_offset",
    "fenced_mirror_commits": "groups.py::test_only_the_present_writer_commits_offsets",
    "only_last_truncation": "truncations.py::test_a_replica_that_has_missed_two_truncations_applies_both",
    "absent_replica_not_truncated": "truncations.py::"
    "test_an_eligible_replica_that_was_away_is_truncated_before_it_leads",
    "truncation_keeps_checkpoints": "truncations.py::"
    "test_after_a_reset_a_log_begins_lower_and_no_checkpoint_brings_back_its_old_offsets",
    "truncation_repeated": "truncations.py::test_a_truncation_is_applied_once_even_if_the_log_has_no_records_since",
    "truncation_of_later_epochs": "truncations.py::"
    "test_a_lost_mark_costs_no_later_record_and_a_moved_log_keeps_its_mark",
}
"""The directed tests for bugs in mirrored topics, in tests/simulation/test_mirrored_*.py."""

ABSENCE_TESTS = {
    "compaction_outruns_replica": "test_a_replica_that_was_down_too_long_starts_afresh",
    "tombstones_wait_for_nobody": "test_a_slow_copy_ends_although_keys_are_deleted_and_leaders_change",
    "copy_kept_under_any_leader": "test_a_copy_starts_afresh_if_its_next_leader_has_removed_more",
    "compacted_log_truncated": "test_a_compacted_follower_gets_older_values_back_after_an_unclean_election",
}
"""The directed tests for bugs that need a replica to be away for longer than delete.retention.ms."""

SCRUB_TESTS = {
    "scrub_ignores_keys": "test_a_deleted_key_and_an_aborted_record_on_one_replica_are_found_and_removed",
    "scrub_condemns_without_majority": "test_without_a_majority_nothing_is_changed_and_the_difference_is_reported",
    "compacted_while_compared": "test_a_slow_comparison_holds_compaction_and_then_releases_it",
}
"""The directed tests for bugs in the comparison of replicas."""

OPERATOR_TESTS = {
    "settled_without_replicas": "test_disks_are_replaced_in_turn",
    "settled_with_single_internal_replica": "test_a_grown_cluster_is_settled_when_its_internal_topics_are_replicated",
    "founder_begins_second_cluster": "test_a_founder_without_its_mount_begins_no_second_cluster",
    "only_copy_moves_to_successor": "test_a_late_mount_hides_no_only_replica",
    "log_starts_at_first_segment": "test_a_deleted_segment_is_fetched_again",
    "missing_txn_index_means_no_aborts": "test_deleted_transaction_indexes_are_rebuilt",
    "removal_searched_in_one_response": "test_a_voter_that_was_replaced_during_a_week_off_returns",
    "learner_at_old_voter_record": "test_a_voter_that_was_replaced_during_a_week_off_returns",
    "decommission_leaves_vote": "test_a_decommissioned_voter_is_replaced_when_the_command_ends",
}
"""The directed tests for bugs that need the procedures and mistakes of tests/simulation/operator."""

STORE_TESTS = {
    "no_grace_period": "test_records_are_brought_back_after_tiering_was_turned_off",
    "foreign_parts_are_leftovers": "test_a_cluster_that_was_rolled_back_keeps_the_later_parts",
}
"""The directed tests for bugs that need the operator's mistakes with a remote store."""

SEARCHES: dict[str, SeedSearch] = {
    "deletion_told_before_written": SeedSearch(
        "kill-all,comeback",
        workload="deletion",
        seconds=40.0,
        test="tests/broker/replication/test_replica_fetcher.py::test_a_deletion_is_reported_once_it_is_on_disk",
    ),
    "segment_young_after_restart": SeedSearch(
        "kill-all,rolling", workload="deletion", seconds=40.0, seed=1, found_by="outlived"
    ),
    "deleted_topic_stays_on_disk": SeedSearch(
        "kill", workload="deletion", seed=2, found_by="files of removed replicas"
    ),
    "ack_before_sync": SeedSearch("power-all", seed=3, found_by="leader completeness"),
    "unsynced_by_default": SeedSearch("power-all", workload="connect", seed=0, found_by="leader completeness"),
    "ack_early": SeedSearch("kill,partition", seed=0, found_by="ISR completeness", median=1.0),
    "below_min_insync": SeedSearch("fall,last-one", nodes=5, seed=0, found_by="ISR completeness", median=1.0),
    "read_past_high_watermark": SeedSearch(
        "kill,partition,frozen-view", seed=12, found_by="duplicate, inconsistent-offsets", median=2.0
    ),
    "no_maximal_isr": SeedSearch(
        "stale-join", seconds=30.0, flush="os", seed=1, found_by="ISR completeness", median=1.0
    ),
    "isr_counted_before_committed": SeedSearch("lagging-leader", seed=2, found_by="ISR completeness", median=3.0),
    "isr_joins_behind": SeedSearch("kill-while-cut,kill,slowdisk", seed=39, found_by="ISR completeness", median=1.0),
    "truncate_to_high_watermark": SeedSearch(
        "kill,kill-all,kill-while-cut", seed=0, found_by="leader completeness", median=1.0
    ),
    "no_divergence_check": SeedSearch(
        "partition,pause,frozen-view", seed=0, found_by="duplicate, inconsistent-offsets, equal logs", median=1.0
    ),
    "sent_is_held": SeedSearch("kill,delay,partition", seed=2, found_by="ISR completeness", median=2.0),
    "truncate_to_zero_epoch": SeedSearch("partition,pause,frozen-view", seed=0, found_by="whole again in time"),
    "acks_survive_epochs": SeedSearch(
        "comeback", seconds=30.0, seed=4, found_by="inconsistent-offsets, lost-write", median=3.0
    ),
    "no_epoch_fencing": SeedSearch("comeback", seconds=30.0, nodes=5, seed=6, found_by="a fetch counts in its epoch"),
    "deposed_leads_on": SeedSearch("pause,frozen-view", seed=0, found_by="whole again in time", median=1.0),
    "lease_not_rechecked": SeedSearch("pause,frozen-view,partition"),
    "high_watermark_unbounded": SeedSearch(
        "kill,partition", settings=SMALL_FETCHES, seed=8, found_by="offsets in order", median=4.0
    ),
    "latest_before_epoch_start": SeedSearch("kill,pause,partition", seed=0, found_by="latest offset", median=1.0),
    "isr_no_cas": SeedSearch("lagging-leader,kill-while-cut,stale-join"),
    "isr_takes_stale_incarnation": SeedSearch(
        "stale-join", seconds=30.0, flush="os", seed=2, found_by="ISR completeness", median=3.0
    ),
    "isr_takes_fenced": SeedSearch(
        "kill,pause,stale-join,delay", flush="os", seed=5, found_by="ISR completeness", median=4.0
    ),
    "no_unclean_shutdown_check": SeedSearch(
        "power,last-one", flush="os", seed=20, found_by="ISR completeness", median=4.0
    ),
    "boot_id_ignored": SeedSearch("power,last-one", flush="os", seed=20, found_by="ISR completeness"),
    "elr_not_kept": SeedSearch(
        "fall",
        nodes=5,
        test="tests/raft/metadata/test_election.py::test_election_order",
    ),
    "unclean_election": SeedSearch("fall", nodes=5, seed=0, found_by="leader completeness"),
    "leader_epoch_kept": SeedSearch("kill,pause", seed=0, found_by="whole again in time"),
    "incarnation_resumes": SeedSearch("failpoint,kill,rolling", seed=0, found_by="no fenced member of the ISR"),
    "unfenced_too_early": SeedSearch("pause,frozen-view,partition", seed=0, found_by="unfenced once it knows"),
    "removed_before_caught_up": SeedSearch("member,kill", nodes=5, seed=3, found_by="whole again in time", median=1.0),
    "added_counts_at_once": SeedSearch("member,kill", nodes=5, seed=0, found_by="leader completeness", median=1.0),
    "leader_outside_target": SeedSearch(
        "member,kill", nodes=5, seed=0, found_by="the leader is in the ISR", median=1.0
    ),
    "drain_ignored": SeedSearch("member,kill", nodes=5, seed=0, found_by="a drained broker leads nothing", median=1.0),
    "epoch_kept_when_a_replica_goes": SeedSearch("member,delay,partition", nodes=5, seconds=30.0),
    "raft_counts_unsynced": SeedSearch("swap", workload="meta", seed=1, found_by="equal images"),
    "raft_answers_before_sync": SeedSearch("swap", workload="meta", seed=47, found_by="not-linearizable"),
    "raft_sync_skipped": SeedSearch("swap", workload="meta", seed=2, found_by="not-linearizable, equal images"),
    "raft_votes_twice": SeedSearch("slow-election", workload="meta", nodes=5, seed=1, found_by="one leader in a term"),
    "vote_not_persisted": SeedSearch("slow-election", workload="meta", nodes=5),
    "term_not_persisted": SeedSearch("kill-all,kill,swap", workload="meta"),
    "barrier_without_majority": SeedSearch(
        "depose",
        workload="meta",
        rate=60.0,
        test="tests/raft/membership/test_quorum.py::test_concurrent_readers_share_one_round_and_write_nothing",
    ),
    "request_executed_twice": SeedSearch(
        "kill,partition,delay,transfer",
        workload="meta",
        test="tests/raft/metadata/test_stories.py::test_a_repeated_sequence_gets_its_result_and_is_not_executed",
    ),
    "result_of_another_request": SeedSearch(
        "kill,partition,delay,transfer",
        workload="meta",
        test="tests/raft/metadata/test_stories.py::"
        "test_below_the_window_a_request_is_stale_and_inside_it_may_still_come",
    ),
    "snapshot_keeps_old_image": SeedSearch("partition,pause,kill", settings=SNAPSHOTS, seed=0, found_by="equal images"),
    "roles_missed_in_snapshot": SeedSearch(
        "partition,pause,frozen-view", settings=SNAPSHOTS, seed=0, found_by="roles follow the image"
    ),
    "observer_serves_uncommitted": SeedSearch(
        "partition,pause,swap", workload="meta", observers=1, seed=4, found_by="no node ends by itself"
    ),
    "no_idempotence": SeedSearch("kill,delay", workload="idem", seed=2, found_by="duplicate"),
    "dedup_lost_at_restart": SeedSearch(
        "kill,kill-all", workload="idem", seed=0, found_by="producers as the log has them"
    ),
    "dedup_lost_at_failover": SeedSearch(
        "kill,partition", workload="idem", seed=0, found_by="producers as the log has them"
    ),
    "dedup_survives_truncation": SeedSearch(
        "comeback", workload="idem", seconds=30.0, seed=0, found_by="producers as the log has them", median=1.0
    ),
    "dedup_off_by_one": SeedSearch("kill,delay", workload="idem", seed=2, found_by="duplicate"),
    "log_ends_at_recovery_point": SeedSearch("kill-all,kill", seed=0, found_by="leader completeness"),
    "torn_tail_kept": SeedSearch("power,failpoint", flush="os", seed=0, found_by="whole again in time"),
    "recovery_point_unsynced": SeedSearch("power"),
    "ack_before_journal_sync": SeedSearch("power-all", seed=0, found_by="leader completeness"),
    "journal_not_replayed": SeedSearch("power-all", seed=0, found_by="leader completeness"),
    "journal_retired_early": SeedSearch(
        "power-all",
        test="tests/log/partition/test_journal.py::"
        "test_a_power_cut_at_any_moment_takes_nothing_committed_and_returns_nothing_removed",
    ),
    "deleted_log_reused": SeedSearch(
        "kill,pause", workload="remake", seed=0, found_by="inconsistent-offsets, lost-write, phantom-read", median=1.0
    ),
    "cleaner_drops_newest": SeedSearch("kill", workload="compact", seed=0, found_by="lost-key, views-differ"),
    "cleans_above_high_watermark": SeedSearch("kill,partition,comeback,pause", workload="compact", rate=60.0),
    "tombstone_goes_at_once": SeedSearch("kill", workload="compact", rate=40.0, seed=0, found_by="lost-tombstone"),
    "swap_undone_half": SeedSearch(
        "power,failpoint",
        workload="compact",
        rate=40.0,
        test="tests/log/cleaning/test_cleaning_crashes.py::test_a_cleaning_interrupted_anywhere",
    ),
    "cut_and_swapped_back": SeedSearch("kill,partition,comeback,pause", workload="compact", rate=60.0),
    "retention_above_high_watermark": SeedSearch(
        "kill,partition,pause,delay", workload="compact", rate=120.0, seed=2, found_by="offsets in order"
    ),
    "retention_takes_too_much": SeedSearch("kill", workload="compact", seed=2, found_by="lost-record"),
    "damage_not_looked_for": SeedSearch("rot,corrupt,kill", seed=1, found_by="equal logs"),
    "damage_opens_again": SeedSearch("rot,kill", workload="compact"),
    "crc_not_looked_at": SeedSearch("rot,corrupt,kill", seed=5, found_by="equal logs"),
    "offset_commit_no_generation": SeedSearch(
        "coordinator", workload="group", seed=0, found_by="lost-commit, old-commit-accepted"
    ),
    "commit_acked_early": SeedSearch("coordinator", workload="group", seed=0, found_by="lost-commit, two-owners"),
    "deposed_coordinator_acks": SeedSearch("coordinator", workload="group", seed=0, found_by="lost-commit"),
    "deposed_coordinator_tells": SeedSearch("lone-coordinator", workload="group", seed=1, found_by="lost-commit"),
    "coordinator_loads_too_little": SeedSearch("coordinator", workload="group", seed=0, found_by="lost-commit"),
    "coordinator_answers_unloaded": SeedSearch("slow-load", workload="group", seed=0, found_by="two-owners"),
    "sessions_end_with_their_coordinator": SeedSearch(
        "coordinator", workload="group", seed=0, found_by="slow-settle, uncommitted, unhandled"
    ),
    "given_before_let_go": SeedSearch("coordinator", workload="group", seed=0, found_by="two-owners"),
    "silence_lets_go": SeedSearch("coordinator", workload="group", seed=0, found_by="two-owners"),
    "fenced_heartbeat_accepted": SeedSearch("coordinator", workload="group", seed=4, found_by="slow-settle"),
    "classic_session_never_ends": SeedSearch("coordinator", workload="group", seed=1, found_by="slow-settle"),
    "commits_what_is_fetched": SeedSearch("coordinator", workload="group", seed=0, found_by="commit-past-handled"),
    "commits_what_was_lost": SeedSearch("coordinator", workload="group", seed=1, found_by="commit-unowned"),
    "revokes_under_the_handler": SeedSearch("coordinator", workload="group", seed=2, found_by="two-owners"),
    "fenced_member_keeps_all": SeedSearch(
        "coordinator",
        workload="group",
        test="tests/client/group/test_consumer_member.py::test_a_fenced_member_loses_all_before_it_joins_again",
    ),
    **{
        bug: SeedSearch("member,kill", nodes=5, test=f"tests/simulation/test_balancing.py::{test}")
        for bug, test in BALANCING_TESTS.items()
    },
    **{
        bug: SeedSearch("kill,member", workload="txn", remote=True, test=f"tests/simulation/test_tiered_{test}")
        for bug, test in TIERING_TESTS.items()
    },
    **{
        bug: SeedSearch("kill,comeback", workload="compact", test=f"tests/simulation/test_absent_replicas.py::{test}")
        for bug, test in ABSENCE_TESTS.items()
    },
    **{
        bug: SeedSearch("rot,kill", workload="compact", test=f"tests/simulation/test_scrub.py::{test}")
        for bug, test in SCRUB_TESTS.items()
    },
    **{
        bug: SeedSearch("kill,member", test=f"tests/simulation/operator/test_operator.py::{test}")
        for bug, test in OPERATOR_TESTS.items()
    },
    **{
        bug: SeedSearch("kill,member", remote=True, test=f"tests/simulation/operator/test_store_mistakes.py::{test}")
        for bug, test in STORE_TESTS.items()
    },
    **{bug: SeedSearch("kill", test=f"tests/simulation/test_mirrored_{test}") for bug, test in MIRRORED_TESTS.items()},
    **TXN_SEARCHES,
    **QUEUE_SEARCHES,
    "stale_leader_reads_keys": SeedSearch(
        "replaced-leader", workload="keys", seconds=10.0, seed=0, found_by="not-linearizable"
    ),
    "retry_conflicts_with_itself": SeedSearch(
        "kill,partition", workload="keys", seconds=10.0, seed=0, found_by="not-linearizable, refused-write, wrong-sum"
    ),
    "condition_sees_only_committed": SeedSearch(
        "pause", workload="keys", seconds=10.0, seed=0, found_by="condition-ignored, not-linearizable, overdrawn"
    ),
    "key_index_survives_truncation": SeedSearch(
        "comeback", workload="keys", seed=3, found_by="history-differs, overdrawn"
    ),
    "permission_is_remembered": SeedSearch(
        "kill,rolling", workload="access", seed=1, found_by="refused-in-vain", median=1.0
    ),
    "removed_user_stays": SeedSearch("kill,rolling", workload="access", seed=0, found_by="no-permission", median=1.0),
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
