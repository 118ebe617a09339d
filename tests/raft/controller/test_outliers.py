"""Which evidence makes a node an outlier, and when it is demoted and returns."""

from itertools import permutations

import pytest
from msgspec.structs import replace

from ottla.raft.controller.demotions import Demotions
from ottla.raft.controller.evidence import Delay, HealthReport, PeerReport, Window, to_report
from ottla.raft.controller.outliers import find_outliers
from ottla.raft.metadata.image import ALL_BROKERS

from ..metadata_cluster import Cluster, upgraded


def lasting(seconds: float) -> Delay:
    return Delay(seconds, seconds)


class Nodes:
    """A healthy cluster, whose evidence a test changes."""

    def __init__(self, count=3, racks=False, processes=1) -> None:
        self.cluster, self.demotions, self.now = upgraded(Cluster()), Demotions(), 0
        self.ids = range(1, count + 1)
        for number in self.ids:
            self.cluster.start(number, rack=f"r{number}" if racks else None, machine=f"m{(number - 1) // processes}")
        self.heal()

    def heal(self):
        fast = lasting(0.002)
        self.reports = {n: HealthReport(disk_work=fast, awaited_syncs=fast, cpu_share=0.05) for n in self.ids}
        for first, second in permutations(self.ids, 2):
            self.reports[first].peers[second] = PeerReport(fast, 0.001)
            self.reports[first].followers[second] = fast

    def set(self, *nodes, **fields):
        self.reports |= {node: replace(self.reports[node], **fields) for node in nodes}
        return self

    def far(self, *nodes, seconds=0.3, usual_s=0.001):
        for pair in permutations(self.ids, 2):
            if {*pair} & {*nodes}:
                self.reports[pair[0]].peers[pair[1]] = PeerReport(lasting(seconds), usual_s)
        return self

    def probes(self, source, target, seconds, silent_s=0.0, usual_s=0.001):
        self.reports[source].peers[target] = PeerReport(lasting(seconds), usual_s, silent_s)
        return self

    def acks(self, leaders, followers, seconds=0.5):
        for leader in leaders:
            self.reports[leader].followers.update({each: lasting(seconds) for each in followers if each != leader})
        return self

    def found(self):
        return {each.node: each.cause for each in find_outliers(self.cluster.image.brokers, self.reports, (), 3)}

    def degraded_after(self, seconds):
        for _ in range(seconds):
            self.now += 1
            image = self.cluster.image
            for number, report in self.reports.items():
                self.demotions.note(image.brokers[number], report, image.index, self.now)
            if (command := self.demotions.poll(image, 1, self.now)) is not None:
                self.cluster(command)
        return [number for number, each in self.cluster.image.brokers.items() if each.degradation]


ALL, LAG = (1, 2, 3), lasting(0.1)
CASES = {
    "healthy": (Nodes, {}),
    "delay": (lambda: Nodes().far(2), {2: "network"}),
    "delay of one in twenty": (lambda: Nodes(20).far(2), {2: "network"}),
    "delay of two in five": (lambda: Nodes(5).far(2, 3), {2: "network", 3: "network"}),
    "delay beside a distant rack": (
        lambda: Nodes(racks=True).far(3, seconds=0.06, usual_s=0.06).probes(1, 2, 0.1).probes(2, 3, 0.16, usual_s=0.06),
        {2: "network"},
    ),
    "a distant rack varies": (lambda: Nodes(racks=True).far(3, seconds=0.18, usual_s=0.06), {}),
    "uniform delay": (lambda: Nodes().far(*ALL), {}),
    "two nodes have no reference": (lambda: Nodes(2).far(2), {}),
    "a distant rack": (lambda: Nodes(racks=True).far(2, usual_s=0.3).acks(ALL, [2], 2).acks([2], ALL, 2), {}),
    "a rack that was near": (lambda: Nodes(racks=True).far(2), {2: "network"}),
    "too little CPU": (lambda: Nodes().far(2).set(2, loop_lag=LAG), {2: "cpu"}),
    "the busiest CPU": (lambda: Nodes().far(2).acks(ALL, [2]).set(2, loop_lag=LAG, cpu_share=0.9), {}),
    "busy and delayed": (lambda: Nodes().far(2).set(2, cpu_share=0.9), {2: "network"}),
    "a shared CPU": (lambda: Nodes().far(2).set(*ALL, cpu_share=0.3).set(2, loop_lag=LAG), {}),
    "little CPU for all": (lambda: Nodes().far(2).acks(ALL, [2]).set(*ALL, loop_lag=LAG), {}),
    "a closed port": (lambda: Nodes().probes(1, 2, 9, 11).probes(3, 2, 9, 11), {2: "unreachable"}),
    "a port that is just closing": (lambda: Nodes().probes(2, 1, 9, 11).probes(2, 3, 0.002, 9), {}),
    "closed for one peer": (lambda: Nodes().probes(2, 1, 9, 11), {1: "link_cut"}),
    "a cut link spares the controller": (lambda: Nodes().probes(3, 1, 9, 11).probes(1, 3, 9, 11), {1: "link_cut"}),
    "one slow link": (lambda: Nodes().probes(1, 2, 0.3).acks([2], [1]), {2: "link_slow"}),
    "a hung disk": (lambda: Nodes().set(2, unfinished_s=11), {2: "disk_hung"}),
    "slow syncs": (lambda: Nodes().set(2, disk_work=LAG, awaited_syncs=LAG), {2: "disk_slow"}),
    "uniformly slow syncs": (lambda: Nodes().set(*ALL, disk_work=lasting(2), awaited_syncs=lasting(2)), {}),
    "the busiest disk": (lambda: Nodes().set(2, disk_work=lasting(2), disk_rate=9e7), {}),
    "a slow follower": (lambda: Nodes().acks([1], [2]), {2: "follower"}),
    "a slow leader": (lambda: Nodes().acks([2], ALL).set(2, network_rate=1e5, network_rate_peak=9e6), {2: "leader"}),
    "the busiest link": (lambda: Nodes().acks([2], ALL).set(2, network_rate=9e6, network_rate_peak=9e6), {}),
    "uniformly slow replication": (lambda: Nodes().acks(ALL, ALL), {}),
}


