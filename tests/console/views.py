"""Every view of a group's lag and of a topic's size: pages, commands, HTTP, the SDK and the metrics.

A view returns what it claims, by subject and fact. ``UNKNOWN`` stands for "unknown", "at least", a missing sample, and
a refusal that names the outage.
"""

import json
import re
import subprocess
import sys
import urllib.error
import urllib.request
from collections.abc import Callable
from typing import Any, NamedTuple

from playwright.sync_api import Page
from prometheus_client.parser import text_string_to_metric_families

from ottla.client.testing import LocalCluster

from .ledger import Ledger

UNKNOWN = "unknown"
ALL = "all groups"
Claims = dict[tuple[str, str], Any]
UNITS = {"s": 1, "minutes": 60, "min": 60, "hours": 3_600, "h": 3_600, "days": 86_400, "d": 86_400}


class About(NamedTuple):
    """An age that a view has rounded to ``unit_s``."""

    seconds: float
    unit_s: float


class Scene(NamedTuple):
    """A cluster with its ledger. Views look through node 1, which never fails."""

    servers: LocalCluster
    ledger: Ledger
    page: Page

    def get(self, path: str, node: int = 1) -> Any:
        try:
            with urllib.request.urlopen(f"http://{self.servers.servers[node - 1]}/{path}", timeout=100) as response:
                body = response.read().decode()
        except urllib.error.HTTPError as refused:
            refused.close()
            if refused.code < 500:
                raise
            return None
        return body if path.startswith("metrics") else json.loads(body)

    def command(self, line: str) -> tuple[str, bool]:
        """Return all output, and whether the command has reported success."""
        words = [sys.executable, "-m", "ottla.cli.main", *line.split(), "--servers", self.servers.servers[0]]
        done = subprocess.run(words, capture_output=True, text=True)
        assert "Traceback" not in done.stderr, done.stderr
        return done.stdout + done.stderr, done.returncode == 0

    def open(self, screen: str) -> str:
        self.page.goto("about:blank")
        self.page.goto(f"http://{self.servers.servers[0]}/#/{screen}")
        self.page.wait_for_selector("main h1")
        self.page.wait_for_function(
            "() => !document.querySelector('main').innerText.includes('Loading ...')", timeout=100_000
        )
        return self.page.inner_text("main")

    def has_error(self) -> bool:
        return self.page.get_by_role("alert").count() > 0

    def cells(self, name: str, table: str = "table") -> list[str] | None:
        rows = self.page.eval_on_selector_all(
            f"{table} tbody tr", "rows => rows.map(row => [...row.cells].map(cell => cell.innerText))"
        )
        return next((row for row in rows if row[0].split()[:1] == [name]), None)


def number(text: str) -> int | str:
    return UNKNOWN if re.search("unknown|at least|at most", text) else int(text.replace(",", ""))


def of_words(group: str, text: str, *, has_warnings: bool = True) -> Claims:
    """Return the claims of a sentence such as "3 days behind, stuck on partition 4", and of the warnings after it."""
    if re.search("unknown|at least", text, re.IGNORECASE):
        return {(group, "status"): UNKNOWN}
    words = {"caught up": "caught-up", "stuck on partition 4 (since|for)": "stuck", "no (consumer|worker)": "stopped"}
    status = next((each for pattern, each in words.items() if re.search(pattern, text, re.IGNORECASE)), "behind")
    claims: Claims = {(group, "status"): status}
    if age := re.search(r"(\d+) (s|minutes|hours|days) behind", text):
        claims[group, "behind"] = About(int(age[1]) * UNITS[age[2]], UNITS[age[2]])
    if has_warnings:
        lost = re.search(r"([\d,]+) \w+ were deleted un", text)
        claims |= {(group, "expired"): number(lost[1]) if lost else 0, (group, "risk"): "Retention deletes" in text}
    return claims


def of_progress(group: str, progress: dict[str, Any] | None) -> Claims:
    if progress is None or progress["unknown"]:
        return {(group, "lag"): UNKNOWN}
    behind = UNKNOWN if progress["behind_s"] is None else About(progress["behind_s"], 1)
    claims = {(group, "lag"): progress["lag"], (group, "behind"): behind}
    since = " since" * (progress["since_ms"] is not None)
    return of_words(group, " ".join((progress["summary"] + since, *progress["warnings"]))) | claims


