"""A server and a client with gRPC's Python library. The client prints the status of each failed call."""

import os
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import grpc


def answer(request, context):
    if request == b"refuse":
        context.abort(grpc.StatusCode.INTERNAL, "cannot read the order")
    if request == b"miss":
        context.abort(grpc.StatusCode.NOT_FOUND, "no such order")
    yield bytes(5 << 20) if request == b"large" else b"an order"
    if request == b"fail":
        context.abort(grpc.StatusCode.UNAVAILABLE, "cannot read the next order")
    if request == b"linger":
        time.sleep(30)


def serve():
    server = grpc.server(ThreadPoolExecutor(8))
    methods = {"Get": grpc.unary_stream_rpc_method_handler(answer)}
    server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("shop.Orders", methods)])
    server.add_insecure_port("0.0.0.0:9500")
    server.start()
    print("listening", flush=True)
    sys.stdin.read()
    os._exit(0)


def call(address, authority, requests):
    channel = grpc.insecure_channel(address, [("grpc.default_authority", authority), ("grpc.enable_http_proxy", 0)])
    get = channel.unary_stream("/shop.Orders/Get")
    for request in requests:
        if request == "pause":
            print("paused", flush=True)
            sys.stdin.read()
            # Envoy's date must be newer than the daemon.
            time.sleep(1)
            continue
        try:
            list(get(request.encode()))
        except grpc.RpcError as error:
            print(error.code().name, error.details())


if sys.argv[1] == "serve":
    serve()
else:
    call(sys.argv[1], sys.argv[2], sys.argv[3:])
