"""The subcommands of ``python -m tests.chaos``."""

import argparse
import json
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import msgspec

from .checkers.verdict import read_verdict
from .faults.kinds import ALL_KINDS, KINDS
from .faults.plan import AT, Act
from .judge import judge_directory
from .proc.__main__ import show
from .proc.story import run_real, why_not
from .report import write_report
from .run import ACTS_FILE, SeedReport, Tally, directory_of, run_many, write_run
from .shrink import shrink
from .story import Config, Lived, run_seed
from .workloads import WORKLOADS

ALL = "all"


def default_kinds(workload: str) -> tuple[str, ...]:
    """Return every kind of fault that a workload must survive."""
    kind = WORKLOADS[workload]
    kinds = (*KINDS, *getattr(kind, "kinds", ()))
    return tuple(each for each in kinds if each not in getattr(kind, "not_kinds", ()))


def config_of(arguments: argparse.Namespace) -> Config:
    """Return the configuration. Raises SystemExit for an unknown kind of fault."""
    kinds = tuple(kind for kind in arguments.nemesis.split(",") if kind and kind != "none")
    if arguments.nemesis == ALL:
        kinds = default_kinds(arguments.workload)
    unknown = sorted({kind for kind in kinds if kind.partition(AT)[0] not in ALL_KINDS})
    if unknown:
        raise SystemExit(f"there is no nemesis {', '.join(unknown)}; there are {', '.join(ALL_KINDS)}")
    if arguments.remote and arguments.backend != "sim":
        raise SystemExit("--remote needs the simulated store of --backend sim")
    if arguments.age and arguments.backend != "sim":
        raise SystemExit("--age needs the simulated clocks of --backend sim")
    return Config(
        workload=arguments.workload,
        nemeses=kinds,
        seconds=arguments.time,
        rate=arguments.rate,
        clients=arguments.clients,
        nodes=arguments.nodes,
        observers=arguments.observers,
        remote=arguments.remote,
        age=arguments.age,
        flush=arguments.flush,
        bug=arguments.bug,
        settings={name: int(value) for name, _, value in (word.partition("=") for word in arguments.set)},
    )


def run(arguments: argparse.Namespace) -> int:
    """Run many seeds, and return the number of failed ones."""
    first, _, end = arguments.seeds.partition(":")
    seeds = range(int(first), int(end) if end else int(first) + 1)
    if arguments.backend == "proc":
        return _run_really(seeds, config_of(arguments), arguments.out)
    config, tally = config_of(arguments), Tally()
    for reported in run_many(seeds, config, arguments.out, jobs=arguments.jobs, keep=arguments.keep):
        tally.add(reported)
        _tell(reported, config, arguments.out)
    print(json.dumps(tally.summary(config.seconds), indent=1))
    failed, invalid = tally.count(False), tally.count("INVALID")
    unmet = tally.unmet(config.nemeses)
    if unmet:
        print(f"INVALID as a whole: {', '.join(unmet)} never changed anything")
    print(f"{tally.count(True)} passed, {failed} failed, {invalid} invalid")
    return min(failed + invalid + len(unmet), 100)


def _run_really(seeds: range, config: Config, out: Path) -> int:
    """Run seeds on real processes, one after another. Returns the number of failed ones, or 100 if none can run."""
    reason = why_not(config.nemeses)
    if reason is not None:
        print(f"no runs on real processes here: {reason}")
        return 100
    failed = 0
    for seed in seeds:
        directory = directory_of(out / "proc", config, seed, calm=False)
        lived = run_real(seed, config, directory=directory)
        show(lived, directory)
        failed += lived.verdict.valid is not True
    print(f"{len(seeds) - failed} passed, {failed} failed")
    return failed


def _tell(report: SeedReport, config: Config, out: Path) -> None:
    verdict = {True: "ok", False: "FAIL"}.get(report.valid, str(report.valid))  # type: ignore[call-overload]
    calm = " calm" if report.calm else ""
    speed = report.virtual_s / max(report.cpu_s, 1e-9)
    print(
        f"{verdict:4} seed {report.seed}{calm} trace {report.digest} {report.virtual_s:.0f} s at {speed:.0f} s/s, "
        f"{report.acked} acknowledged, {sum(report.effects.values())} faults",
        flush=True,
    )
    if report.valid is not True:
        directory = directory_of(out, config, report.seed, calm=report.calm)
        without_faults = f" --acts {directory / ACTS_FILE}" if report.calm else ""
        print(f"     {'; '.join(report.because)[:600]}")
        print(f"     again: {replay_command(report.seed, config)}{without_faults}")
        print(f"     written down in {directory}", flush=True)


