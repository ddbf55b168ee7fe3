"""The daemon on the lab's node, with the settings of the DaemonSet."""

from __future__ import annotations

import contextlib
import json
import os
import re
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections import Counter
from pathlib import Path

from lab import CHECKOUT, Lab, LabError, Place, Pod, find_cgroup_mount, run, wait_until
from mesh import NAMESPACE, NODE, Json, describe_cluster

CPU_PERIOD_US = 100_000
# The DaemonSet's flags that name parts of a real node.
NODE_FLAGS = {"--kube", "--listen", "--socket", "--journal", "--inventory", "--conntrack-stats", "--cgroup"}
SHED_COUNTS = ("connects", "accepts", "failed_connects", "error_answers", "other_failures", "unread")


def list_flags(program: Path) -> list[str]:
    """Returns the other flags of the DaemonSet, as far as this program has them. A released version lacks some."""
    flags = re.findall(r"^ +- (--\S+)$", (CHECKOUT / "manifests/base/daemonset.yaml").read_text(), re.MULTILINE)
    known = set(re.findall(r"--[a-z-]+", run(program, "run", "--help"))) - NODE_FLAGS
    return [flag for flag in flags if flag.partition("=")[0] in known]


class Daemon:
    """A `mesh-tracer run` that knows the pods of the lab. The constructor returns when it is ready."""

    def __init__(self, lab: Lab, *flags: str) -> None:
        self.lab = lab
        self.folder = Path(tempfile.mkdtemp(prefix="daemon-", dir=lab.folder))
        self.socket, self.journal = self.folder / "socket", self.folder / "journal"
        self.cgroup = lab.add_cgroup(lab.cgroup / self.folder.name)
        (self.folder / "facts.json").write_text(json.dumps(describe_cluster(lab.pods)))
        self.process = lab.spawn(
            Place(lab.node.netns, self.cgroup), 0, lab.program, "run", "--facts", self.folder / "facts.json", "--node-name", NODE, "--cgroup", lab.cgroup,
            "--socket", self.socket, "--journal", self.journal, "--inventory", self.folder / "inventory", "--listen", "127.0.0.1:9464",
            *list_flags(lab.program), *flags, *os.environ.get("LOAD_DAEMON_FLAGS", "").split())
        if not wait_until(self.is_ready, 30):
            raise LabError(f"the daemon is not ready: {lab.read_log()}")

    def require_running(self) -> None:
        if self.process.poll() is not None:
            raise LabError(f"the daemon ended with status {self.process.returncode}: {self.lab.read_log()}")

    def is_ready(self) -> bool:
        try:
            return bool(self.read_status()["ready"])
        except OSError:
            return False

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
        fetch = "import http.client as h; c = h.HTTPConnection('127.0.0.1', 9464); c.request('GET', '/metrics'); print(c.getresponse().read().decode())"
        metrics = run("nsenter", f"--net=/run/netns/{self.lab.node.netns}", sys.executable, "-c", fetch)
        series = (line for line in metrics.splitlines() if line.startswith(f"meshtracer_{name}_total{{"))
        return sum(int(float(line.split()[-1])) for line in series if all(f'{key}="{value}"' in line for key, value in labels.items()))

    def read_cpu_us(self) -> int:
        return int((self.cgroup / "cpu.stat").read_text().split()[1])

    def read_memory_mib(self, name: str) -> float:
        """Returns a field of /proc/PID/status, such as VmRSS."""
        self.require_running()
        return int(Path(f"/proc/{self.process.pid}/status").read_text().split(f"{name}:")[1].split()[0]) / 1024

    def read_maps_mib(self) -> float:
        """Returns the kernel memory of the eBPF maps, which counts towards a container's limit."""
        sizes = {}
        for file in Path(f"/proc/{self.process.pid}/fdinfo").iterdir():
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
            (cgroup / "cgroup.procs").write_text(str(self.process.pid))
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
        self.require_running()
        self.process.send_signal(signal.SIGTERM)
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
