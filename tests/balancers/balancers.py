"""Takes the manual's HAProxy and nginx settings through a killed node and a lost majority.

Only addresses are replaced. Each host gets its own loopback address, as on the page.
"""

import csv
import re
import shutil
import socket
import ssl
import sys
from contextlib import ExitStack, closing, suppress
from http.client import HTTPConnection
from pathlib import Path

from launcher import PATIENCE, Launcher, exit_on_sigterm, free_base_port, frozen, kill, wait_until

MANUAL = Path(__file__).parents[2] / "docs/deploy.md"
NODES = {"node-0": "127.0.0.10", "node-1": "127.0.0.11", "node-2": "127.0.0.12"}
BALANCER, BALANCER_NAME = "127.0.0.5", "db.example.org"
MANUAL_PORTS = {"client": 7400, "internal": 7401, "admin": 7402, "redis": 6379}
# Enough for a balancer to choose each node several times.
REQUESTS = 9
# What a distribution's nginx.conf provides, with paths that need no root.
NGINX_CONF = """
daemon off; master_process off; pid nginx.pid; events {}
http {
    access_log off;
    client_body_temp_path body; proxy_temp_path proxy; fastcgi_temp_path fastcgi;
    uwsgi_temp_path uwsgi; scgi_temp_path scgi;
    include coterie.conf;
}
"""


class Site(Launcher):
    """Three secured nodes and both balancers. `stack` stops them."""

    def __init__(self, binary: str, stack: ExitStack) -> None:
        # The probe covers only 127.0.0.1, so this keeps other runs away from these ports.
        base = free_base_port()
        stack.enter_context(socket.create_server(("127.0.0.1", base)))
        super().__init__(binary)
        stack.push(self)
        self.stack, self.security = stack, self.directory / "coterie-security"
        self.ports = {name: base + at for at, name in enumerate(MANUAL_PORTS)}
        hosts = ",".join([*NODES.values(), BALANCER_NAME])
        self.run(self.binary, "security", "init", "--nodes", ",".join(NODES), "--host", hosts)
        seeds = f"bootstrap.seeds={NODES['node-0']}:{self.ports['internal']}"
        settings = [seeds, "security.mode=enforced", f"security.dir={self.security}"]
        self.nodes = {it: self.start_node(it, NODES[it], self.ports, *settings) for it in NODES}
        self.cli(NODES["node-0"], "init")
        for host in NODES.values():
            self.cli(host, "status", "--exit-when-healthy", f"--timeout={PATIENCE}s")
        self.start_haproxy()
        self.start_nginx()

    def start_haproxy(self) -> None:
        stats = f"global\n    maxconn 100\n    stats socket {self.directory}/stats\n"
        (self.directory / "haproxy.cfg").write_text(stats + self.settings("haproxy"))
        self.start("haproxy", "haproxy", "-db", "-f", "haproxy.cfg")
        wait_until("HAProxy's checks pass", lambda: set(self.checks().values()) == {"UP 200"})

    def start_nginx(self) -> None:
        (self.directory / "nginx.conf").write_text(NGINX_CONF)
        (self.directory / "coterie.conf").write_text(self.settings("nginx"))
        shutil.copy(self.security / "ca.crt", self.directory)
        self.run(
            *("openssl", "req", "-x509", "-noenc", "-subj", f"/CN={BALANCER_NAME}"),
            *("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256"),
            *("-addext", f"subjectAltName=IP:{BALANCER}", "-addext", "basicConstraints=CA:false"),
            *("-out", "balancer.crt", "-keyout", "balancer.key"),
        )
        self.start("nginx", "nginx", "-p", str(self.directory), "-c", "nginx.conf", "-e", "stderr")
        address = (BALANCER, self.ports["client"])
        wait_until("nginx listens", lambda: socket.create_connection(address).close() is None)

    def settings(self, language: str) -> str:
        """The manual's code block, with this site's addresses."""
        (text,) = re.findall(rf"^```{language}\n(.*?)^```", MANUAL.read_text(), re.M | re.S)
        ports = {str(port): str(self.ports[name]) for name, port in MANUAL_PORTS.items()}
        text = re.sub(rf"\b({'|'.join(ports)})\b", lambda it: ports[it[0]], text)
        return text.replace("10.0.0.", "127.0.0.")

    def checks(self) -> dict[str, str]:
        """For each node, its state in HAProxy and the HTTP status of its last check."""
        with socket.socket(socket.AF_UNIX) as stats:
            stats.connect(str(self.directory / "stats"))
            stats.sendall(b"show stat\n")
            rows = {row["svname"]: row for row in csv.DictReader(stats.makefile())}
        return {name: f"{rows[name]['status']} {rows[name]['check_code']}" for name in NODES}

    def cli(self, host: str, *arguments: str, stdin: str = "") -> str:
        ca = "balancer.crt" if host == BALANCER else "coterie-security/ca.crt"
        flags = [f"--addr={host}:{self.ports['client']}", "--pinned", f"--ca-file={ca}"]
        flags.append("--token-file=coterie-security/clients/admin.token")
        return self.run(self.binary, *arguments, *flags, stdin=stdin)


