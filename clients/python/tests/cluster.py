"""A real cluster on free loopback ports."""

import contextlib
import os
import socket

from launcher import PYTHON_CLIENT_PORTS, LocalCluster, free_base_port, wait_until

from coterie_client import Client, CoterieError, Credentials

# Generous, because the tests share their machine. No passing test waits this long.
PATIENCE = 30


def eventually(condition):
    """Waits until the condition is true and raises no CoterieError."""
    wait_until("the condition is true", condition, CoterieError, PATIENCE)


class Cluster(LocalCluster):
    patience = PATIENCE

    def __init__(self, directory, *flags, nodes=3):
        port = free_base_port(PYTHON_CLIENT_PORTS, 10 * (nodes - 1) + 3)
        flags = [f"--nodes={nodes}", "--durability=buffered", *flags]
        super().__init__(os.environ["COTERIE_BINARY"], port, *flags, directory=directory)
        self.security = directory / "security"

    def credentials(self, **identity):
        return Credentials(ca_file=self.security / "ca.crt", **identity)

    def admin(self):
        if not self.security.exists():
            return None
        return self.credentials(token_file=self.security / "clients/admin.token")

    def secure(self, *arguments):
        self.run(self.binary, "security", "--dir", self.security, *arguments)

    def wait_until_healthy(self):
        for address in self.addresses:
            with Client(address, credentials=self.admin(), consistency="all", strict=True) as node:
                eventually(lambda: node.set("healthy", "yes"))

    @contextlib.contextmanager
    def killed(self, *nodes):
        """Also waits until the nodes refuse connections."""
        with super().killed(*nodes):
            eventually(lambda: not any(map(self._listens, nodes)))
            yield

    def _listens(self, node):
        host, port = self.addresses[node].split(":")
        with socket.socket() as probe:
            return probe.connect_ex((host, int(port))) == 0
