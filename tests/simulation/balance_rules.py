"""The rules for automatic moves, checked from outside while simulated nodes run (balancing.py).

What the image decides is checked at each applied command. What only the controller knows is checked at each proposal,
since the cluster may change until the command is applied. Nothing here uses the planner's functions.
"""

import contextlib
from collections import Counter
from collections.abc import Iterator
from unittest import mock

from ottla.broker.server.components import Components
from ottla.raft.controller.controller import Controller
from ottla.raft.metadata.commands import AutomaticMove, MoveReplicas
from ottla.raft.metadata.image import MetadataImage, Partition
from ottla.raft.metadata.state_machine import MetadataStateMachine

from .world import SimulatedCluster

REPAIRS = ("replace", "repair")
SMALL_REPAIRS = 4
"""So many repairs count as one move, because all partitions are small here."""
CANCEL_S = 3.0
"""An undisturbed controller cancels a needless repair within this time."""
SLACK_S = 0.3


def partitions_of(image: MetadataImage) -> dict[tuple[str, int], Partition]:
    return {(each.topic_id, n): state for each in image.topics.values() for n, state in enumerate(each.partitions)}


def _address(image: MetadataImage, broker: int) -> str:
    return f"{image.brokers[broker].host}:{image.brokers[broker].port}"


