"""The situations that the pages describe. The commands and their output come from the pages."""

import json
import secrets

from launcher import require_free
from stage import HEALTHY

# The sections whose commands no scenario runs, as (page, heading): reason.
NOT_RUN = {}


def deploy(stage):
    stage.places["10.0.0."] = "127.0.0."
    stage.places["/var/lib/coterie"] = stage.localize("/mnt/node-0")
    stage.run("deploy", "2. Configure each node", before="--check")
    for node in range(4):
        stage.configure(node)
    stage.run("deploy", "2. Configure each node")
    stage.start(0, 1, 2, 3)
    stage.run("troubleshooting", "Troubleshooting")
    stage.run("deploy", "4. Create the cluster")
    stage.run("deploy", "Stop or restart a node")
    stage.run("upgrades", "Upgrade a cluster")

    stage.run("security", "Users and roles", before="coterie get")
    stage.copy_security_files(0, 1, 2, 3)
    stage.run("security", "Users and roles")
    stage.sh("cp -r coterie-security/{ca.crt,clients} .")
    del stage.env["COTERIE_CA_FILE"], stage.env["COTERIE_TOKEN_FILE"]
    stage.run("security", "Connect")
    stage.run("security", "Rotation and revocation")
    stage.run("security", "Shared secrets")


def replace_a_node(stage):
    stage.cluster()
    stage.fill()
    stage.run("repair", "Check that replicas agree")
    stage.kill(2)
    stage.run("replace-a-node", "While a node is down")
    stage.run("monitoring", "The cluster view")
    stage.until("for i in $(seq 20); do coterie set missed/$i 1; done")
    stage.run("repair", "Hinted handoff")

    stage.sh("rm -r mnt/node-2")
    stage.run("replace-a-node", "Replace the node under the same name", before="coterie status")
    stage.configure(2, host="10.0.0.20")
    stage.start(2)
    stage.run("replace-a-node", "Replace the node under the same name")


def remove_a_node(stage):
    stage.cluster()
    stage.fill()
    stage.until("coterie heal", "Healing is on: ...")
    stage.run("replace-a-node", "Healing")
    stage.kill(2)
    stage.until("coterie status", "DEGRADED: ... down: node-2 ...")
    # The others compare their replicas for a moment, and a removal would need --accept-loss.
    stage.until("coterie can-restart node-2")
    stage.run("replace-a-node", "Remove the node")


def ring_changes(stage):
    # At this rate, the change outlasts any wait for its status.
    slow = "--set anti_entropy.bytes_per_second=64KiB"
    stage.prepare(4)
    stage.start(0, 1, 2, 3, flags=slow)
    stage.init()
    stage.write("large.tsv", "".join(f"{i}\t{secrets.token_hex(15_000)}\n" for i in range(400)))
    stage.until("coterie import large.tsv")
    stage.sh("coterie security add-node node-4 --host 10.0.0.14")
    stage.configure(4)
    stage.start(4, flags=slow)
    stage.run("ring-changes", "Add nodes")
    for node in range(5):
        stage.kill(node)
        stage.start(node)
    stage.until(HEALTHY, "... all 5 nodes are healthy ...")
    stage.run("ring-changes", "Preview a change")
    stage.run("ring-changes", "Decommission a node")
    stage.run("ring-changes", "Change the replication factor, weights or zones")


def backup(stage):
    stage.cluster(1)
    stage.fill()
    stage.run("backup", "Take a backup")
    stage.sh("coterie backup /backups/nightly --keep 7")
    stage.run("backup", "List and delete backups")
    stage.sh("coterie delete users/7; coterie delete users/8")
    stage.run("backup", "Undo a mistaken delete")
    stage.sh("coterie register delete-range inbox/7 --all")
    stage.sh("coterie register set inbox/7 hello --sort msg/3")
    stage.run("backup", "Restore register groups")

    stage.kill(0)
    stage.sh("rm -r mnt/node-0")
    stage.start(0)
    stage.init()
    stage.run("backup", "Restore")


def lost_majority(stage):
    stage.cluster()
    stage.fill()
    stage.kill(2, 3)
    stage.until("coterie status", "UNAVAILABLE: ...")
    stage.run("disaster-recovery", "Export from a running node")
    stage.kill(0, 1)
    stage.run("disaster-recovery", "Salvage the data directories")


def snapshots(stage):
    stage.cluster(3)
    stage.kill(0, 1)
    stage.sh("cp -a mnt snapshots")
    stage.start(0, 1)
    stage.until(HEALTHY)
    stage.fill()
    stage.kill(0, 1)
    stage.sh("rm -r mnt/node-[01]; mv snapshots/node-[01] mnt")
    stage.start(0, 1)
    stage.run("disaster-recovery", "Resume from snapshots")


