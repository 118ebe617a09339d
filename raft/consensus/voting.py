"""Leader elections with pre-votes (Raft paper, sections 5.2 and 5.4.1; pre-vote: thesis, 9.6)."""

from pysyncobj.node import Node

from .codec import PreVote, RequestVote, ResponsePreVote, ResponseVote, TimeoutNow
from .pysyncobj_core import PySyncObjCore, Role

ELECTION_DOUBLINGS_MAX = 4


class Elections(PySyncObjCore):
    """A voter that takes part in elections. Subclasses implement what a leader does."""

    _leader_heard_at: float | None = None  # when this node last received a message from a leader of this term
    _transfer = False  # the leader asked this node to start the next election
    _pre_votes: set[Node] | None = None  # None: no pre-vote in progress
    _votes: frozenset[Node] = frozenset()  # votes of other nodes in this term
    _campaigns = 0  # since this node last knew a leader

    def _rearm(self, now: float) -> None:
        self._deadline = now + self._timeout()

    def _peer_lost(self, node: Node, now: float) -> None:
        # A process that dies closes its connections, so the election need not wait for the full timeout. If only the
        # connection was lost, the leader's next message undoes this, and voters that still reach the leader refuse the
        # pre-vote.
        if node == self._leader:
            timing, self._leader_heard_at = self._timing, None
            spread = (timing.election_max_s - timing.election_min_s) * self._rng.random()
            self._deadline = min(self._deadline, now + timing.heartbeat_s + spread)

    def _step_down(self, term: int, now: float) -> None:
        if term > self.term:
            self._set_term(term, None)
        if self.is_leader:
            self._rearm(now)
        self._pre_votes = None
        self._leader = None
        self._set_role(Role.FOLLOWER)

    def _campaign_when_due(self, now: float) -> None:
        if self.is_leader or now < self._deadline:
            return
        self._rearm(now)
        if not self._votes_itself:
            self._leader, self._transfer = None, False  # a learner waits for another leader
            return
        if self._voted_for is not None and self._leader is None and not self._wal.hard_state_synced:
            return  # the disk is slow, and another term would void the vote that waits for it
        if self._others and not any(node in self._connected_nodes for node in self._others):
            self._leader = None  # no node can be asked, and there is no leader to follow
            self._transfer = False  # the old leader's request must not depose a later leader
            return
        if self._transfer or not self._others:
            self._campaign()
            return
        # D14: the term rises only with a majority's consent, so a node that was cut off cannot depose a live leader.
        self._pre_votes = set()
        self._leader = None
        self._set_role(Role.FOLLOWER)
        request = PreVote(self.term + 1, self._wal.last_index, self._wal.term_at(self._wal.last_index))
        for node in self._others:
            self._barrier.send(node, request)

    def _campaign(self, above: int = 0) -> None:
        """Become a candidate for the lowest term that is higher than both the current term and ``above``."""
        transfer, self._transfer = self._transfer, False
        self._pre_votes, self._votes = None, frozenset()
        self._set_term(max(self.term, above) + 1, self.selfNode.id)
        self._leader = None
        self._set_role(Role.CANDIDATE)
        last = self._wal.last_index
        request = RequestVote(self.term, last, self._wal.term_at(last), transfer)
        # Its own vote must be durable first, or after a crash it could vote for another node in the same term.
        for node in self._others:
            self._barrier.send_after(self._wal.hard_state_end, self._wal.synced_position, node, request)

    def _become_leader_when_elected(self, now: float) -> None:
        # D2, D5: each voter counts once, and this node's own vote only once it is durable.
        if not self._is_candidate or not self._wal.hard_state_synced:
            return
        if self._is_majority(self._votes):
            self._campaigns = 0
            self._become_leader(now)

    def _become_leader(self, now: float) -> None:
        """Become leader, after a majority voted for this node. Raises WalFull if the disk has no space."""
        raise NotImplementedError

    def _leader_is_live(self, now: float) -> bool:
        if self.is_leader or self._leader is None or self._leader_heard_at is None:
            return self.is_leader
        return now - self._leader_heard_at < self._timing.election_min_s

    def _is_up_to_date(self, last_index: int, last_term: int) -> bool:
        mine = self._wal.last_index
        # A committed entry is on a majority, and a winner needs a vote from one of these. So this comparison ensures
        # that each leader has all committed entries (section 5.4.1).
        return (last_term, last_index) >= (self._wal.term_at(mine), mine)

    def _on_request_vote(self, node: Node, message: RequestVote, now: float) -> None:
        # Checked before the term is taken over, so that a candidate cannot depose a live leader unless that leader has
        # asked for the election.
        if self._leader_is_live(now) and not (message.transfer and node in self._others):
            return  # D14
        if message.term > self.term:
            self._step_down(message.term, now)
        if message.term < self.term or self._voted_for not in (None, node.id):
            return
        if self.is_leader or not self._is_up_to_date(message.last_log_index, message.last_log_term):
            return
        self._set_term(message.term, node.id)
        self._rearm(now)
        self._barrier.send_after(self._wal.hard_state_end, self._wal.synced_position, node, ResponseVote(message.term))

    def _on_response_vote(self, node: Node, message: ResponseVote) -> None:
        if message.term == self.term and self._is_candidate:
            self._votes |= {node}  # D5: a set, so that a repeated response counts once

    def _on_timeout_now(self, node: Node, message: TimeoutNow, now: float) -> None:
        if message.term == self.term and node == self._leader and node in self._others:
            self._transfer, self._deadline = True, now

    def _on_pre_vote(self, node: Node, message: PreVote, now: float) -> None:
        # A pre-vote changes neither the term nor the vote, so its response needs no sync.
        granted = (
            message.term > self.term
            and not self._leader_is_live(now)
            and self._is_up_to_date(message.last_log_index, message.last_log_term)
        )
        self._barrier.send(node, ResponsePreVote(message.term if granted else self.term, granted))

    def _on_response_pre_vote(self, node: Node, message: ResponsePreVote, now: float) -> None:
        if not message.granted:
            if message.term > self.term and node in self._others:
                # Otherwise that voter's term would stay higher, and its log behind, forever.
                self._step_down(message.term, now)
        elif self._pre_votes is not None and message.term == self.term + 1:
            self._pre_votes.add(node)
            if self._is_majority(self._pre_votes):
                # A vote needs a sync, which may outlast the timeout. One failure is usually just a split vote.
                doublings = min(max(0, self._campaigns - 1), ELECTION_DOUBLINGS_MAX)
                self._deadline = now + self._timeout() * (1 << doublings)
                self._campaigns += 1
                self._campaign()
