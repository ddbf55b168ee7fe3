"""Measures the daemon on the lab's node. The program `run-daemon` of testing/harness starts it as the DaemonSet does."""

import contextlib
import json
import os
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections import Counter
from pathlib import Path

from lab import CHECKOUT, Lab, LabError, Pod, find_cgroup_mount, run, wait_until
from mesh import NAMESPACE, NODE, Json, describe_cluster

CPU_PERIOD_US = 100_000
RUN_DAEMON = os.environ.get("RUN_DAEMON") or CHECKOUT / "target/debug/run-daemon"
SHED_COUNTS = ("connects", "accepts", "failed_connects", "error_answers", "other_failures", "unread")


class DaemonMeter:
    """The figures of a `mesh-tracer run` that knows the pods of the lab. The constructor returns when it is ready."""

    def __init__(self, lab: Lab, *flags: str) -> None:
        self.lab = lab
        self.folder = Path(tempfile.mkdtemp(prefix="daemon-", dir=lab.folder))
        (self.folder / "facts.json").write_text(json.dumps(describe_cluster(lab.pods)))
        self.process = lab.spawn(lab.node, 0, RUN_DAEMON, lab.program, self.folder, self.folder / "facts.json", NODE, lab.cgroup,
                                 *flags, *os.environ.get("LOAD_DAEMON_FLAGS", "").split())
        if not self.process.stdout or not (line := self.process.stdout.readline()):
            raise LabError(f"the daemon did not start: {lab.read_log()}")
        started = json.loads(line)
        self.pid, self.listen = int(started["pid"]), str(started["listen"])
        self.socket, self.journal, self.cgroup = (Path(started[key]) for key in ("socket", "journal", "cgroup"))

    def require_running(self) -> None:
        if self.process.poll() is not None:
            raise LabError(f"the daemon ended with status {self.process.returncode}: {self.lab.read_log()}")

    def send_signal(self, number: signal.Signals) -> None:
        self.require_running()
        os.kill(self.pid, number)

    def read_status(self) -> Json:
        self.require_running()
        with socket.socket(socket.AF_UNIX) as connection:
            connection.connect(str(self.socket))
            connection.sendall(b'"status"\n')
            return dict(json.loads(connection.makefile().readline()))

    def count_events(self, stage: str, without: str = "") -> int:
        return sum(events[stage] for events in self.read_status()["events"] if events["kind"] != without)

    def sum_metric(self, name: str, **labels: str) -> int:
        """Returns the sum of the series of `meshtracer_NAME_total` that have these labels."""
        fetch = f"import http.client as h; c = h.HTTPConnection('{self.listen}'); c.request('GET', '/metrics'); print(c.getresponse().read().decode())"
        metrics = run("nsenter", f"--net=/run/netns/{self.lab.node.netns}", sys.executable, "-c", fetch)
        series = (line for line in metrics.splitlines() if line.startswith(f"meshtracer_{name}_total{{"))
        return sum(int(float(line.split()[-1])) for line in series if all(f'{key}="{value}"' in line for key, value in labels.items()))

    def read_cpu_us(self) -> int:
        return int((self.cgroup / "cpu.stat").read_text().split()[1])

    def read_memory_mib(self, name: str) -> float:
        """Returns a field of /proc/PID/status, such as VmRSS."""
        self.require_running()
        return int(Path(f"/proc/{self.pid}/status").read_text().split(f"{name}:")[1].split()[0]) / 1024

    def read_maps_mib(self) -> float:
        """Returns the kernel memory of the eBPF maps, which counts towards a container's limit."""
        sizes = {}
        for file in Path(f"/proc/{self.pid}/fdinfo").iterdir():
            with contextlib.suppress(OSError):
                fields = dict(line.partition(":")[::2] for line in file.read_text().splitlines())
                if "map_id" in fields:
                    sizes[fields["map_id"]] = int(fields["memlock"])
        return sum(sizes.values()) / 2**20

    def limit_cpu(self, millicores: int | None) -> None:
        """Sets the CPU quota, or lifts it."""
        quota = millicores and millicores * CPU_PERIOD_US // 1000
        version_1 = find_cgroup_mount("cgroup", "cpu")
        if version_1 is None:
            (self.lab.cgroup / "cgroup.subtree_control").write_text("+cpu")
            (self.cgroup / "cpu.max").write_text(f"{quota or 'max'} {CPU_PERIOD_US}")
            return
        cgroup = version_1 / self.lab.prefix
        if not cgroup.exists():
            self.lab.add_cgroup(cgroup)
            self.lab.callback(self.process.kill)  # The process must end before its cgroup is removed.
            (cgroup / "cgroup.procs").write_text(str(self.pid))
        (cgroup / "cpu.cfs_period_us").write_text(str(CPU_PERIOD_US))
        (cgroup / "cpu.cfs_quota_us").write_text(str(quota or -1))

    def settle(self, seconds: float) -> None:
        """Waits this long, and then up to 20 s more until the daemon is idle."""
        def is_idle() -> bool:
            before = self.read_cpu_us()
            time.sleep(0.5)
            return self.read_cpu_us() - before < 10_000

        time.sleep(seconds)
        wait_until(is_idle, 20)

    def stop(self) -> None:
        """Ends the daemon by SIGTERM, so that it writes the records that it still holds."""
        self.send_signal(signal.SIGTERM)
        self.process.wait(60)

    def read_records(self, client: Pod) -> list[Json]:
        """Returns the journal's records of the calls from a pod."""
        output = run(self.lab.program, "observe", "--journal", self.journal, "--from-ip", client.ip, "--all", "-o", "json")
        return [record for record in map(json.loads, output.splitlines()) if "class" in record]

    def read_shed(self, pod: Pod) -> Counter[str]:
        """Returns the sums of the journal's notices of what was only counted of a pod."""
        sums: Counter[str] = Counter()
        with self.journal.open() as lines:
            for shed in (json.loads(line)["shed"] for line in lines if '"shed":{' in line):
                sums.update({key: shed[key] for key in SHED_COUNTS if shed["pod"] == pod.name})
        return sums

    def read_caveats(self, pod: Pod) -> set[str]:
        """Returns the codes with which `why` marks its answer as incomplete. After the daemon's end, it reads the journal."""
        source = ("--socket", self.socket) if self.process.poll() is None else ("--journal", self.journal)
        result = subprocess.run([self.lab.program, "why", f"{NAMESPACE}/{pod.name}", *source, "-o", "json"], capture_output=True, text=True, check=False)
        if not result.stdout:
            raise LabError(f"why has no answer: {result.stderr.strip()[-300:]}")
        return {caveat["code"] for caveat in json.loads(result.stdout)["unknown"]}