@pytest.mark.parametrize("case", CASES)
def test_only_the_faulty_node_is_named(case):
    make, expected = CASES[case]
    assert make().found() == expected


@pytest.mark.parametrize(("seconds", "is_sustained"), [(9, False), (12, True)])
def test_a_pause_is_no_sustained_delay(seconds, is_sustained):
    window, seen = Window(), []
    for sample in [1.0] * seconds + [0.0] * 15:
        window.samples.append(sample)
        seen.append(window.summary().sustained_s)
    assert any(seen) == is_sustained


def test_reports_keep_a_reference_if_a_slow_machine_has_many_nodes():
    nodes = Nodes(60, processes=20).far(*range(41, 61))
    brokers = nodes.cluster.image.brokers
    for number, report in nodes.reports.items():
        peers = {peer: each for peer, each in report.peers.items() if brokers[peer].machine != brokers[number].machine}
        nodes.set(number, peers=to_report(brokers, peers, lambda each: each.round_trip.worst_s))
    assert nodes.found() == dict.fromkeys(range(41, 61), "network")


def test_each_demotion_doubles_the_backoff():
    nodes = Nodes()
    for backoff_s in (30, 60, 120):
        assert nodes.far(2).degraded_after(200) == [2]
        nodes.heal()
        assert nodes.degraded_after(backoff_s - 1) == [2]
        assert nodes.degraded_after(1) == []


def test_a_node_does_not_return_while_nothing_can_be_compared():
    nodes = Nodes()
    assert nodes.far(2).degraded_after(10) == [2]
    nodes.cluster.fence(3)
    assert nodes.degraded_after(100) == [2]


def test_only_a_more_harmful_fault_takes_the_place_of_a_degraded_machine():
    nodes = Nodes(5)
    assert nodes.far(2).degraded_after(10) == [2]
    assert nodes.far(3).degraded_after(100) == [2]
    assert "n3 is an outlier" in nodes.demotions.outliers[1].describe()
    assert "another machine is degraded" in nodes.demotions.outliers[1].describe()
    assert nodes.set(4, unfinished_s=11).degraded_after(4) == [4]


def test_disks_that_all_hang_are_named_but_not_demoted():
    nodes = Nodes().set(*ALL, unfinished_s=11, disk_work=lasting(10))
    assert nodes.degraded_after(20) == []
    assert len(nodes.demotions.outliers) == 3


def test_the_mode_report_ends_a_demotion_and_still_names_the_node():
    nodes = Nodes()
    assert nodes.far(2).degraded_after(10) == [2]
    nodes.cluster.machine.image = replace(nodes.cluster.image, broker_configs={ALL_BROKERS: {"auto.demote": "report"}})
    assert nodes.degraded_after(20) == []
    assert [(each.node, each.is_degraded) for each in nodes.demotions.outliers] == [(2, False)]


@pytest.mark.parametrize(("fenced", "restarts", "expected"), [([2], False, [2]), ([2], True, []), ([2, 3], False, [])])
def test_a_node_that_is_fenced_again_and_again(fenced, restarts, expected):
    nodes = Nodes()
    nodes.degraded_after(1)
    for number in fenced * 3:
        nodes.cluster.fence(number)
        nodes.degraded_after(2)
        (nodes.cluster.start if restarts else nodes.cluster.unfence)(number)
    assert nodes.degraded_after(5) == expected


def test_fencings_in_an_overload_accuse_nobody():
    nodes = Nodes().set(*ALL, loop_lag=LAG)
    for change in (nodes.cluster.fence, nodes.cluster.unfence) * 4:
        nodes.degraded_after(2)
        change(2)
    assert nodes.degraded_after(5) == []


@pytest.mark.parametrize(
    ("fault", "degraded"), [({"full_share": 1.0}, []), ({"awaited_syncs": LAG, "disk_work": LAG}, [2])]
)
def test_occasional_delays_keep_a_node_out_only_if_it_was_demoted_for_a_delay(fault, degraded):
    nodes = Nodes().set(2, **fault)
    nodes.cluster.create(1, 2, 3)
    assert nodes.degraded_after(10) == [2]
    nodes.heal()
    nodes.reports[1].followers[2] = Delay(sustained_s=0.002, worst_s=0.2)
    assert nodes.degraded_after(35) == degraded
