"""A node for the load checks: pods as network namespaces and cgroups, and Envoys as sidecars."""

import contextlib
import json
import os
import random
import shutil
import subprocess
import tempfile
import time
import uuid
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from pathlib import Path

from mesh import (
    APP_UID,
    HEALTH_PORT,
    NAMESPACE,
    NODE_IP,
    POD_NETWORK,
    PROXY_UID,
    SERVICE_HOST,
    describe_sidecar,
)

Process = subprocess.Popen[str]

CHECKOUT = Path(__file__).resolve().parents[2]

SYSCTLS = ["net.core.somaxconn=65535", "net.ipv4.tcp_max_syn_backlog=65535", "net.ipv4.tcp_tw_reuse=1", "net.ipv4.ip_local_port_range=20000 65535"]
CAPTURE_RULES = f"""*nat
-A PREROUTING -p tcp --dport {HEALTH_PORT} -j RETURN
-A PREROUTING -p tcp -j REDIRECT --to-ports 15006
-A OUTPUT -p tcp -m owner --uid-owner {PROXY_UID} -j RETURN
-A OUTPUT -p tcp -o lo -j RETURN
-A OUTPUT -p tcp -j REDIRECT --to-ports 15001
COMMIT
"""


class LabError(Exception):
    """The check could not run as planned, so it has no result."""


def run(*command: object, stdin: str | None = None) -> str:
    """Runs a command to its end and returns its output."""
    result = subprocess.run([str(word) for word in command], input=stdin, capture_output=True, text=True, check=False)
    if result.returncode:
        raise LabError(f"{' '.join(result.args)}: {result.stderr.strip()[-300:]}")
    return result.stdout


def wait_until(condition: Callable[[], bool], seconds: float) -> bool:
    """Returns whether the condition became true in time."""
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > deadline:
            return False
        time.sleep(0.05)
    return True


def find_cgroup_mount(kind: str, option: str = "rw") -> Path | None:
    """Returns the first mount point of this file system that has the option."""
    mounts = (line.split() for line in Path("/proc/mounts").read_text().splitlines())
    return next((Path(mount[1]) for mount in mounts if mount[2] == kind and option in mount[3].split(",")), None)


