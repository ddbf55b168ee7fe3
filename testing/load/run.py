#!/usr/bin/env -S python3 -B
"""Load checks for the daemon: run.py PROGRAM [CHECK...] [--SETTING VALUE]...

Each check prints one line, `name key=value ... ok|SHORT`, or `name ERROR reason` if it could not run as planned.
The exit status is 0 if all are ok, 1 with a SHORT, and 2 with an ERROR.
Each setting is also read from the environment: --burst-size is LOAD_BURST_SIZE. LOAD_DAEMON_FLAGS has further flags for the daemon.
Needs root, Python 3.15, cc, ip, iptables, nsenter, setpriv and openssl. Envoy is $ENVOY, or else the one of `cargo xtask setup`.
The harness's run-daemon is $RUN_DAEMON, or else the one of `cargo build --workspace`.
After a SIGKILL, the processes end, but empty namespaces and cgroups named load-PID* remain.
"""

import argparse
import os
import resource
import signal
import sys
import tempfile
from dataclasses import fields
from pathlib import Path
from subprocess import TimeoutExpired
from typing import NoReturn

from checks import CHECKS, Settings
from lab import Lab, LabError, Tools

DEFAULT_CHECKS = [name for name in CHECKS if name != "soak"]
STOP_SIGNALS = {signal.SIGINT, signal.SIGTERM, signal.SIGHUP}


def parse_arguments() -> tuple[Path, list[str], Settings]:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", type=Path, metavar="PROGRAM", help="a release build of mesh-tracer")
    parser.add_argument("checks", nargs="*", metavar="CHECK", help=f"{', '.join(CHECKS)} (default: all but soak)")
    for item in fields(Settings):
        parser.add_argument(f"--{item.name.replace('_', '-')}", type=type(item.default), metavar="VALUE",
                            default=os.environ.get(f"LOAD_{item.name.upper()}", item.default), help=f"{item.metadata['help']} (default: %(default)s)")
    arguments = parser.parse_intermixed_args()
    settings = Settings(**{item.name: getattr(arguments, item.name) for item in fields(Settings)})
    for name, value in vars(settings).items():
        least = {"seed": 0, "bystander_control": 0, "bystander_rounds": 2, "fair_millicores": 10, "only_counts": 0, "soak_minutes": 4}.get(name, 1)
        if isinstance(value, int) and value < least:
            parser.error(f"--{name.replace('_', '-')} must be at least {least}")
    if unknown := set(arguments.checks) - set(CHECKS):
        parser.error(f"unknown check: {', '.join(sorted(unknown))}")
    if settings.burst_protocol not in ("http", "tcp"):
        parser.error("--burst-protocol must be http or tcp")
    if os.geteuid() != 0 or not os.access(arguments.program, os.X_OK):
        parser.error("needs root, and a PROGRAM that can be run")
    return arguments.program.resolve(), arguments.checks or DEFAULT_CHECKS, settings


def run_check(name: str, program: Path, tools: Tools, settings: Settings) -> int:
    """Runs one check in a new lab, prints its line, and returns its exit status."""
    time_limit = settings.time_limit + (120 * settings.soak_minutes if name == "soak" else 0)

    def give_up(*_: object) -> NoReturn:
        raise LabError(f"no result within {time_limit} s; raise --time-limit")

    signal.signal(signal.SIGALRM, give_up)
    try:
        with Lab(program, tools, settings.seed) as lab:
            signal.alarm(time_limit)
            try:
                lab.create_node()
                figures, is_ok = CHECKS[name](lab, settings)
            finally:
                signal.alarm(0)
                signal.pthread_sigmask(signal.SIG_BLOCK, STOP_SIGNALS)  # A signal must not interrupt the clean-up.
    except (LabError, OSError, TimeoutExpired) as error:
        print(name, "ERROR", error, flush=True)
        return 2
    finally:
        signal.pthread_sigmask(signal.SIG_UNBLOCK, STOP_SIGNALS)
    print(name, *(f"{key}={value}" for key, value in figures.items()), "ok" if is_ok else "SHORT", flush=True)
    return 0 if is_ok else 1


def main() -> int:
    program, names, settings = parse_arguments()
    for number in STOP_SIGNALS:
        signal.signal(number, lambda number, _: sys.exit(128 + number))
    os.umask(0o022)
    open_files = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (open_files, open_files))
    with tempfile.TemporaryDirectory(prefix="load-tools-") as folder:
        try:
            tools = Tools(Path(folder))
            if {"burst", "journal", "soak"} & set(names):
                tools.prepare_envoy()
        except (LabError, OSError) as error:
            print("setup ERROR", error)
            return 2
        return max([run_check(name, program, tools, settings) for name in names])


if __name__ == "__main__":
    sys.exit(main())
