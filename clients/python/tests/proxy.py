"""A relay of HTTP/2 frames that enforces nginx's limits."""

import contextlib
import socket
import struct
import threading
from collections import Counter

from fakes import Balancer

DATA, HEADERS, RST_STREAM, GOAWAY, WINDOW_UPDATE = 0, 1, 3, 7, 8
END_STREAM, END_HEADERS = 1, 4
PREFACE_BYTES = 24
STATUS_413 = b"\x08\x03413"


def frame(kind, stream, payload, flags=0):
    return len(payload).to_bytes(3, "big") + struct.pack(">BBI", kind, flags, stream) + payload


def frames(reader):
    while len(head := reader.read(9)) == 9:
        kind, flags, stream = struct.unpack(">BBI", head[3:])
        yield kind, stream, reader.read(int.from_bytes(head[:3], "big")), flags


class Proxy(Balancer):
    """Takes so many requests on a connection, each of up to `body_bytes`.

    In place of a response that contains `cut_at`, it sends a GOAWAY and hangs up.
    """

    def __init__(self, node, *, requests=1000, body_bytes=1 << 20, cut_at=None):
        self.refusals = 0
        self._last_stream, self._body_bytes, self._cut_at = 2 * requests - 1, body_bytes, cut_at
        self._writing = threading.Lock()
        super().__init__([node])

    def _relay(self, front, back):
        for copy in [self._requests, self._responses]:
            threading.Thread(target=copy, args=[front, back], daemon=True).start()

    def _requests(self, front, back):
        sizes = Counter()
        with contextlib.suppress(OSError), front.makefile("rb") as reader:
            back.sendall(reader.read(PREFACE_BYTES))
            for kind, stream, payload, flags in frames(reader):
                was_refused = sizes[stream] > self._body_bytes
                sizes[stream] += len(payload) if kind == DATA else 0
                if stream > self._last_stream:
                    if kind == HEADERS:
                        self._send(front, GOAWAY, 0, struct.pack(">II", self._last_stream, 0))
                elif sizes[stream] <= self._body_bytes:
                    back.sendall(frame(kind, stream, payload, flags))
                elif kind == DATA and payload:
                    self._send(front, WINDOW_UPDATE, 0, struct.pack(">I", len(payload)))
                    if not was_refused:
                        self.refusals += 1
                        self._send(front, HEADERS, stream, STATUS_413, END_STREAM | END_HEADERS)
                        back.sendall(frame(RST_STREAM, stream, struct.pack(">I", 8)))

    def _responses(self, front, back):
        with contextlib.suppress(OSError), back.makefile("rb") as reader:
            for kind, stream, payload, flags in frames(reader):
                if kind == DATA and self._cut_at and self._cut_at in payload:
                    self._send(front, GOAWAY, 0, struct.pack(">II", stream, 0))
                    front.shutdown(socket.SHUT_RDWR)
                self._send(front, kind, stream, payload, flags)

    def _send(self, front, *parts):
        with self._writing:
            front.sendall(frame(*parts))