class Tools:
    """The load generators, Envoy and its certificate, in a folder that every user can read."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.envoy = Path(os.environ.get("ENVOY") or CHECKOUT / ".setup/envoy/envoy/_bin/envoy")
        folder.chmod(0o755)
        for source in Path(__file__).parent.glob("*.c"):
            run("cc", "-std=gnu2x", "-O2", "-o", folder / source.stem, source)

    def prepare_envoy(self) -> None:
        """Copies Envoy to where its user can run it, and makes the one certificate that all sidecars use and trust."""
        if not self.envoy.is_file():
            raise LabError(f"cannot find Envoy at {self.envoy}; try `cargo xtask setup`, or set ENVOY")
        self.envoy = Path(shutil.copy(self.envoy, self.folder))
        run("openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes", "-days", "2", "-subj", "/O=load",
            "-addext", f"subjectAltName=URI:spiffe://cluster.local/ns/{NAMESPACE}/sa/default",
            "-keyout", self.folder / "key.pem", "-out", self.folder / "cert.pem")
        (self.folder / "key.pem").chmod(0o644)


@dataclass
class Place:
    """The network namespace and the cgroup in which a process runs."""

    netns: str
    cgroup: Path


@dataclass
class Pod(Place):
    """A pod of the node."""

    name: str
    ip: str
    uid: str
    has_sidecar: bool
    ports: list[int] = field(default_factory=list)


@dataclass
class Client:
    """A running client.c."""

    process: Process
    count: int

    def expect(self, outcome: str) -> float:
        """Waits until all requests have ended with this outcome. Returns the seconds that they took."""
        assert self.process.stdout
        line = self.process.stdout.readline()
        if not line or json.loads(line)[outcome] != self.count:
            raise LabError(f"a client expected {self.count} times '{outcome}', and saw {line.strip() or 'nothing'}")
        return float(json.loads(line)["seconds"])

    def finish(self, outcome: str) -> None:
        """Like `expect`, and also waits for the process. A long check would otherwise collect processes and pipes."""
        self.expect(outcome)
        self.process.communicate()

    def release(self) -> None:
        """Lets a client of the mode `hold` close its connections."""
        assert self.process.stdin
        self.process.stdin.close()


class Lab(contextlib.ExitStack):
    """One node with no route to the outside. Leaving the context removes all its processes, namespaces, cgroups and files."""

    def __init__(self, program: Path, tools: Tools, seed: int) -> None:
        super().__init__()
        self.program, self.tools, self.random = program, tools, random.Random(seed)
        self.prefix = f"load-{os.getpid()}"
        self.pods: list[Pod] = []

    def create_node(self) -> None:
        cgroup2 = find_cgroup_mount("cgroup2")
        if cgroup2 is None:
            raise LabError("cannot find a writable cgroup2")
        self.folder = Path(self.enter_context(tempfile.TemporaryDirectory(prefix="load-")))
        self.folder.chmod(0o755)
        # The daemon gets this cgroup as its root. So it ignores the other processes of the machine, as those of another node.
        self.cgroup = self.add_cgroup(cgroup2 / self.prefix)
        self.add_cgroup(self.cgroup / "kubepods")
        self.node = Place(self.add_netns("node"), self.add_cgroup(self.cgroup / "system.slice"))
        run("ip", "netns", "exec", self.node.netns, "sysctl", "-qw", "net.ipv4.ip_forward=1")

    def add_cgroup(self, path: Path) -> Path:
        def remove() -> bool:
            with contextlib.suppress(OSError):
                path.rmdir()
            return not path.exists()

        path.mkdir()
        self.callback(wait_until, remove, 20)  # A killed process stays in its cgroup until its sockets are closed.
        return path

    def add_netns(self, name: str) -> str:
        netns = f"{self.prefix}-{name}"
        run("ip", "netns", "add", netns)
        self.callback(run, "ip", "netns", "delete", netns)
        run("ip", "-n", netns, "link", "set", "lo", "up")
        run("ip", "netns", "exec", netns, "sysctl", "-qw", *SYSCTLS)
        return netns

    def add_pod(self, name: str, ports: Iterable[int] = (), has_sidecar: bool = False) -> Pod:
        """Adds a pod that serves HTTP on these ports. The pod `web` is behind the Service; add it before other pods with sidecars."""
        uid = str(uuid.UUID(int=self.random.getrandbits(128), version=4))
        ip = self.random.choice([ip for n in range(2, 255) if (ip := f"{POD_NETWORK}.{n}") not in {pod.ip for pod in self.pods}])
        pod = Pod(self.add_netns(name), self.add_cgroup(self.cgroup / "kubepods" / f"pod{uid}"), name, ip, uid, has_sidecar, list(ports))
        link = f"veth{len(self.pods)}"
        self.pods.append(pod)
        run("ip", "-n", self.node.netns, "-batch", "-", stdin=f"link add {link} type veth peer name eth0 netns {pod.netns}\n"
            f"address add {NODE_IP}/32 dev {link}\nlink set {link} up\nroute add {ip}/32 dev {link}\n")
        run("ip", "-n", pod.netns, "-batch", "-", stdin=f"address add {ip}/32 dev eth0\nlink set eth0 up\n"
            f"route add {NODE_IP} dev eth0 scope link\nroute add default via {NODE_IP}\n")
        if pod.ports:
            server = self.spawn(pod, APP_UID, self.tools.folder / "server", *pod.ports)
            if not server.stdout or server.stdout.readline() != "ready\n":
                raise LabError(f"the server of {name} did not start: {self.read_log()}")
        if has_sidecar:
            self.start_sidecar(pod)
        return pod

    def start_sidecar(self, pod: Pod) -> None:
        run("ip", "netns", "exec", pod.netns, "iptables-restore", stdin=CAPTURE_RULES)
        config = self.folder / f"envoy-{pod.name}.json"
        config.write_text(json.dumps(describe_sidecar(next(pod.ip for pod in self.pods if pod.name == "web"), self.tools.folder)))
        envoy = self.spawn(pod, PROXY_UID, self.tools.envoy, "-c", config, "--concurrency", "1", "--disable-hot-restart", "--log-level", "error")
        wait_until(lambda: envoy.poll() is not None or f":{15006:04X} 00000000:0000 0A" in Path(f"/proc/{envoy.pid}/net/tcp").read_text(), 20)
        if envoy.poll() is not None:
            raise LabError(f"the Envoy of {pod.name} did not start: {self.read_log()}")

    def spawn(self, place: Place, uid: int, *command: object) -> Process:
        """Starts a process. It ends with the lab, and also if this program is killed."""
        wrapper = ["sh", "-c", 'echo 0 >"$0/cgroup.procs" && exec "$@"', place.cgroup, "nsenter", f"--net=/run/netns/{place.netns}",
                   "setpriv", f"--reuid={uid}", f"--regid={uid}", "--clear-groups", "--pdeathsig=KILL"]
        with (self.folder / "log").open("a") as log:
            process = subprocess.Popen([str(word) for word in (*wrapper, *command)], stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log,
                                       text=True, start_new_session=True, env={"PATH": os.environ["PATH"]})
        self.enter_context(process)
        self.callback(process.kill)
        return process

    def call(self, place: Place, mode: str, ip: str, port: int, count: int, rate: float = 0, host: str = SERVICE_HOST, path: str = "/") -> Client:
        """Starts a client. client.c describes the arguments."""
        seed = self.random.getrandbits(31)
        return Client(self.spawn(place, APP_UID, self.tools.folder / "client", mode, ip, port, count, rate, seed, host, path), count)

    def read_log(self) -> str:
        return " ".join((self.folder / "log").read_text().split())[-300:]