class BalanceRules:
    """Adds each broken rule to the cluster's violations. ``seen`` counts the moves by reason, and the cancellations."""

    def __init__(self, cluster: SimulatedCluster, away_s: float, session_s: float, moves_max: int) -> None:
        self._cluster, self._away_s, self._session_s, self._moves_max = cluster, away_s, session_s, moves_max
        self.image: MetadataImage | None = None  # the newest one
        self.seen: Counter[str] = Counter()
        self.proposed_s = 0.0  # of the last automatic command
        self.changed_s = 0.0  # of the last change of a broker, or of the end of the faults
        self.upgraded: set[str] = set()  # addresses of nodes that have reported a newer release
        self._since_change: list[dict[tuple[str, int], Partition]] = []  # since a broker has last come or gone
        self._fenced_s: dict[int, float] = {}
        self._elected_s: dict[int, float] = {}  # by term
        self._needless_s: dict[object, float] = {}

    @contextlib.contextmanager
    def watching(self) -> Iterator[None]:
        apply, decide, run_pass = MetadataStateMachine.apply, Controller._decide, Controller._pass

        def applying(machine, index, term, command):
            before, result = machine.image, apply(machine, index, term, command)
            if self.image is None or index > self.image.index:
                self.image = machine.image
                self._applied(before, machine.image)
            return result

        def passing(controller):
            if controller._quorum.is_active:
                self._elected_s.setdefault(controller._quorum.term, self._cluster.loop.now)
            run_pass(controller)

        def deciding(controller, body):
            self.proposed_s = self._cluster.loop.now
            if isinstance(body, MoveReplicas) and (starting := [move for move in body.moves if move.after]):
                self._proposed(controller, controller._machine.image, starting)
            return decide(controller, body)

        with (
            mock.patch.object(MetadataStateMachine, "apply", applying),
            mock.patch.multiple(Controller, _decide=deciding, _pass=passing),
        ):
            yield

    def _hold(self, condition: object, rule: str, detail: object) -> None:
        if not condition:
            self._cluster.violations.append(f"{rule}: at {self._cluster.loop.now:.3f} s: {detail}")

    # --- applied commands --------------------------------------------------------------------------------------------

    def _applied(self, before: MetadataImage, after: MetadataImage) -> None:
        now, old, new = self._cluster.loop.now, partitions_of(before), partitions_of(after)
        self._fenced_s = {n: self._fenced_s.get(n, now) for n, broker in after.brokers.items() if broker.fenced}
        if before.brokers != after.brokers:
            self._since_change, self.changed_s = [], now
        self._since_change.append(new)
        for key, state in new.items():
            if (was := old.get(key, state)) == state:
                continue
            if state.move and not was.move:
                self._started(before, was, state, new)
            gone = set(was.original_replicas) - set(state.replicas)
            if gone or (was.move and not state.reassigning and state.replicas != was.original_replicas):
                is_copied = state.leader is not None and set(state.replicas) - set(was.original_replicas) <= set(
                    state.isr
                )
                self._hold(
                    is_copied and len(state.replicas) >= len(was.original_replicas), "the last copy stays", (was, state)
                )
            elif was.move and not state.reassigning:
                self.seen["cancelled"] += 1

    def _started(self, image: MetadataImage, was: Partition, state: Partition, everything: dict) -> None:
        self.seen[state.move] += 1
        brokers, is_repair = image.brokers, state.move in REPAIRS
        self._hold(was.leader is not None, "the last copy stays", was)
        is_in_place = {_address(image, n) for n in state.adding} == {_address(image, n) for n in state.removing}
        self._hold(not was.pinned or is_in_place, "pins stay", state)
        drained = [n for n in (*state.adding, *state.removing) if brokers[n].drained]
        self._hold(not drained, "drained nodes are left alone", state)
        self._hold(not is_repair or all(brokers[n].fenced for n in state.removing), "a returning node cancels", state)
        racks = [len({brokers[n].rack or n for n in replicas}) for replicas in (was.replicas, state.target)]
        self._hold(is_in_place or racks[1] >= racks[0], "racks stay apart", state)
        for target in state.adding:
            alike = [each for each in everything.values() if each.move and (each.move in REPAIRS) == is_repair]
            count = sum(target in each.adding and each.leader is not None for each in alike)
            self._hold(count <= self._moves_max * (SMALL_REPAIRS if is_repair else 1), "few at once", (target, count))

    # --- proposals ---------------------------------------------------------------------------------------------------

    def _proposed(self, controller: Controller, image: MetadataImage, starting: list[AutomaticMove]) -> None:
        now, states = self._cluster.loop.now, partitions_of(image)
        led_s = now - self._elected_s.get(controller._quorum.term, now)
        self._hold(led_s >= self._session_s - SLACK_S, "nothing starts while the quorum is in doubt", led_s)
        present = {_address(image, n) for n, broker in image.brokers.items() if not broker.fenced}
        others = [move for move in starting if move.reason != "replace"]
        self._hold(not (others and present & self.upgraded), "only replacements start during an upgrade", others)
        holders = {n for state in states.values() for n in state.replicas if not image.brokers[n].drained}
        away = {_address(image, n) for n in holders} - present
        self._hold(len(away) < 2 or 2 * len(away) <= len(present), "nothing starts with many nodes away", away)
        for move in starting:
            for source in set(move.before) - set(move.after) if move.reason == "repair" else ():
                away_s = now - self._fenced_s.get(source, now)
                self._hold(away_s >= self._away_s - SLACK_S, "a node has its time to return", (move, away_s))
            if move.reason in REPAIRS:
                self._check_order(image, move, {(each.topic_id, each.partition) for each in starting})

    def _check_order(self, image: MetadataImage, move: AutomaticMove, starting: set[tuple[str, int]]) -> None:
        """Check that no partition waits which could make the same move, and has had fewer copies all along."""
        sources, targets = set(move.before) - set(move.after), set(move.after) - set(move.before)
        own, history = (move.topic_id, move.partition), self._since_change
        has_racks = any(broker.rack for broker in image.brokers.values())
        for key, other in partitions_of(image).items():
            fits = sources <= set(other.replicas) and targets.isdisjoint(other.replicas)
            if key in starting or not fits or (move.reason == "repair" and (other.pinned or has_racks)):
                continue
            is_ahead = all(
                key in each
                and own in each
                and not each[key].reassigning
                and 0 < len(each[key].isr) < len(each[own].isr)
                for each in history
            )
            self._hold(not is_ahead, "the fewest copies go first", (move, other))

    # --- time --------------------------------------------------------------------------------------------------------

    def check_cancellations(self, controller: Components | None) -> None:
        """Check that no repair goes on for a node that is back. ``controller`` is None while a fault may hinder it."""
        now, needless = self._cluster.loop.now, {}
        if controller is not None and self.image is not None:
            term, brokers = controller.quorum.term, self.image.brokers
            is_established = now - self._elected_s.get(term, now) > self._session_s
            for key, state in partitions_of(self.image).items() if is_established else ():
                if state.move in REPAIRS and state.leader and not all(brokers[n].fenced for n in state.removing):
                    needless[term, key] = since_s = self._needless_s.get((term, key), now)
                    self._hold(now - since_s < CANCEL_S, "a returning node cancels", state)
        self._needless_s = needless
