"""The load checks, with their targets and sizes. Each returns its figures, and whether they meet the targets."""

import math
import signal
import statistics
import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Any

from daemon import DaemonMeter
from lab import Client, Lab, LabError, Place, Pod
from mesh import (
    APP_UID,
    HEALTH_PORT,
    HTTP_PORT,
    SERVICE_HOST,
    SERVICE_IP,
    TCP_PORT,
    Json,
)

# The targets.
BURST_MAX_GROWTH = 1.5  # CPU time per connection at 10 N, divided by that at N. Also, no event is lost and every flow is counted.
FAIR_MIN_REPORTED = 1.0  # The share of the quiet pod's failures that is reported: 200 of 200.
OPEN_MIN_REPORTED = 1.0  # The share of the 503s that is reported: 20 of 20, in the busy pod and in another one.
MEMORY_LIMIT_MIB = 512  # The manifest's limit. The peak RSS and the eBPF maps together stay below it.
MEMORY_MAX_GROWTH = 2.0  # RSS after the flood, divided by RSS before it.
JOURNAL_MAX_BYTES = 120  # Per healthy connection: about 1 GB a day for 100 pods with one connection a second each.
# The journal must still have records of every client pod, and the metrics must count every flow.
BYSTANDER_MIN_RATIO = 0.97  # CPU time per connection without the daemon, divided by that with it.
SOAK_MAX_GROWTH = 1.05  # The median RSS of the last quarter, divided by that of the second. Also, the quiet pod's failures are exact.

START_SECONDS = 2.5  # The daemon treats connections of its first two seconds as possibly older than itself.
VERDICT_SECONDS = 2.5  # The default of --verdict-deadline is 2 s.
FAILURE_SECONDS = 8.0  # A failure waits up to 7 s for facts.
CONNECTIONS_PER_PROCESS = 15_000
FLOOD_PROCESSES = 4
QUIET_RATE = 8  # Failures a second. That is within the smallest budget of a daemon that is behind.
SOAK_HELD, SOAK_FLOOD_PERIOD = 6000, 3  # The connections that are replaced each minute, and the minutes between two floods.
LOSS_GAPS = {"events-lost", "records-lost", "sockets-untracked", "over-budget", "failures-sampled"}
FIRST_HELD_PORT, CLOSED_PORT = 10_000, 8081


def setting(default: Any, meaning: str) -> Any:
    return field(default=default, metadata={"help": meaning})


@dataclass
class Settings:
    """The sizes of the loads."""

    seed: int = setting(1, "seed of addresses, pod UIDs, Host names and the times of calls")
    time_limit: int = setting(90, "seconds for one check")
    only_counts: int = setting(0, "1 judges no times, so that a debug build on a busy machine can pass")
    burst_size: int = setting(400, "N, the connections of a small burst; Envoy needs 20 N open files")
    burst_protocol: str = setting("http", "protocol of the Service's port: http or tcp")
    fair_millicores: int = setting(50, "CPU quota of the daemon")
    fair_rate: int = setting(8000, "connections a second of the flooding pod")
    fair_seconds: int = setting(12, "length of the flood")
    fair_failures: int = setting(200, "failures of the quiet pod")
    open_connections: int = setting(100_000, "connections that stay open")
    open_failures: int = setting(20, "503s on the new connection")
    memory_flows: int = setting(120_000, "distinct flows that are open at once")
    memory_wait: int = setting(20, "seconds between the last close and the last measurement")
    hold_rate: int = setting(10_000, "connections a second that `open` and `memory` open and close")
    journal_pods: int = setting(3, "client pods")
    journal_calls: int = setting(600, "calls of each client pod")
    journal_probes: int = setting(300, "probes of each client pod")
    journal_seconds: int = setting(20, "time over which the calls are spread")
    bystander_rounds: int = setting(25, "starts of the daemon")
    bystander_connections: int = setting(4000, "connections of one storm")
    bystander_control: int = setting(0, "1 starts no daemon, which shows the noise of the method")

    budget_rate: int = setting(20, "--pod-budget of the check `budget`")
    budget_connections: int = setting(5000, "connections of its flooding pod")
    stopped_failures: int = setting(40_000, "refused connects, and also 503s, of the flooding pod while the daemon is stopped")
    quiet_failures: int = setting(10, "refused connects, and also 503s, of the quiet pod in `budget` and `stopped`")
    soak_minutes: int = setting(60, "length of the check `soak`")