def of_list(groups: list[str], rows: list[dict[str, Any]], is_complete: bool) -> Claims:
    """A group that is missing from a list which claims to be complete has the lag 0."""
    claims: Claims = {(group, "lag"): 0 if is_complete else UNKNOWN for group in groups}
    for row in rows:
        claims |= of_progress(row["group"], row)
    return claims


def readers_of(scene: Scene, topic: str) -> list[str]:
    return [group for group, reader in scene.ledger.readers.items() if reader.topic == topic]


VIEWS: dict[str, Callable[[Scene], Claims]] = {}


def view(look: Callable[[Scene], Claims]) -> Callable[[Scene], Claims]:
    VIEWS[look.__name__] = look
    return look


# --- HTTP and metrics -------------------------------------------------------------------------------------------------


@view
def http_cluster(scene):
    found = scene.get("v1/cluster")
    return {(ALL, "lag"): found["lag"] if found and found["has_all_lag"] else UNKNOWN}


@view
def http_group_lags(scene):
    found = scene.get("v1/group-lags") or {"groups": [], "has_all_groups": False}
    return of_list(list(scene.ledger.readers), found["groups"], found["has_all_groups"])


@view
def http_topics(scene):
    found, claims = scene.get("v1/topics"), {}
    for row in found["topics"] if found else ():
        if row["topic"] in scene.ledger.times_ms:
            claims[row["topic"], "records"] = UNKNOWN if row["records"] is None else row["records"]
            claims[row["topic"], "lag of all groups"] = row["lag"] if row["lag_bound"] == "exact" else UNKNOWN
            claims |= of_list(readers_of(scene, row["topic"]), row["groups"], found["has_all_groups"])
    return claims


@view
def http_queue(scene):
    found = scene.get("v1/queues/mails/groups/senders")
    return {("senders", "lag"): found["waiting"] if found and not found["unknown"] else UNKNOWN}


@view
def http_group(scene):
    found = {group: scene.get(f"v1/groups/{group}") for group in scene.ledger.readers}
    return {k: v for group, each in found.items() for k, v in of_progress(group, each and each["progress"]).items()}


def samples(page: str | None) -> dict[tuple[str, str], float]:
    found = (sample for family in text_string_to_metric_families(page or "") for sample in family.samples)
    return {
        (it.name, it.labels["consumergroup"]): it.value
        for it in found
        if it.labels.keys() == {"consumergroup", "topic"}
    }


@view
def metrics(scene):
    found, claims = {}, {}
    for node in scene.servers.running():
        found |= samples(scene.get("metrics", node))
    for group, reader in scene.ledger.readers.items():
        claims[group, "lag"] = found.get(("kafka_consumergroup_lag_sum", group), UNKNOWN)
        if claims[group, "lag"] != UNKNOWN:
            claims[group, "behind"] = About(found["ottla_group_lag_seconds", group], 1)
            claims[group, "expired"] = found.get(("ottla_group_expired_records", group), 0)
            claims[group, "risk"] = ("ottla_group_retention_risk", group) in found
            if (("ottla_group_stuck_seconds", group) in found) != (reader.status == "stuck"):
                claims[group, "status"] = "another"
    return claims


@view
def kafka_metrics(scene):
    found = samples(scene.get("metrics/kafka?scope=cluster"))
    return {(each, "lag"): found.get(("kafka_consumergroup_lag_sum", each), UNKNOWN) for each in scene.ledger.readers}


# --- commands ---------------------------------------------------------------------------------------------------------


@view
def group_show(scene):
    claims = {}
    for group in scene.ledger.readers:
        text, _ = scene.command(f"group show {group}")
        lag = re.match(rf"{group}  lag (.*?)  ", text)
        claims[group, "lag"] = number(lag[1]) if lag else UNKNOWN
        if claims[group, "lag"] != UNKNOWN:
            head = text.partition("TOPIC")[0].partition("\n")[2]
            claims |= of_words(group, head or "caught up")
    return claims


@view
def group_ls(scene):
    text, is_complete = scene.command("group ls")
    claims = {(group, "lag"): 0 if is_complete else UNKNOWN for group in scene.ledger.readers}
    for group, lag in re.findall(r"^(\w+) +\w+ +\w+ +\d+ +(\d+|unknown|at least \d+)", text, re.MULTILINE):
        claims[group, "lag"] = number(lag)
    return claims


