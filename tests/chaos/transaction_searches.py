"""The seed searches for the planted bugs in transactions, and the seeds that found them. See seed_searches.py."""

from .seed_search import SeedSearch

SHORT_SESSIONS = {"group_consumer_session_timeout_ms": 3000}
"""With this setting, a member that is cut off is removed before its transaction times out."""

TXN_SEARCHES: dict[str, SeedSearch] = {
    "txn_answered_early": SeedSearch(
        "coordinator", workload="txn", seed=2, found_by="int-poll-skip, lost-write, poll-skip"
    ),
    "deposed_txn_coordinator_acks": SeedSearch("coordinator", workload="txn", seed=2, found_by="G1a"),
    "prepare_forgotten": SeedSearch(
        "failpoint@transaction.decided.before", workload="txn", seed=0, found_by="every transaction ends"
    ),
    "prepare_aborted_at_load": SeedSearch(
        "failpoint@leader.marker.before", workload="txn", seed=0, found_by="int-poll-skip, lost-write, poll-skip"
    ),
    "complete_before_markers": SeedSearch("coordinator", workload="txn", seed=0, found_by="every transaction ends"),
    "living_transaction_hangs": SeedSearch(
        "kill,rolling", workload="txn", seed=0, found_by="lost-write, poll-skip", median=1.0
    ),
    "fence_without_epoch": SeedSearch(
        "coordinator,delay", workload="txn", seed=0, found_by="inconsistent-offsets, lost-write"
    ),
    "lso_off_by_one": SeedSearch(
        "kill,delay", workload="txn", seed=0, found_by="G1a, G1c, G1c-process, int-poll-skip, precommitted-read"
    ),
    "lso_ignores_high_watermark": SeedSearch("kill,partition,frozen-view", workload="txn"),
    "aborted_list_from_offset": SeedSearch("coordinator", workload="txn", seed=5, found_by="G1a, int-poll-skip"),
    "aborted_list_too_long": SeedSearch("kill,delay", workload="txn"),
    "filter_hides_a_producer": SeedSearch(
        "kill,delay", workload="txn", seed=0, found_by="int-poll-skip, lost-write, poll-skip"
    ),
    "aborted_offsets_count": SeedSearch("kill,coordinator", workload="copy", seed=0, found_by="lost-copy", median=3.0),
    "committed_offsets_dropped": SeedSearch("kill,coordinator", workload="copy", seed=0, found_by="second-copy"),
    "unstable_offsets_returned": SeedSearch("kill,coordinator", workload="copy"),
    "sdk_commits_after_failed_send": SeedSearch(
        "fall,partition",
        workload="txn",
        test="tests/client/test_transaction.py::test_a_failed_send_fails_the_block_even_if_it_is_not_awaited",
    ),
    "sdk_leaves_it_open": SeedSearch(
        "kill,delay", workload="txn", seed=0, found_by="G1a, inconsistent-offsets, lost-write"
    ),
    "sdk_goes_on_after_unknown": SeedSearch("fall,coordinator,held-request@end_transaction", workload="txn"),
    "fence_drops_prepare": SeedSearch(
        "partition", workload="txn", rate=60.0, seed=0, found_by="every transaction ends"
    ),
    "txn_epoch_not_raised": SeedSearch(
        "held-request@end_transaction",
        workload="txn",
        rate=60.0,
        test="tests/broker/coordinator/transaction/test_table.py::test_end",
    ),
    "late_end_accepted": SeedSearch("held-request@end_transaction", workload="txn", rate=60.0, seed=0, found_by="G1a"),
    "next_id_not_written": SeedSearch("coordinator,last-epochs", workload="txn"),
    "no_verification": SeedSearch("delay", workload="txn", seed=0, found_by="every transaction ends"),
    "deposed_coordinator_verifies": SeedSearch("coordinator", workload="txn"),
    "marker_tears_all_tickets": SeedSearch("delay", workload="txn"),
    "unknown_topic_is_gone": SeedSearch("delay", workload="txn", rate=60.0),
    "marker_repeat_refused": SeedSearch(
        "held-request,kill",
        workload="txn",
        test="tests/simulation/test_lost_coordinator_state.py::test_a_repeated_marker_evicts_no_id",
    ),
    "marker_repeat_answered_early": SeedSearch("lagging-leader,held-request@markers", workload="txn", nodes=5),
    "marker_epoch_equal_ok": SeedSearch(
        "held-request@markers",
        workload="txn",
        rate=150.0,
        test="tests/log/partition/test_transactions.py::test_a_late_marker_does_not_end_the_next_transaction",
    ),
    "marker_skipped_if_empty": SeedSearch("held-request@joined", workload="txn", rate=60.0, seed=0, found_by="G1a"),
    "ticket_survives_marker": SeedSearch(
        "held-request@joined",
        workload="txn",
        rate=60.0,
        test="tests/broker/api/test_transaction_verifier.py::"
        "test_a_partition_that_was_added_but_not_used_must_be_added_again_after_a_marker",
    ),
    "aborted_list_one_segment": SeedSearch("kill,delay", workload="txn", seed=0, found_by="G1a"),
    "truncation_forgets_markers": SeedSearch("kill,delay", workload="txn", rate=40.0),
    "open_producer_expires": SeedSearch(
        "delay",
        workload="txn",
        settings={"producer_id_expiration_ms": 300},
        seed=0,
        found_by="aborted transactions as the log has them, G1a, dirty-read, precommitted-read",
    ),
    "snapshot_without_open": SeedSearch(
        "kill,rolling",
        workload="txn",
        test="tests/log/partition/test_transactions.py::test_a_snapshot_has_the_open_transactions",
    ),
    "cleaner_drops_abort_marker": SeedSearch(
        "kill,partition", workload="compact-txn", seed=2, found_by="producers as the log has them"
    ),
    "aborted_keys_shadow": SeedSearch("kill", workload="compact-txn", seed=0, found_by="lost-key, views-differ"),
    "cleans_open_transactions": SeedSearch(
        "kill",
        workload="compact-txn",
        test="tests/log/cleaning/test_cleaned_transactions.py::test_an_open_transaction_replaces_no_record",
    ),
    "pending_offsets_visible": SeedSearch("kill,coordinator", workload="copy", seed=0, found_by="lost-copy"),
    "marker_order_wins": SeedSearch("kill,coordinator", workload="copy"),
    "sweep_takes_pending": SeedSearch("kill,coordinator", workload="copy"),
    "txn_commit_no_generation": SeedSearch(
        "member-cut", workload="copy", settings=SHORT_SESSIONS, seed=7, found_by="second-copy"
    ),
    "filter_ends_at_any_marker": SeedSearch(
        "kill,delay", workload="txn", seed=0, found_by="G1a, int-poll-skip, poll-skip"
    ),
    "sdk_skips_empty_end": SeedSearch(
        "kill,delay",
        workload="txn",
        test="tests/client/test_transaction.py::test_a_transaction_without_a_stored_record_is_ended_too",
    ),
}