class Redis:
    """A connection through HAProxy. Unlike a library, it never retries."""

    def __init__(self, site: Site) -> None:
        tls = ssl.create_default_context(cafile=site.security / "ca.crt")
        plain = socket.create_connection((BALANCER, site.ports["redis"]), PATIENCE)
        with tls.wrap_socket(plain, server_hostname=BALANCER_NAME) as secured:
            self.stream = secured.makefile("rw")
        token = (site.security / "clients/admin.token").read_text().strip()
        assert self.ask(f"AUTH {token}") == "+OK"
        self.node = self.ask("CLUSTER MYID")

    def ask(self, command: str) -> str:
        print(command, end="\r\n", file=self.stream, flush=True)
        reply = self.stream.readline()
        return (self.stream.readline() if re.match(r"\$\d", reply) else reply).strip()

    def close(self) -> None:
        self.stream.close()


def check_haproxy(site: Site, step: str, live_nodes: int) -> None:
    reached = set()
    for number in range(REQUESTS):
        with closing(Redis(site)) as redis:
            replies = [redis.ask(f"SET {step}:{number} v"), redis.ask(f"GET {step}:{number}")]
            assert replies == ["+OK", "v"], f"{step}: HAProxy's client got {replies}"
            reached.add(redis.node)
    assert len(reached) == live_nodes, f"{step}: HAProxy used the nodes {reached}"
    print(f"{step}: Redis commands work through HAProxy, on {live_nodes} nodes")


def check_nginx(site: Site, step: str) -> None:
    # The largest value exceeds nginx's default limit on a request.
    for number, value in enumerate(["x" * (1 << 20), *map(str, range(REQUESTS))]):
        site.cli(BALANCER, "set", f"{step}/{number}", "-", stdin=value)
        assert site.cli(BALANCER, "get", f"{step}/{number}").strip() == value
    print(f"{step}: gRPC calls work through nginx")


def check_lost_majority(site: Site) -> None:
    """Needs node-0 to be dead. Freezes node-1, which leaves node-2 alone."""
    wait_until("HAProxy drops node-0", lambda: site.checks()["node-0"].startswith("DOWN"))
    clients = [site.stack.enter_context(closing(Redis(site))) for _ in range(2)]
    assert clients[0].node != clients[1].node
    with frozen(site.nodes["node-1"].pid):
        wait_until("HAProxy drops node-2", lambda: site.checks()["node-2"] == "DOWN 503")
        with closing(HTTPConnection(NODES["node-2"], site.ports["admin"], PATIENCE)) as admin:
            admin.request("GET", "/servingz")
            assert admin.getresponse().status == 200, "only the strict check should fail"
        for client in clients:
            with suppress(ConnectionError):
                assert client.stream.readline() == "", "HAProxy should close the connection"
    print("HAProxy drops a node without a majority, and disconnects its clients")
    wait_until("HAProxy takes node-2 back", lambda: site.checks()["node-2"] == "UP 200")
    print("HAProxy takes it back when the majority returns")


def main(binary: str) -> None:
    with ExitStack() as stack:
        site = Site(binary, stack)
        check_haproxy(site, "healthy", live_nodes=3)
        check_nginx(site, "healthy")
        kill(site.nodes["node-0"])
        # HAProxy's checks take seconds to notice, so it must redispatch these connections.
        check_haproxy(site, "killed", live_nodes=2)
        check_nginx(site, "killed")
        check_lost_majority(site)


if __name__ == "__main__":
    exit_on_sigterm()
    main(sys.argv[1])
