"""A scripted node and a TCP load balancer, for failures that a cluster cannot give on demand."""

import contextlib
import itertools
import socket
import threading
from concurrent.futures import ThreadPoolExecutor

import grpc

from coterie_client import _proto as proto


class FakeNode(grpc.GenericRpcHandler):
    """Answers each request with the next step of its script. The last step repeats.

    A step is a response, or a function of the request and the gRPC context.
    """

    def __init__(self, *script):
        self.requests = []
        self.admin = {}  # The response of each admin method, and of Clock.
        self._script = script
        self._server = grpc.server(ThreadPoolExecutor(128), [self])
        self.address = f"127.0.0.1:{self._server.add_insecure_port('127.0.0.1:0')}"
        self._server.start()

    def close(self):
        self._server.stop(0).wait()

    def service(self, details):
        _, service, name = details.method.split("/")
        if not service.startswith("coterie."):
            return None
        if name in self.admin:
            response = self.admin[name].SerializeToString()
            return grpc.unary_unary_rpc_method_handler(lambda *_: response)
        if service.endswith("Admin") or name == "Clock":
            return None
        prefix = "Register" if service.endswith("Registers") else ""
        handler = grpc.unary_unary_rpc_method_handler
        if name == "Scan":
            handler = grpc.unary_stream_rpc_method_handler
        if service.endswith("Groups") and name in ("Get", "Set"):
            name += "Item"
        if service.endswith("Groups") and name == "BatchSet":
            name += "Items"
        if service.endswith("RegisterGroups") and name in ("Query", "Count"):
            prefix = "Register"
        decode = getattr(proto, f"{prefix}{name}Request").FromString
        return handler(self._answer, decode, lambda response: response.SerializeToString())

    def _answer(self, request, context):
        step = self._script[min(len(self.requests), len(self._script) - 1)]
        self.requests.append(request)
        return step(request, context) if callable(step) else step


def fail(code, reason, outcome="known", retry="safe", delay_seconds=0):
    info = proto.ErrorInfo(
        reason=reason, domain="coterie.v1", metadata={"outcome": outcome, "retry": retry}
    )
    delay = proto.RetryInfo(retry_delay=proto.Delay(seconds=delay_seconds))
    status = proto.Status()
    for name, detail in [("ErrorInfo", info), ("RetryInfo", delay)]:
        url = f"type.googleapis.com/google.rpc.{name}"
        status.details.add(type_url=url, value=detail.SerializeToString())

    def step(request, context):
        context.set_trailing_metadata([("grpc-status-details-bin", status.SerializeToString())])
        context.abort(code, "scripted failure")

    return step


def hang(request, context):
    ended = threading.Event()
    if context.add_callback(ended.set):
        ended.wait()
    return proto.SetResponse()


class Balancer:
    """Forwards each new connection to the next backend, starting with the first."""

    def __init__(self, backends):
        self.connections = 0
        self._sockets = [socket.create_server(("127.0.0.1", 0))]
        self.address = f"127.0.0.1:{self._sockets[0].getsockname()[1]}"
        threading.Thread(target=self._accept, args=[backends], daemon=True).start()

    def close(self):
        for one in self._sockets:
            with one, contextlib.suppress(OSError):
                one.shutdown(socket.SHUT_RDWR)

    def _accept(self, backends):
        with contextlib.suppress(OSError):
            for backend in itertools.cycle(backends):
                front, _ = self._sockets[0].accept()
                back = socket.create_connection(tuple(backend.split(":")))
                self.connections += 1
                self._sockets += [front, back]
                self._relay(front, back)

    def _relay(self, front, back):
        for ends in [(front, back), (back, front)]:
            threading.Thread(target=self._copy, args=ends, daemon=True).start()

    @staticmethod
    def _copy(source, target):
        with contextlib.suppress(OSError):
            while data := source.recv(1 << 16):
                target.sendall(data)
            target.shutdown(socket.SHUT_WR)
