"""Runs the manual's commands in a temporary directory, against nodes on loopback."""

import contextlib
import os
import re
import signal
import subprocess
import time

from launcher import Launcher, kill, require_free
from pages import ROOT, fits

# Far more than a saturated machine needs. Only a failure waits this long.
PATIENCE = float(os.environ.get("MANUAL_PATIENCE", 120))
# These change nothing, so they are repeated until they print what the page shows.
READS = re.compile(
    r"curl |coterie (status|members|hints|explain|locate|can-restart|top|plan|get|query|repair) "
)
SMALL_AND_QUICK = {
    "COTERIE__REPLICATION__PARTITIONS": "64",
    "COTERIE__MEMORY__BUDGET": "128MiB",
    "COTERIE__MEMBERSHIP__SETTLE": "2s",
}
HEALTHY = "coterie status --exit-when-healthy --timeout 2m"


class MismatchError(Exception):
    pass


class Stage:
    """One scenario's directory, addresses, environment and processes."""

    def __init__(self, number, directory, binary, steps):
        self.directory, self.pending = directory, list(steps)
        self.done, self.transcript, self.jobs, self.nodes = [], [], [], {}
        self.is_closed = False
        # From the text on the pages to what stands in for it here.
        self.places = {
            str(directory): str(directory),
            "10.0.0.": f"127.0.{number}.",
            "/etc/coterie": f"{directory}/etc/node-0",
            "/backups": f"{directory}/backups",
            "/mnt/": f"{directory}/mnt/",
        }
        for name in ("bin", "backups", "mnt"):
            (directory / name).mkdir()
        # In a terminal, curl shows no progress either.
        self.write(".curlrc", "silent\n")
        (directory / "bin/coterie").symlink_to(binary)
        path = f"{directory}/bin:{os.environ['PATH']}"
        self.env = {"PATH": path, "HOME": str(directory), **SMALL_AND_QUICK}
        self.launcher = Launcher(str(binary), directory)
        self.launcher.env = self.env

    def run(self, page, heading=None, before=None):
        """Runs what remains of a page or a section, up to the command that contains `before`."""
        steps = [it for it in self.pending if it.page == page and heading in (None, it.heading)]
        if not steps:
            raise MismatchError(f"{page} has no further command under '{heading}'")
        for step in steps:
            if before and before in step.command:
                return
            self.pending.remove(step)
            self.play(step)
            self.done.append(step)

    def play(self, step):
        if step.command.endswith(" &"):
            self.spawn(step.command.removesuffix(" &"))
        elif step.command.startswith("export "):
            name = re.match(r"export (\w+)=", step.command)[1]
            self.env[name] = self.localize(self.sh(f"{step.command}; printf %s ${name}"))
        else:
            self.until(step.command, step.shown, READS.match(step.command + " "), step)

    def until(self, command, shown=None, repeat=True, where=None):
        """Repeats a command until it prints what is shown, or else until it succeeds."""
        deadline = time.monotonic() + PATIENCE
        while True:
            code, output = self.attempt(command)
            if fits(shown, output) if shown else code == 0:
                self.transcript.append(f"$ {command}\n{output}".rstrip() + "\n")
                return output
            if not repeat or time.monotonic() > deadline:
                wanted = f"--- expected\n{shown.rstrip()}\n" if shown else ""
                raise MismatchError(f"{where or command}\n{wanted}--- exit code {code}\n{output}")
            time.sleep(0.5)

    def sh(self, command):
        return self.until(command, repeat=False)

    def attempt(self, command):
        process = self.spawn(command, subprocess.PIPE, prefix="")
        output, _ = process.communicate(timeout=2 * PATIENCE + 60)
        return process.returncode, replace(output, {v: k for k, v in self.places.items()})

    def spawn(self, command, output=subprocess.DEVNULL, prefix="exec setpriv --pdeathsig KILL "):
        if self.is_closed:
            raise MismatchError("interrupted")
        process = subprocess.Popen(
            ["bash", "-e", "-c", prefix + self.localize(command)],
            cwd=self.directory,
            env=self.env,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=subprocess.STDOUT,
            text=True,
            start_new_session=True,
        )
        self.jobs.append(process)
        return process

    def localize(self, text):
        return replace(text, self.places)

    def write(self, name, text):
        (self.directory / name).write_text(text)

    def move_local_ports(self, port):
        """Keeps `coterie local` and its clients away from a cluster on the default ports."""
        self.places["--port 7400"] = f"--port {port}"
        for offset in range(50):
            require_free("127.0.0.1", port + offset)
            self.places[f"127.0.0.1:{7400 + offset}"] = f"127.0.0.1:{port + offset}"
        self.env["COTERIE_ADDR"] = f"127.0.0.1:{port}"

    def configure(self, node, founders=4, host=None):
        """Gives a node the configuration of deploy.md, and its security files."""
        name, host = f"node-{node}", host or f"10.0.0.{10 + node}"
        require_free(self.localize(host), 7400)
        text = re.search(r"```toml\n(.*?)```", (ROOT / "docs/deploy.md").read_text(), re.S)[1]
        text = text.replace('name = "node-0"', f'name = "{name}"')
        text = text.replace('= "10.0.0.10:', f'= "{host}:')
        text = re.sub("founders = .*", f"founders = {[f'node-{i}' for i in range(founders)]}", text)
        text = text.replace("/var/lib/coterie", f"{self.directory}/mnt/{name}")
        text = text.replace("/etc/coterie", f"{self.directory}/etc/{name}")
        text = text.replace("10.0.0.", self.places["10.0.0."])
        self.sh(f"mkdir -p etc/{name}/security")
        self.write(f"etc/{name}/coterie.toml", text)
        self.copy_security_files(node)

    def copy_security_files(self, *nodes):
        for node in nodes:
            files = f"ca.crt,gossip.keys,access.toml,node-{node}.crt,node-{node}.key"
            self.sh(f"cp coterie-security/{{{files}}} etc/node-{node}/security")

    def start(self, *nodes, flags=""):
        for node in nodes:
            arguments = [f"--config=etc/node-{node}/coterie.toml", *self.localize(flags).split()]
            self.nodes[node] = self.launcher.serve(f"node-{node}", *arguments)

    def kill(self, *nodes):
        kill(*map(self.nodes.pop, nodes))

    def prepare(self, count):
        """Configures secured nodes, and points the commands at them."""
        names = ",".join(f"node-{node}" for node in range(count))
        hosts = [f"10.0.0.{10 + node}" for node in range(count)]
        self.sh(f"coterie security init --nodes {names} --host {','.join(hosts)}")
        for node in range(count):
            self.configure(node, count)
        self.env["COTERIE_ADDR"] = self.localize(",".join(f"{host}:7400" for host in hosts[:2]))
        self.env["COTERIE__REPLICATION__REPLICAS"] = str(min(3, count))
        self.env["COTERIE_CA_FILE"] = "coterie-security/ca.crt"
        self.env["COTERIE_TOKEN_FILE"] = "coterie-security/clients/admin.token"

    def cluster(self, count=4):
        self.prepare(count)
        self.start(*range(count))
        self.init()

    def init(self):
        self.until("coterie init")
        self.until(HEALTHY)

    def fill(self):
        """Writes keys under users/, and a register group."""
        self.write("users.tsv", "".join(f"users/{i}\tuser {i}\n" for i in range(1, 201)))
        self.until("coterie import users.tsv --consistency all")
        for sort in ("msg/1", "msg/2", "unread"):
            self.until(f"coterie register set inbox/7 2 --sort {sort}")
        self.until("coterie register set config blue")
        self.until("coterie repair")

    def close(self):
        self.is_closed = True
        for job in self.jobs:
            if job.poll() is None:
                with contextlib.suppress(ProcessLookupError):
                    os.killpg(job.pid, signal.SIGKILL)
                job.wait()
        kill(*self.launcher.processes)


def replace(text, table):
    pattern = "|".join(map(re.escape, sorted(table, key=len, reverse=True)))
    return re.sub(pattern, lambda match: table[match[0]], text)
