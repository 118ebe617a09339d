"""The seed searches for the planted bugs in queues, and the seeds that found them. See seed_searches.py."""

from .seed_search import SeedSearch

QUEUE_SEARCHES: dict[str, SeedSearch] = {
    "taken_before_committed": SeedSearch("frozen-view,partition", workload="jobs", seed=0, found_by="taking-twice"),
    "locks_end_with_leader": SeedSearch("kill,rolling", workload="jobs", seed=0, found_by="count-torn, two-holders"),
    "takings_forgotten": SeedSearch(
        "kill,rolling", workload="jobs", seed=0, found_by="count-torn, resurrected, taking-twice"
    ),
    "old_leader_writes_on": SeedSearch(
        "frozen-view,partition",
        workload="jobs",
        test="tests/broker/share/test_share_coordinator.py::test_a_deposed_leader_writes_nothing",
    ),
    "late_write_counts": SeedSearch("held-request@keep", workload="jobs", rate=60.0),
    "any_taking_acks": SeedSearch("delay", workload="jobs", seed=3, found_by="resurrected"),
    "ack_answered_early": SeedSearch("kill,partition,frozen-view", workload="jobs", seed=2, found_by="resurrected"),
    "timer_survives_ack": SeedSearch(
        "delay", workload="jobs", seed=1, found_by="count-torn, resurrected, taking-twice"
    ),
    "start_skips_held": SeedSearch("kill,rolling", workload="jobs", seed=0, found_by="lost-job"),
    "give_back_counts": SeedSearch("delay", workload="jobs", seed=0, found_by="count-torn"),
    "taking_used_twice": SeedSearch("delay", workload="jobs", seed=1, found_by="count-torn, taking-twice"),
    "dead_letter_given_up": SeedSearch("delay", workload="jobs", seed=1, found_by="lost-job"),
    "dying_forgotten": SeedSearch("rolling,partition", workload="jobs", rate=60.0),
    "merges_unlike": SeedSearch(
        "kill,rolling", workload="jobs", seed=0, found_by="count-torn, lost-job, resurrected, taking-twice"
    ),
    "renew_revives": SeedSearch(
        "delay",
        workload="jobs",
        test="tests/broker/share/test_in_flight_state.py::test_a_renewal_does_not_bring_back_a_lost_job",
    ),
    "retry_releases_key": SeedSearch("delay", workload="ordered-jobs", seed=0, found_by="key-held-twice, out-of-order"),
    "new_leader_forgets_keys": SeedSearch(
        "kill,rolling", workload="ordered-jobs", seed=0, found_by="key-held-twice, out-of-order"
    ),
    "update_deleted_too_soon": SeedSearch("kill,rolling", workload="jobs"),
}
QUEUE_TESTS: dict[str, str] = {
    "repeat_is_lost_lock": (
        "tests/broker/share/test_in_flight_state.py::test_a_repeated_acknowledgement_is_ok_and_a_different_one_is_not"
    ),
    "window_by_offsets": "tests/client/queue/test_edges.py::test_a_hanging_job_stops_no_other",
    "no_wake_at_ack": "tests/client/queue/test_edges.py::test_an_acknowledgement_frees_a_slot_for_a_worker_that_waits",
    "batch_dies_together": "tests/broker/share/test_in_flight_state.py::"
    "test_a_worker_that_settles_all_jobs_alike_gets_each_last_attempt_alone",
    "limit_only_at_release": "tests/broker/share/test_histories.py::limit_only_at_release",
    "state_survives_truncation": (
        "tests/broker/share/test_in_flight_state.py::test_records_that_replaced_others_are_new_jobs"
    ),
    "state_by_name": (
        "tests/broker/share/test_share_coordinator.py::test_a_topic_that_was_made_again_has_progress_of_its_own"
    ),
    "state_epoch_ignored": (
        "tests/broker/share/test_share_coordinator.py::test_a_late_write_does_not_touch_reinitialized_state"
    ),
    "state_compacted": "tests/broker/share/test_histories.py::state_compacted",
    "latest_at_first_fetch": "tests/client/queue/test_edges.py::"
    "test_a_group_that_begins_with_the_latest_record_gets_all_later_ones",
    "takes_past_stable_offset": "tests/client/queue/test_edges.py::test_only_committed_records_are_jobs",
    "old_connection_ends_session": "tests/broker/kafka/test_share_sessions.py::"
    "test_the_late_end_of_an_old_connection_does_not_end_the_new_session",
    "one_member_a_partition": "tests/broker/coordinator/group/test_share_protocol.py::"
    "test_members_of_a_small_group_have_all_partitions_of_their_topics",
    "whole_batch_to_one": "tests/client/queue/test_edges.py::test_a_worker_is_sent_only_the_jobs_that_it_takes",
    "takes_from_all_leaders": "tests/client/queue/test_queue.py::test_one_free_hand_has_one_job",
    "lock_by_wall_clock": "tests/broker/share/test_in_flight_state.py::"
    "test_locks_end_by_the_time_that_passes_and_not_by_the_clock_on_the_wall",
    "trims_unloaded": "tests/broker/share/test_trimming.py::test_jobs_are_deleted_when_all_groups_have_finished_them",
    "take_to_nobody": "tests/client/queue/test_edges.py::test_a_worker_that_is_gone_gets_no_job",
}
"""Bugs that need no cluster with faults. Each one was planted, and this test or history has caught it."""
QUEUE_WHY_NOT: dict[str, str] = {
    "dying_forgotten": "The leader would have to change between a job's last attempt and its dead letter. Random "
    "histories of the queue catch it.",
    "update_deleted_too_soon": "The progress would have to get another keeper right after a deletion. Random histories "
    "of the queue catch it.",
    "late_write_counts": "A leader writes again only after an answer or a broken connection, so a write that was held "
    "up rarely comes after its successor. Random histories of the queue catch it.",
}