@view
def queue_ls(scene):
    text, is_complete = scene.command("queue ls")
    jobs = re.search(r"^mails +senders +(\d+|-)", text, re.MULTILINE)
    return {("senders", "lag"): int(jobs[1]) if jobs and jobs[1] != "-" else 0 if is_complete and not jobs else UNKNOWN}


@view
def queue_show(scene):
    jobs = re.search(r"^waiting +(.*)", scene.command("queue show mails -g senders")[0], re.MULTILINE)
    return {("senders", "lag"): number(jobs[1]) if jobs else UNKNOWN}


def first_document(text: str) -> Any:
    return json.JSONDecoder().raw_decode(text)[0] if text.startswith("{") else None


@view
def topic_show(scene):
    claims = {}
    for topic in scene.ledger.times_ms:
        found = first_document(scene.command(f"topic show {topic} -o json")[0])
        claims |= of_list(readers_of(scene, topic), found["groups"] if found else [], found and not found["unknown"])
    return claims


@view
def top(scene):
    found = first_document(scene.command("top -n 1 -o json")[0]) or {"groups": [], "topics": [], "unknown": True}
    claims = of_list(list(scene.ledger.readers), [], not found["unknown"])
    for row in found["groups"]:
        claims |= of_progress(row["group"], row["progress"])
    rows = (row for row in found["topics"] if row["topic"] in scene.ledger.times_ms)
    return claims | {
        (row["topic"], "records"): UNKNOWN
        if row["ends"] is None
        else row["ends"] - sum(scene.ledger.deleted[row["topic"]])
        for row in rows
    }


@view
def doctor(scene):
    text, _ = scene.command("doctor")
    claims = {}
    for group, reader in scene.ledger.readers.items() if len(scene.servers.running()) == 3 else ():
        own = " ".join(re.findall(rf"^\w+ +{group} in {reader.topic}: (.*)", text, re.MULTILINE))
        found = of_words(group, own)
        claims |= {key: found[key] for key in ((group, "expired"), (group, "risk"))}
        if reader.status == "stuck" or found[group, "status"] == "stuck":
            claims[group, "status"] = found[group, "status"] if f"{group}-1 on 127.0.0.1" in text else "no host"
    return claims


# --- pages ------------------------------------------------------------------------------------------------------------


def of_rows(scene: Scene, groups: list[str], text: str) -> Claims:
    claims: Claims = {}
    for group in groups:
        if (cells := scene.cells(group, "table.readers")) is None:
            claims[group, "lag"] = UNKNOWN if re.search("incomplete|missing", text) or scene.has_error() else 0
        else:
            claims |= {(group, "lag"): number(cells[-1].replace("\N{EN DASH}", "0")), **of_words(group, cells[1])}
    return claims


@view
def overview_page(scene):
    text = scene.open("overview")
    lag = re.search(r"^Consumer lag\n(.*)", text, re.MULTILINE)
    return {(ALL, "lag"): number(lag[1]) if lag else UNKNOWN} | of_rows(scene, list(scene.ledger.readers), text)


@view
def groups_page(scene):
    return of_rows(scene, list(scene.ledger.readers), scene.open("groups"))


@view
def group_page(scene):
    claims = {}
    for group in scene.ledger.readers:
        text = scene.open(f"groups/{group}")
        lag = re.search(r"^Lag\n(.*)", text, re.MULTILINE) if scene.page.locator(".headline").count() else None
        claims[group, "lag"] = number(lag[1]) if lag else UNKNOWN
        claims |= of_words(group, text[: lag.start()]) if lag else {}
    return claims


@view
def topics_page(scene):
    scene.open("topics")
    claims = {}
    for topic in scene.ledger.times_ms:
        cells = scene.cells(topic)
        claims[topic, "records"] = number(cells[3]) if cells else UNKNOWN
        claims[topic, "lag of all groups"] = number(cells[6].replace("no group", "0")) if cells else UNKNOWN
    return claims


@view
def topic_page(scene):
    claims = {}
    for topic in scene.ledger.times_ms:
        claims |= of_rows(scene, readers_of(scene, topic), scene.open(f"topics/{topic}/groups"))
    return claims
