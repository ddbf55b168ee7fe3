#!/usr/bin/env -S python3 -B
"""Measures what tracers cost the connections between two pods: cost.py PROGRAM [--released PROGRAM] [WORK...]

Prints a table for each kind of work. The exit status is 1 if a figure misses its target, and 2 after an error.
Needs root, and tcplife of the package libbpf-tools.
"""

import argparse
import contextlib
import math
import os
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Generator, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from daemon import DaemonMeter
from lab import Lab, LabError, Pod, Tools, run, wait_until

STORM_MIN_RATIO = 0.93
DIAL_MAX_PERCENT = 1.0
HTTP_MAX_RATIO = 0.6  # The time of a packet above an empty program, divided by that of f3fc17bf.
WORKS = {"close": "connection that is closed", "reset": "connection that is reset", "opaque": "opaque packet", "http": "packet of HTTP/1",
         "dial": "connection that a load balancer translates"}
OURS, UNLIMITED, EMPTY, RELEASED, TCPLIFE = "mesh-tracer", "mesh-tracer, `--pod-budget off`", "empty programs", "released", "tcplife"
BPF_STATISTICS = Path("/proc/sys/kernel/bpf_stats_enabled")
TRACEFS = Path("/sys/kernel/tracing")
CGROUP_SKB, CGROUP_SOCK_ADDR, TRACING, BATCH = 8, 18, 26, 10
BUDGET, SAVED_SECONDS = 2000, 15  # The default of --pod-budget, and how much of it a container can save up.
MAX_DRAIN_SECONDS = 60

Tracer = Callable[[], contextlib.AbstractContextManager[int]]


@dataclass
class Run:
    """One run of cost.c."""

    # The times of each batch, per repetition.
    work: list[float]
    unix: list[float]
    wall: list[float]

    @property
    def count(self) -> int:
        return BATCH * len(self.work)

    def relative_cost(self) -> float:
        """Other load only adds time, so the first percentiles count. Past the budget, those are of counted connections."""
        return statistics.quantiles(self.work, n=100)[0] / statistics.quantiles(self.unix, n=100)[0]

    def mean_cost(self) -> float:
        """Counts every connection, by the wall clock. The tracer's own process usually runs on another CPU."""
        return statistics.mean(self.wall) / statistics.mean(self.unix)


def describe(values: Sequence[float], digits: int) -> str:
    """Returns the median and its 95 % interval, as two cells."""
    low, high = find_interval(values)
    return f"{statistics.median(values):.{digits}f} | {low:.{digits}f} .. {high:.{digits}f}"