Result = tuple[dict[str, Any], bool]


def count_flows(records: Iterable[Json]) -> int:
    """Returns the number of flows behind the records. A later record with the same id replaces the earlier one."""
    return count_requests({record["id"]: record for record in records if record["scope"] != "failure"}.values())


def count_requests(records: Iterable[Json]) -> int:
    return sum((record.get("repeated") or {"count": 1})["count"] for record in records)


def count_503s(records: Iterable[Json]) -> int:
    return count_requests(record for record in records if (record.get("failure") or {}).get("status") == 503)


def count_refusals(records: Iterable[Json]) -> int:
    return count_flows(record for record in records if record["class"] == "rejected" and record["server"]["port"] == CLOSED_PORT)


def start_daemon(lab: Lab, *flags: str) -> DaemonMeter:
    daemon = DaemonMeter(lab, *flags)
    time.sleep(START_SECONDS)
    return daemon


def list_held_ports(connections: int) -> range:
    return range(FIRST_HELD_PORT, FIRST_HELD_PORT + math.ceil(connections / CONNECTIONS_PER_PROCESS))


def hold_connections(lab: Lab, client: Pod, server: Pod, connections: int, rate: int, host: str) -> list[Client]:
    """Opens connections with one answered request each, and leaves them open."""
    ports = list_held_ports(connections)
    shares = [len(range(index, connections, len(ports))) for index in range(len(ports))]
    holders = [lab.call(client, "hold", server.ip, port, share, rate / len(ports), host) for port, share in zip(ports, shares)]
    for holder in holders:
        holder.expect("ok")
    return holders