def replay_command(seed: int, config: Config) -> str:
    """Return the command that repeats a run."""
    words = [f"python -m tests.chaos replay --seed {seed} --workload {config.workload} --time {config.seconds:g}"]
    words.append(f"--rate {config.rate:g} --clients {config.clients} --nodes {config.nodes}")
    if config.observers:
        words.append(f"--observers {config.observers}")
    if config.age:
        words.append(f"--age {config.age}")
    if config.flush == "os":
        words.append("--flush os")
    if config.remote:
        words.append("--remote")
    if config.nemeses != default_kinds(config.workload):
        words.append(f"--nemesis {','.join(config.nemeses) or 'none'}")
    words += [f"--set {name}={value}" for name, value in config.settings.items()]
    if config.bug:
        words.append(f"--bug {config.bug}")
    return " ".join(words)


def replay(arguments: argparse.Namespace) -> int:
    """Run one seed again, and record everything."""
    acts = None if arguments.acts is None else msgspec.json.decode(arguments.acts.read_bytes(), type=list[Act])
    config = config_of(arguments)
    lived = run_seed(arguments.seed, config, acts)
    directory = directory_of(arguments.out, config, arguments.seed, calm=False)
    write_run(directory, lived, report=True)
    if arguments.trace is not None:
        lived.trace.write(arguments.trace)
    print(f"trace {lived.digest}; written down in {directory}")
    _print_verdict(lived)
    return lived.verdict.valid is not True


def _print_verdict(lived: Lived) -> None:
    verdict = lived.verdict
    shown: dict[str, Any] = {
        "valid": verdict.valid,
        "bad": verdict.bad_error_types,
        "invalid_because": verdict.invalid_because,
        "errors": msgspec.to_builtins(verdict.errors),
        "outcomes": verdict.outcomes,
        "effects": lived.effects,
    }
    print(json.dumps(shown, indent=1)[:8000])


def shrink_seed(arguments: argparse.Namespace) -> int:
    """Write the smallest schedule found that fails in the same way beside the seed's run."""
    config = config_of(arguments)
    lived = run_seed(arguments.seed, config)
    if lived.verdict.valid is True:
        print("it holds: there is nothing to make smaller")
        return 1
    wanted = _kind_of(lived)

    def fails(acts: Sequence[Act]) -> bool:
        again = run_seed(arguments.seed, config, acts)
        same = again.verdict.valid is not True and bool(_kind_of(again) & wanted)
        print(f"{len(acts)} acts: {'fails' if same else 'holds'}", flush=True)
        return same

    acts = shrink(lived.acts, fails, arguments.runs)
    directory = directory_of(arguments.out, config, arguments.seed, calm=False)
    write_run(directory, run_seed(arguments.seed, config, acts), report=True)
    print(f"{len(lived.acts)} acts became {len(acts)}: {', '.join(act.kind for act in acts)}")
    print(f"again: {replay_command(arguments.seed, config)} --acts {directory / 'acts.json'}")
    return 0


def _kind_of(lived: Lived) -> set[str]:
    verdict = lived.verdict
    return {word.split(":")[0] for word in (verdict.bad_error_types or verdict.invalid_because)}


def check(arguments: argparse.Namespace) -> int:
    """Judge a recorded history again with the present checkers."""
    verdict = judge_directory(arguments.directory)
    print(json.dumps(msgspec.to_builtins(verdict), indent=1)[:8000])
    return verdict.valid is not True


def report(arguments: argparse.Namespace) -> int:
    """Write pages with figures."""
    write_report(arguments.directory)
    verdict = read_verdict(arguments.directory)
    print(f"{arguments.directory}/timeline.html" + ("" if verdict is None else f": valid {verdict.valid}"))
    return 0