def find_interval(values: Sequence[float]) -> tuple[float, float]:
    """Returns the 95 % interval of the median by the sign test, which needs six values."""
    count, ordered = len(values), sorted(values)
    rank = max(rank for rank in range(count // 2) if sum(math.comb(count, below) for below in range(rank + 1)) <= 0.025 * 2**count)
    return ordered[rank], ordered[-1 - rank]


def read_cpu_ns(pid: int) -> int:
    return sum(int((task / "schedstat").read_text().split()[0]) for task in Path(f"/proc/{pid}/task").iterdir())


def list_programs(pid: int) -> list[dict[str, str]]:
    """Returns the kernel's description of each eBPF program of a process."""
    programs = {}
    for file in Path(f"/proc/{pid}/fdinfo").iterdir():
        with contextlib.suppress(OSError):
            fields = dict(line.partition(":")[::2] for line in file.read_text().splitlines())
            if "prog_type" in fields:
                programs[fields["prog_id"]] = fields
    return list(programs.values())


class Bench:
    """Two pods without sidecars, and the tracers that take turns beside them."""

    def __init__(self, lab: Lab, released: Path | None, rounds: int, seconds: float) -> None:
        self.lab, self.program, self.released, self.rounds, self.seconds = lab, lab.program, released, rounds, seconds
        self.has_shed = False  # Whether a daemon without a budget has only counted some connections.
        self.server: Pod = lab.add_pod("web")
        self.client: Pod = lab.add_pod("client")
        # Sockets in TIME_WAIT would make each run slower than the one before.
        run("ip", "netns", "exec", self.client.netns, "sysctl", "-qw", "net.ipv4.tcp_max_tw_buckets=0")

    def work(self, work: str, seconds: float) -> Run:
        process = self.lab.spawn(self.client, 0, self.lab.tools.folder / "cost", work, seconds, f"/run/netns/{self.server.netns}", self.server.ip)
        output = process.communicate()[0]
        if process.returncode:
            raise LabError(f"the work failed: {self.lab.read_log()}")
        times = [float(word) for word in output.split()]
        return Run(times[0::3], times[1::3], times[2::3])

    def daemon(self, program: Path, *flags: str) -> Tracer:
        @contextlib.contextmanager
        def start() -> Generator[int]:
            self.lab.program = program
            daemon = DaemonMeter(self.lab, *flags)
            yield daemon.pid
            if "--pod-budget=off" in flags:
                time.sleep(1.1)  # The status gets its counts once a second.
                self.has_shed |= daemon.count_events("emitted") != daemon.count_events("emitted", without="shed")
            daemon.stop()
            for file in daemon.folder.glob(f"{daemon.journal.name}*"):
                file.unlink()

        return start

    @contextlib.contextmanager
    def tcplife(self) -> Generator[int]:
        if not (TRACEFS / "events").exists():
            run("mount", "-t", "tracefs", "tracefs", TRACEFS)
        with subprocess.Popen(["setpriv", "--pdeathsig=KILL", "tcplife"], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
            try:
                if not wait_until(lambda: bool(list_programs(process.pid)), 30):
                    raise LabError("tcplife has attached nothing; try `apt-get install libbpf-tools`")
                time.sleep(0.3)
                yield process.pid
            finally:
                process.kill()

    def take_turns(self, tracers: dict[str, Tracer]) -> Iterator[tuple[str, Tracer]]:
        """Each round begins with another tracer."""
        turns = list(tracers.items())
        for number in range(self.rounds):
            yield from turns[number % len(turns):] + turns[:number % len(turns)]

    def use_up_budget(self, work: str) -> None:
        """Makes more connections than the budget allows, which refills meanwhile. Goes on for a second, in which the daemon catches up."""
        made, start = 0, time.monotonic()
        while made <= BUDGET * (SAVED_SECONDS + (elapsed := time.monotonic() - start)):
            if elapsed > MAX_DRAIN_SECONDS:
                raise LabError(f"this machine is too slow to exceed the budget: {made} connections in {elapsed:.0f} s")
            made += self.work(work, 0.5).count
        self.work(work, 1)

    def measure_storm(self, work: str) -> bool:
        """Compares the CPU time of a lasting storm beside each tracer with the storms just before and after it."""
        tracers = {
            OURS: self.daemon(self.program),
            UNLIMITED: self.daemon(self.program, "--pod-budget=off"),
            EMPTY: self.daemon(self.program, "--idle-probes"),
            **({RELEASED: self.daemon(self.released)} if self.released else {}),
            TCPLIFE: self.tcplife,
        }
        ratios: dict[str, list[float]] = {name: [] for name in tracers}
        means: dict[str, list[float]] = {name: [] for name in tracers}
        own_times: dict[str, list[float]] = {name: [] for name in tracers}
        bare = [self.work(work, self.seconds / 2)]
        for name, tracer in self.take_turns(tracers):
            with tracer() as pid:
                if name == OURS:
                    self.use_up_budget(work)
                before = read_cpu_ns(pid)
                beside = self.work(work, self.seconds)
                own_times[name].append((read_cpu_ns(pid) - before) / beside.count / 1000)
            time.sleep(0.3)  # The kernel detaches the probes after the process has ended.
            bare.append(self.work(work, self.seconds / 2))
            ratios[name].append(statistics.mean(one.relative_cost() for one in bare[-2:]) / beside.relative_cost())
            means[name].append(statistics.mean(one.mean_cost() for one in bare[-2:]) / beside.mean_cost())
        print(f"\nA {WORKS[work]} takes {statistics.median(statistics.median(one.work) for one in bare) / 1000:.1f} us without a tracer.\n")
        print("| tracer | speed of bare | 95 % interval | by the mean | 95 % interval | its own process, us | 95 % interval |\n|---|---|---|---|---|---|---|")
        for name in tracers:
            print(f"| {name} | {describe(ratios[name], 3)} | {describe(means[name], 3)} | {describe(own_times[name], 1)} |")
        lead = [ours / other for ours, other in zip(ratios[OURS], ratios[TCPLIFE], strict=True)]
        print(f"| {OURS}, divided by {TCPLIFE} | {describe(lead, 3)} | | | | |")
        if self.has_shed:
            print(f"\n{UNLIMITED} fell behind, so its own time is also that of connections that it only counted.")
        is_cheaper = not self.has_shed and statistics.median(own_times[UNLIMITED]) < statistics.median(own_times[TCPLIFE])
        return statistics.median(ratios[OURS]) >= STORM_MIN_RATIO and find_interval(lead)[0] > 1 and is_cheaper

    def measure_packets(self, work: str) -> bool:
        """Takes the time of the programs on packets from the kernel's statistics, minus that of empty programs."""
        programs = {OURS: self.program, **({RELEASED: self.released} if self.released else {})}
        tracers = {name: self.daemon(program) for name, program in programs.items()} | {EMPTY: self.daemon(self.program, "--idle-probes")}
        times: dict[str, list[float]] = {name: [] for name in tracers}
        self.lab.callback(BPF_STATISTICS.write_text, BPF_STATISTICS.read_text())
        references = []
        for name, tracer in self.take_turns(tracers):
            with tracer() as pid:
                BPF_STATISTICS.write_text("1")
                one = self.work(work, self.seconds / 2)
                BPF_STATISTICS.write_text("0")
                total = sum(int(program["run_time_ns"]) for program in list_programs(pid) if int(program["prog_type"]) == CGROUP_SKB)
            # A request and its answer are each seen by two sockets.
            times[name].append(total / 4 / one.count / statistics.mean(one.unix))
            references.append(statistics.mean(one.unix))
        scale = statistics.median(references)
        above = {name: [(own - empty) * scale for own, empty in zip(times[name], times[EMPTY], strict=True)] for name in programs}
        print(f"\n| a later {WORKS[work]}, above an empty program | ns | 95 % interval |\n|---|---|---|")
        for name, values in above.items():
            print(f"| {name} | {describe(values, 0)} |")
        if not self.released:
            return True
        shares = [ours / released for ours, released in zip(above[OURS], above[RELEASED], strict=True)]
        print(f"| {OURS}, divided by {RELEASED} | {describe(shares, 2)} |")
        return statistics.median(shares) <= HTTP_MAX_RATIO if work == "http" else find_interval(shares)[0] <= 1

    def time_programs(self, pid: int, work: str) -> tuple[float, float, float]:
        """Returns the nanoseconds of a connection: in the hooks on connect(2), in the tracepoints, and in all."""
        def read(kind: int) -> int:
            return sum(int(program["run_time_ns"]) for program in list_programs(pid) if int(program["prog_type"]) == kind)

        time.sleep(1.5)  # The daemon looks for a load balancer once a second.
        hooks, tracepoints = read(CGROUP_SOCK_ADDR), read(TRACING)
        BPF_STATISTICS.write_text("1")
        one = self.work(work, self.seconds)
        BPF_STATISTICS.write_text("0")
        return (read(CGROUP_SOCK_ADDR) - hooks) / one.count, (read(TRACING) - tracepoints) / one.count, statistics.mean(one.work)

    def measure_dials(self, work: str) -> bool:
        """Takes the cost of the hooks on connect(2) from the kernel's statistics, because it is below the noise of a storm's speed."""
        self.lab.callback(BPF_STATISTICS.write_text, BPF_STATISTICS.read_text())
        own, shares = [], []
        with self.daemon(self.program)() as pid:
            for _ in range(self.rounds):
                unused, before, whole_before = self.time_programs(pid, "close")
                balancer = self.lab.spawn(self.lab.node, 0, self.lab.tools.folder / "balancer", self.lab.cgroup, self.server.ip)
                if not (balancer.stdout and balancer.stdout.readline()):
                    raise LabError(f"the load balancer failed: {self.lab.read_log()}")
                hooks, after, whole = self.time_programs(pid, work)
                balancer.communicate()
                if unused or not hooks:
                    raise LabError("the hooks on connect(2) must run beside a load balancer, and only there")
                own.append(hooks)
                shares.append(100 * ((hooks + after) / whole - before / whole_before))
        print(f"\n| a {WORKS[work]} | median | 95 % interval |\n|---|---|---|")
        print(f"| ns in the hook on connect(2) | {describe(own, 0)} |\n| % added, with the work in the tracepoints | {describe(shares, 2)} |")
        return statistics.median(shares) < DIAL_MAX_PERCENT


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", type=Path, metavar="PROGRAM", help="a release build of mesh-tracer")
    parser.add_argument("works", nargs="*", metavar="WORK", help=f"{', '.join(WORKS)} (default: all)")
    parser.add_argument("--released", type=Path, metavar="PROGRAM", help="a release build of another version")
    parser.add_argument("--pairs", type=int, default=10, help="rounds, at least 6 (default: %(default)s)")
    parser.add_argument("--seconds", type=int, default=2, help="length of a storm (default: %(default)s)")
    arguments = parser.parse_intermixed_args()
    if set(arguments.works) - set(WORKS) or arguments.pairs < 6 or arguments.seconds < 1 or os.geteuid() != 0:
        parser.error(f"needs root, 6 rounds, a second, and a WORK of {', '.join(WORKS)}")
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    os.umask(0o022)
    try:
        with tempfile.TemporaryDirectory(prefix="load-tools-") as folder, Lab(arguments.program.resolve(), Tools(Path(folder)), 1) as lab:
            lab.create_node()
            bench = Bench(lab, arguments.released and arguments.released.resolve(), arguments.pairs, arguments.seconds)
            measures = {"close": bench.measure_storm, "reset": bench.measure_storm, "dial": bench.measure_dials}
            missed = [work for work in arguments.works or WORKS if not measures.get(work, bench.measure_packets)(work)]
    except (LabError, OSError, subprocess.TimeoutExpired) as error:
        print("ERROR", error)
        return 2
    print(f"\nSHORT: {', '.join(missed)}" if missed else "\nok")
    return 1 if missed else 0


if __name__ == "__main__":
    sys.exit(main())