def check_burst(lab: Lab, settings: Settings) -> Result:
    """Compares ten bursts of N connections through two sidecars with one burst of 10 N. Each side has a new daemon."""
    port = {"http": HTTP_PORT, "tcp": TCP_PORT}[settings.burst_protocol]
    total = 10 * settings.burst_size
    lab.add_pod("web", [port], has_sidecar=True)
    client = lab.add_pod("client", has_sidecar=True)
    costs, lost, flows = [], 0, 0
    for size in (settings.burst_size, total):
        daemon = start_daemon(lab)
        before = daemon.read_cpu_us()
        for _ in range(total // size):
            lab.call(client, "burst", SERVICE_IP, port, size).expect("ok")
            time.sleep(0.2)
        daemon.settle(VERDICT_SECONDS)
        costs.append((daemon.read_cpu_us() - before) / total)
        lost += daemon.count_events("lost")
        daemon.stop()
        flows += min(total, count_flows(record for record in daemon.read_records(client) if record["server"]["ip"] == SERVICE_IP))
    growth = costs[1] / costs[0]
    figures = {"n": settings.burst_size, "us_at_n": round(costs[0]), "us_at_10n": round(costs[1]), "growth": f"{growth:.2f}", "lost": lost,
               "flows": f"{flows}/{2 * total}"}
    return figures, (growth <= BURST_MAX_GROWTH or bool(settings.only_counts)) and lost == 0 and flows == 2 * total


def check_fair(lab: Lab, settings: Settings) -> Result:
    """Counts a quiet pod's reported failures while another pod floods a daemon that has a CPU quota."""
    web, sink = lab.add_pod("web", [HTTP_PORT]), lab.add_pod("sink", [HTTP_PORT])
    quiet, noisy = lab.add_pod("quiet"), lab.add_pod("noisy")
    refusals = settings.fair_failures // 2
    errors = settings.fair_failures - refusals
    daemon = start_daemon(lab)
    daemon.limit_cpu(settings.fair_millicores)
    share = settings.fair_rate / FLOOD_PROCESSES
    flood = [lab.call(noisy, "steady", sink.ip, HTTP_PORT, math.ceil(share * settings.fair_seconds), share, "sink") for _ in range(FLOOD_PROCESSES)]
    refused = lab.call(quiet, "steady", web.ip, CLOSED_PORT, refusals, refusals / settings.fair_seconds)
    failed = lab.call(quiet, "steady", web.ip, HTTP_PORT, errors, errors / settings.fair_seconds, path="/fail")
    refused.expect("refused")
    failed.expect("failed")
    rate = sum(client.count / client.expect("ok") for client in flood)
    daemon.limit_cpu(None)
    daemon.settle(FAILURE_SECONDS)
    lost = daemon.count_events("lost")
    daemon.stop()
    records = daemon.read_records(quiet)
    seen_refusals = count_refusals(records)
    seen_errors = count_503s(records)
    is_ok = seen_refusals >= FAIR_MIN_REPORTED * refusals and seen_errors >= FAIR_MIN_REPORTED * errors
    if is_ok and rate < 0.7 * settings.fair_rate:
        raise LabError(f"the flood reached only {rate:.0f} connections a second, so the result proves nothing")
    return {"reported": f"{seen_refusals + seen_errors}/{settings.fair_failures}", "refused": f"{seen_refusals}/{refusals}", "http_503": f"{seen_errors}/{errors}",
            "millicores": settings.fair_millicores, "flood_per_s": round(rate), "lost": lost}, is_ok


def check_open(lab: Lab, settings: Settings) -> Result:
    """Counts the reported 503s of a new kept-alive connection, from a pod with many open connections and from another pod."""
    web = lab.add_pod("web", [HTTP_PORT, *list_held_ports(settings.open_connections)])
    busy, other = lab.add_pod("busy"), lab.add_pod("other")
    daemon = start_daemon(lab)
    usual_caveats = daemon.read_caveats(busy)
    hold_connections(lab, busy, web, settings.open_connections, settings.hold_rate, SERVICE_HOST)
    daemon.settle(VERDICT_SECONDS)
    for pod in (busy, other):
        lab.call(pod, "reuse", web.ip, HTTP_PORT, settings.open_failures, 10, path="/fail").expect("failed")
    daemon.settle(FAILURE_SECONDS)
    caveats = daemon.read_caveats(busy) - usual_caveats
    untracked, lost = daemon.read_status().get("untracked_sockets"), daemon.count_events("lost")
    daemon.stop()
    seen = [count_503s(daemon.read_records(pod)) for pod in (busy, other)]
    figures = {"connections": settings.open_connections, "reported": f"{seen[0]}/{settings.open_failures}", "other_pod": f"{seen[1]}/{settings.open_failures}",
               "untracked": untracked, "lost": lost, "why_admits": ",".join(sorted(caveats)) or "nothing"}
    return figures, min(seen) >= OPEN_MIN_REPORTED * settings.open_failures


def check_memory(lab: Lab, settings: Settings) -> Result:
    """Measures the daemon's RSS before, during and after a flood of open connections that each have a Host of their own."""
    web, client = lab.add_pod("web", list_held_ports(settings.memory_flows)), lab.add_pod("client")
    daemon = start_daemon(lab)
    start = daemon.read_memory_mib("VmRSS")
    holders = hold_connections(lab, client, web, settings.memory_flows, settings.hold_rate, ".load.example")
    daemon.settle(VERDICT_SECONDS)
    held, maps = daemon.read_memory_mib("VmRSS"), daemon.read_maps_mib()
    described = daemon.sum_metric("flows")
    for holder in holders:
        holder.release()
    for holder in holders:
        holder.process.wait()
    time.sleep(settings.memory_wait)
    peak, after = daemon.read_memory_mib("VmHWM"), daemon.read_memory_mib("VmRSS")
    figures = {"flows": settings.memory_flows, "described": described, "start_mib": round(start), "peak_mib": round(peak), "maps_mib": round(maps), "after_mib": round(after),
               "growth": f"{after / start:.2f}", "bytes_per_flow": round((held - start) * 2**20 / max(1, described)), "lost": daemon.count_events("lost")}
    return figures, peak + maps < MEMORY_LIMIT_MIB and after <= MEMORY_MAX_GROWTH * start


def check_journal(lab: Lab, settings: Settings) -> Result:
    """Measures the journal's size after healthy calls through sidecars and probes from the node."""
    lab.add_pod("web", [HTTP_PORT], has_sidecar=True)
    pods = [lab.add_pod(f"client{number}", [HEALTH_PORT], has_sidecar=True) for number in range(settings.journal_pods)]
    calls, probes, seconds = settings.journal_calls, settings.journal_probes, settings.journal_seconds
    daemon = start_daemon(lab)
    clients = [lab.call(pod, "steady", SERVICE_IP, HTTP_PORT, calls, calls / seconds) for pod in pods]
    clients += [lab.call(lab.node, "steady", pod.ip, HEALTH_PORT, probes, probes / seconds, pod.ip, "/healthz/ready") for pod in pods]
    for client in clients:
        client.expect("ok")
    daemon.settle(VERDICT_SECONDS)
    total, flows = sum(client.count for client in clients), daemon.sum_metric("flows")
    daemon.stop()
    size = sum(file.stat().st_size for file in daemon.folder.glob(f"{daemon.journal.name}*")) / total
    named = sum(bool(daemon.read_records(pod)) for pod in pods)
    figures = {"flows": f"{flows}/{total}", "pods": f"{named}/{len(pods)}", "bytes_per_connection": round(size),
               "gb_per_day_at_100_per_s": f"{size * 100 * 86_400 / 1e9:.1f}"}
    return figures, size <= JOURNAL_MAX_BYTES and flows >= total and named == len(pods)


def check_bystander(lab: Lab, settings: Settings) -> Result:
    """Compares the CPU time of a storm in no pod beside the daemon with the storms just before and after it."""
    lab.add_pod("web", [HTTP_PORT])
    bystander = Place(lab.add_netns("bystander"), lab.node.cgroup)
    batch = 5

    def measure() -> float:
        """Returns the cost of a TCP connection in units of a unix socket's. Other load only adds time, so the first percentiles count."""
        storm = lab.spawn(bystander, APP_UID, lab.tools.folder / "storm", max(100, settings.bystander_connections // batch), batch)
        output = storm.communicate()[0]
        if storm.returncode:
            raise LabError(f"the storm failed: {lab.read_log()}")
        times = [float(word) for word in output.split()]
        return statistics.quantiles(times[0::2], n=100)[0] / statistics.quantiles(times[1::2], n=100)[0]

    bare, ratios, events = [measure()], [], 0
    for _ in range(settings.bystander_rounds):
        daemon = None if settings.bystander_control else DaemonMeter(lab)
        time.sleep(0.1 if daemon else 0.6)
        # The listeners that the daemon finds at its start can be counted late.
        events -= daemon.count_events("emitted", without="open") if daemon else 0
        beside = measure()
        if daemon:
            time.sleep(1.1)  # The status gets its counts once a second.
            events += daemon.count_events("emitted", without="open")
            daemon.stop()
        time.sleep(0.3)  # The kernel detaches the probes after the process has ended.
        bare.append(measure())
        ratios.append(statistics.mean(bare[-2:]) / beside)
    low, median, high = statistics.quantiles(ratios)
    figures = {"ratio": f"{median:.3f}", "quartiles": f"{low:.3f}..{high:.3f}", "rounds": len(ratios), "events": events}
    return figures, events == 0 and (median >= BYSTANDER_MIN_RATIO or bool(settings.only_counts))


def check_budget(lab: Lab, settings: Settings) -> Result:
    """Gives each pod a small budget. The flooding pod's flows and counts must add up, and only its answer may have a gap."""
    noisy, quiet, sink, web = add_neighbours(lab)
    daemon = start_daemon(lab, f"--pod-budget={settings.budget_rate}")
    flood = lab.call(noisy, "steady", sink.ip, HTTP_PORT, settings.budget_connections, 0, "sink")
    fail_quietly(lab, quiet, web, settings)
    flood.expect("ok")
    # Now the pod is past its budget, so the probes announce this connection only at its first error.
    lab.call(noisy, "reuse", sink.ip, HTTP_PORT, 1, path="/fail").expect("failed")
    made = settings.budget_connections + 1
    figures, is_ok = judge_neighbours(daemon, noisy, quiet, settings)
    records, counted = daemon.read_records(noisy), daemon.read_shed(noisy)["connects"]
    described = count_flows(records)
    figures |= {"described": described, "counted": counted, "made": made, "own_503": f"{count_503s(records)}/1"}
    return figures, is_ok and described + counted == made and counted > 0 and count_503s(records) == 1 and "over-budget" in daemon.read_caveats(noisy)


def check_stopped(lab: Lab, settings: Settings) -> Result:
    """Stops the daemon while one pod's connects and requests fail, far beyond the room in the ring buffer. Then another pod fails."""
    noisy, quiet, sink, web = add_neighbours(lab)
    made = settings.stopped_failures
    daemon = start_daemon(lab)
    daemon.send_signal(signal.SIGSTOP)
    floods = lab.call(noisy, "steady", sink.ip, CLOSED_PORT, made), lab.call(noisy, "steady", sink.ip, HTTP_PORT, made, 0, "sink", "/fail")
    floods[0].expect("refused")
    floods[1].expect("failed")
    fail_quietly(lab, quiet, web, settings)
    daemon.send_signal(signal.SIGCONT)
    figures, is_ok = judge_neighbours(daemon, noisy, quiet, settings)
    records, counted = daemon.read_records(noisy), daemon.read_shed(noisy)
    sums = {"refused": (count_refusals(records), counted["failed_connects"]), "http_503": (count_503s(records), counted["error_answers"])}
    figures |= {name: f"{described}+{rest}/{made}" for name, (described, rest) in sums.items()}
    return figures, is_ok and all(min(pair) > 0 and sum(pair) == made for pair in sums.values()) and "failures-sampled" in daemon.read_caveats(noisy)


def add_neighbours(lab: Lab) -> tuple[Pod, Pod, Pod, Pod]:
    """Returns a client that will flood, a quiet one, and the server of each."""
    return lab.add_pod("noisy"), lab.add_pod("quiet"), lab.add_pod("sink", [HTTP_PORT]), lab.add_pod("web", [HTTP_PORT])


def fail_quietly(lab: Lab, quiet: Pod, web: Pod, settings: Settings) -> None:
    lab.call(quiet, "steady", web.ip, CLOSED_PORT, settings.quiet_failures, QUIET_RATE).expect("refused")
    lab.call(quiet, "steady", web.ip, HTTP_PORT, settings.quiet_failures, QUIET_RATE, path="/fail").expect("failed")


def judge_neighbours(daemon: DaemonMeter, noisy: Pod, quiet: Pod, settings: Settings) -> Result:
    """Ends the daemon, and checks that the quiet pod has lost nothing."""
    daemon.settle(0)
    lost = daemon.count_events("lost")
    daemon.stop()
    records, made = daemon.read_records(quiet), settings.quiet_failures
    seen = count_refusals(records), count_503s(records)
    gaps = daemon.read_caveats(quiet) & LOSS_GAPS
    figures = {"quiet_pod": f"{sum(seen)}/{2 * made}", "lost": lost, "quiet_gaps": ",".join(sorted(gaps)) or "none",
                                  "noisy_gaps": ",".join(sorted(daemon.read_caveats(noisy) & LOSS_GAPS)) or "none"}
    return figures, seen == (made, made) and lost == 0 and not gaps


def check_soak(lab: Lab, settings: Settings) -> Result:
    """Runs a mixed load, and prints the daemon's memory at the end of each minute. The first quarter is for its tables to fill."""
    lab.add_pod("web", [HTTP_PORT], has_sidecar=True)
    client, sink = lab.add_pod("client", has_sidecar=True), lab.add_pod("sink", [HTTP_PORT, *list_held_ports(SOAK_HELD)])
    quiet, noisy, holder = (lab.add_pod(name) for name in ("quiet", "noisy", "holder"))
    daemon = start_daemon(lab)
    sizes, held, seconds = [], [], 57
    for minute in range(settings.soak_minutes):
        end = time.monotonic() + 60
        calls = [(lab.call(client, "steady", SERVICE_IP, HTTP_PORT, 40 * seconds, 40), "ok"),
                 (lab.call(client, "steady", SERVICE_IP, HTTP_PORT, 3 * seconds, 3, path="/fail"), "failed"),
                 (lab.call(quiet, "steady", sink.ip, CLOSED_PORT, seconds, 1), "refused"),
                 (lab.call(quiet, "reuse", sink.ip, HTTP_PORT, seconds - 1, 1, path="/fail"), "failed")]
        if minute % SOAK_FLOOD_PERIOD == 0:
            calls.append((lab.call(noisy, "steady", sink.ip, HTTP_PORT, 80_000, 8000, ".flood.example"), "ok"))
            calls.append((lab.call(noisy, "steady", sink.ip, CLOSED_PORT, 20_000, 2000), "refused"))
        for old in held:
            old.release()
        earlier, held = held, hold_connections(lab, holder, sink, SOAK_HELD, SOAK_HELD // 20, ".held.example")
        for old in earlier:
            old.process.wait()
        for call, outcome in calls:
            call.finish(outcome)
        daemon.read_caveats(quiet)
        flows = daemon.sum_metric("flows")
        time.sleep(max(0, end - time.monotonic()))
        sizes.append(daemon.read_memory_mib("VmRSS"))
        print(f"soak minute={minute + 1} rss_mib={sizes[-1]:.1f} anon_mib={daemon.read_memory_mib('RssAnon'):.1f} flows={flows}",
              f"daemon_cpu_s={daemon.read_cpu_us() / 1e6:.0f} lost={daemon.count_events('lost')}", flush=True)
    daemon.settle(FAILURE_SECONDS)
    made, lost = settings.soak_minutes * (2 * seconds - 1), daemon.count_events("lost")
    own = {"reporter": "source", "source_workload": quiet.name}
    seen = daemon.sum_metric("flow_rejections", **own) + daemon.sum_metric("failures", reason="application-error", **own)
    quarter = len(sizes) // 4
    early, late = statistics.median(sizes[quarter:2 * quarter]), statistics.median(sizes[-quarter:])
    figures = {"minutes": len(sizes), "second_quarter_mib": f"{early:.1f}", "last_quarter_mib": f"{late:.1f}", "growth": f"{late / early:.3f}",
               "peak_mib": round(daemon.read_memory_mib("VmHWM")), "quiet_pod": f"{seen}/{made}", "counted_sockets": daemon.sum_metric("shed_sockets"), "lost": lost}
    return figures, late <= SOAK_MAX_GROWTH * early and seen == made


CHECKS: dict[str, Callable[[Lab, Settings], Result]] = {
    "burst": check_burst, "fair": check_fair, "open": check_open, "memory": check_memory, "journal": check_journal, "bystander": check_bystander,
    "budget": check_budget, "stopped": check_stopped, "soak": check_soak,
}
