"""Two processes that run as one node are told from one that has restarted."""

from ottla.raft.peers.identity import TWIN_SILENT_S, DuplicateNodeDetector


def refusals(*handshakes: tuple[str, float, float]) -> list[bool]:
    twins = DuplicateNodeDetector()
    return [twins.has_twin(2, *handshake) for handshake in handshakes]


def test_a_node_may_restart_and_connect_as_often_as_it_likes() -> None:
    assert not any(refusals(*((f"run {second // 3}", second, second + 0.1) for second in range(60))))


def test_both_are_refused_as_soon_as_the_first_sends_again() -> None:
    found = refusals(("a", 0, 0.1), ("b", 1, 1.1), ("a", 2, 2.1), ("b", 2.05, 2.2), ("a", 3, 3.1))
    assert found == [False, False, True, True, True]


def test_the_one_that_is_left_is_accepted_again() -> None:
    later = 1.1 + TWIN_SILENT_S
    found = refusals(
        ("a", 0, 0.1), ("b", 1, 1.1), ("a", 2, 2.1), ("a", later - 1, later - 0.9), ("a", later, later + 1)
    )
    assert found == [False, False, True, True, False]


def test_a_handshake_that_ends_after_the_death_of_its_process_proves_nothing() -> None:
    assert not any(refusals(("old", 0, 0.1), ("new", 2, 2.1), ("old", 1, 3), ("new", 4, 4.1)))
    assert not any(refusals(("new", 2, 2.1), ("old", 1, 3), ("new", 4, 4.1)))


def test_other_nodes_are_no_twins() -> None:
    twins = DuplicateNodeDetector()
    assert not any(twins.has_twin(1 + second % 2, f"run {second % 2}", second, second + 0.1) for second in range(6))