def damage(stage):
    stage.cluster(3)
    stage.fill()
    stage.kill(0, 1, 2)
    stage.sh("rm -r mnt/node-[01]/engine/keyspaces")
    stage.start(0, 1, 2)
    stage.run("disaster-recovery", "Recover damaged directories")
    stage.until("ls mnt/node-0/forgotten-* mnt/node-1/forgotten-*")

    stage.kill(0, 1, 2)
    for node in range(3):
        stage.start(node, flags=f"--set node.data=/mnt/new-{node}")
    stage.init()
    stage.run("disaster-recovery", "Load a quarantined engine into a running cluster")


def witness(stage):
    stage.cluster(3)
    stage.kill(2)
    # By then, the others no longer count it as a witness.
    stage.until("coterie status", "... node-2: down in gossip ...")
    stage.until("coterie register set config blue")
    stage.kill(0, 1)
    stage.start(0, 2)
    stage.run("troubleshooting", "A node waits for a witness")


def tutorial(stage):
    stage.move_local_ports(7450)
    stage.run("tutorial")


def readme(stage):
    stage.move_local_ports(7500)
    stage.spawn("coterie local --port 7400 --zones 3 > local.log 2>&1")
    stage.until(HEALTHY)
    for page in ("README", "zones", "scaling"):
        stage.run(page)


def permissive(stage):
    stage.prepare(1)
    stage.start(0, flags="--set security.mode=permissive")
    stage.init()
    stage.sh("cp -r coterie-security/{ca.crt,clients} .")
    stage.sh("env -u COTERIE_CA_FILE -u COTERIE_TOKEN_FILE coterie set greeting hello")
    stage.run("security", "Secure a running cluster")


def registers(stage):
    stage.cluster(1)
    stage.sh("coterie register set config blue")
    stage.run("registers")
    stage.sh("for day in 2026-12-30 2027-01-0{2,5,8}; do coterie set orders/$day paid; done")
    stage.run("data-modelling")
    stage.sh("for user in 1 2 3; do coterie set users/$user name; done")
    stage.run("cli")


def import_and_export(stage):
    stage.cluster(1)
    rows = ["id,email", "1,ada@example.org", "2,grace@example.org", "3,alan@example.org"]
    stage.write("users.csv", "\n".join(rows) + "\n")
    stage.run("import-export", "Import")
    stage.run("import-export", "Export")
    stage.sh("coterie set users/2 hopper@example.org")
    stage.write("paths.tsv", "temp\tC:\\temp\\new\n")
    stage.run("import-export")


def top(stage):
    stage.cluster(3)
    stage.fill()
    load = f"""while true; do
        for _ in $(seq 30); do coterie get users/7; sleep 0.05; done
        kill -STOP {stage.nodes[2].pid}
        coterie get users/7 --consistency all --timeout 1s --pinned
        kill -CONT {stage.nodes[2].pid}
    done"""
    stage.spawn(f"bash -c '{load}'")
    stage.run("monitoring", "Find hot keys, large keys and slow requests")


def migration(stage):
    stage.cluster(1)
    items = [
        {"PK": {"S": "7"}, "SK": {"N": f"{n}"}, "total": {"N": "24"}, "ttl": {"N": "4000000000"}}
        for n in (1, 2, 3)
    ]
    stage.sh("mkdir -p orders/data")
    stage.write("orders/data/a.json", "".join(json.dumps({"Item": it}) + "\n" for it in items))
    stage.write("orders/manifest-files.json", '{"itemCount":3,"dataFileS3Key":"data/a.json.gz"}')
    stage.write("orders/manifest-summary.json", '{"tableArn":"orders","itemCount":3}')
    stage.write("stock.csv", "product,price,left\nteapot,24,3\nmug,8,40\n")
    rows = [f"lobby,2026-03-01,5f1c9d00-1553-11f1-8000-00000000000{n},hello" for n in (1, 2)]
    stage.write("messages.csv", "\r\n".join(["room,day,id,text", *rows, ""]))
    # The files that these tools would write are already there.
    stage.sh("ln -s /bin/true bin/aws; ln -s /bin/true bin/cqlsh")
    for heading in ("DynamoDB", "Tables that need conditions", "Cassandra"):
        stage.run("migration", heading)

    source = stage.places["127.0.0.1:6379"] = stage.localize("10.0.0.30:7400")
    require_free(source.split(":")[0], 7400)
    stage.spawn("redis-server --bind 10.0.0.30 --port 7400 --protected-mode no > redis.log")
    redis = "redis-cli -e -h 10.0.0.30 -p 7400"
    stage.until(f"{redis} mset a 1 b 2 c 3")
    stage.sh(f"{redis} xadd events '*' kind paid; {redis} blpop jobs 0.01")
    stage.run("migration", "Redis", before="--prefix")
    stage.sh(f"{redis} del events")
    stage.run("migration")


# The slowest come first.
SCENARIOS = [
    ring_changes,
    replace_a_node,
    remove_a_node,
    witness,
    tutorial,
    snapshots,
    top,
    deploy,
    backup,
    damage,
    lost_majority,
    import_and_export,
    migration,
    registers,
    permissive,
    readme,
]
