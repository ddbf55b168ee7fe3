"""client.py KIND,PAUSE,TARGET[,ARGUMENT]...: repeats each call while the file $GATE exists, and prints `ok` or `failed` for it."""
import os
import sys
import threading
import time
from collections.abc import Callable
from typing import Any

Call = Callable[[], object]


def http(url: str, expected: str = "200") -> Call:
    import requests
    session = requests.Session()

    def call() -> None:
        answer = session.get(url, timeout=60, verify="/apps/ca.crt")
        assert answer.status_code == int(expected), f"{answer.status_code} {answer.text}"
    return call


def rpc(target: str, item: str = "item", options: dict[str, int | str] | None = None) -> Call:
    import grpc
    get = grpc.insecure_channel(target, list((options or {}).items())).unary_unary("/shop.Stock/Get")

    def call() -> None:
        try:
            get(item.encode(), timeout=20)
        except grpc.RpcError as error:
            assert error.code() == grpc.StatusCode.NOT_FOUND, f"{error.code()} {error.details()}"
    return call


def pinging_rpc(target: str) -> Call:
    return rpc(target, options={"grpc.keepalive_time_ms": 10000, "grpc.keepalive_timeout_ms": 5000,
                                "grpc.lb_policy_name": "round_robin", "grpc.dns_min_time_between_resolutions_ms": 1000})


def renewing_rpc(target: str) -> Call:
    current = rpc(target)

    def call() -> None:
        nonlocal current
        try:
            current()
        except AssertionError:
            current = rpc(target)
            raise
    return call


def watch(target: str) -> Call:
    import grpc
    from grpc_health.v1 import health_pb2, health_pb2_grpc
    stream = health_pb2_grpc.HealthStub(grpc.insecure_channel(target)).Watch(health_pb2.HealthCheckRequest())
    return lambda: next(stream)


def redis_client(host: str) -> Any:
    import redis
    return redis.Redis(host, socket_timeout=None, retry=redis.retry.Retry(redis.backoff.NoBackoff(), 0))


def blpop(host: str, key: str = "jobs") -> Call:
    client = redis_client(host)
    # Envoy closes a TCP connection after an hour without data.
    return lambda: client.blpop(key, 3000)


def subscribe(host: str) -> Call:
    subscription = redis_client(host).pubsub()
    subscription.subscribe("news")
    return lambda: subscription.get_message(timeout=None)


def postgres(host: str, leak: str = "") -> Call:
    import psycopg
    leaked = []

    def call() -> None:
        connection = psycopg.connect(f"host={host} user=app dbname=postgres")
        connection.execute("select 1")
        leaked.append(connection) if leak else connection.close()
    return call


def repeat(name: str, pause: float, call: Call) -> None:
    while True:
        while not os.path.exists(os.environ["GATE"]):
            time.sleep(1)
        try:
            call()
            line = f"ok {name}"
        except Exception as error:  # noqa: BLE001 - each library has errors of its own
            line = f"failed {name} {' '.join(str(error).split())[:300]}"
        os.write(1, f"{line}\n".encode())
        time.sleep(pause)


for argument in sys.argv[1:]:
    kind, pause, *rest = argument.split(",")
    threading.Thread(target=repeat, args=(f"{kind}:{rest[0]}", float(pause), globals()[kind](*rest))).start()