TXN_WHY_NOT: dict[str, str] = {
    "lso_ignores_high_watermark": "A decision is final before its marker is written, so readers see nothing wrong. "
    "Random histories of the log catch it.",
    "aborted_list_too_long": "The SDK also compares the end of each aborted transaction. Random histories of the log "
    "catch it.",
    "unstable_offsets_returned": "A transaction almost always ends before its partitions get another owner. Tests of "
    "the coordinator catch it.",
    "truncation_forgets_markers": "A truncation that removes an abort marker and nothing else is rare. Random "
    "histories of the log catch it.",
    "unknown_topic_is_gone": "A topic is hardly ever written before its transaction's coordinator knows it. A test of "
    "the coordinator catches it.",
    "marker_repeat_answered_early": "The marker would have to be lost after it was sent again. A test of the broker "
    "catches it.",
    "next_id_not_written": "The producer seems to be fenced and begins anew, as after a real takeover. A test of "
    "the coordinator catches it.",
    "deposed_coordinator_verifies": "A leader would have to believe in the old coordinator for longer than the new one "
    "needs to end the transaction there. A test of the coordinator catches it.",
    "marker_tears_all_tickets": "The transaction is only aborted, which programs must expect. A test of the broker "
    "catches it.",
    "marker_order_wins": "All copiers commit in transactions only. Random histories of a group's offsets catch it.",
    "sweep_takes_pending": "Nothing expires in such short runs. Tests of the groups catch it.",
    "sdk_goes_on_after_unknown": "The coordinator's timeout ends the transaction first. A test of the SDK catches it.",
}
