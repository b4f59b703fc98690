"""Holds rendered manifests against schemas, and against the rules that no schema knows.

The schemas of Kubernetes come with the package kubernetes-validate; its strict ones refuse unknown
fields. Those of the Prometheus operator's two kinds are below: just the fields that are used here,
so that a mistyped one is refused.
"""

import functools
import json
import re
import sys
from pathlib import Path
from typing import Any

import jsonschema
import kubernetes_validate
import promql_parser
import yaml

import credentials
import flows
from flows import Wrong, demand

# The oldest version that is served widely, and the newest that the package knows.
VERSIONS = ["1.32", "1.37"]
DURATION = {"type": "string", "pattern": r"^([0-9]+(ms|s|m|h|d))+$"}
TEXT = {"type": "string", "minLength": 1}
TEXTS = {"type": "object", "additionalProperties": TEXT}
REDIS_PORT = 6379
THROWAWAY = "k3d"
# Users apply it beside the overlay.
BACKUP_CLAIM = yaml.safe_load((Path(__file__).parent.parent / "k8s/components/backup/volume-claim.yaml").read_text())
# The port of each Redis component, and the rendered overlays that include it.
WITH_REDIS = {"redis": (REDIS_PORT, {"all", "all-secure", "k3d"}), "redis-cluster": (6380, {"all", "all-secure"})}
# How a dashboard query keeps to the selected cluster: by target labels, and then by node.
TARGETS = 'job="$job",namespace="$namespace",cluster=~"$cluster|"'
NODES = (
    ' and on (instance) (coterie_build_info{job="$job",namespace="$namespace",cluster="$cluster"}'
    " unless on (instance) coterie_cluster_info"
    "{" + TARGETS + ',cluster_fingerprint!~"$fingerprint|"})'
)


def closed(required, **properties):
    """An object of these fields and no others."""
    return {
        "type": "object",
        "required": required,
        "properties": properties,
        "additionalProperties": False,
    }


RULE = closed(
    ["alert", "expr", "labels", "annotations"],
    alert=TEXT,
    expr=TEXT,
    **{"for": DURATION},
    labels=TEXTS,
    annotations=closed(["summary", "description"], summary=TEXT, description=TEXT),
)
RECORDING = closed(["record", "expr"], record=TEXT, expr=TEXT)
RELABELING = closed(
    ["sourceLabels", "targetLabel"],
    sourceLabels={"type": "array", "items": TEXT},
    targetLabel=TEXT,
)
SECRET_KEY = closed(["name", "key"], name=TEXT, key=TEXT)
SPECS = {
    "PrometheusRule": closed(
        ["groups"],
        groups={
            "type": "array",
            "items": closed(
                ["name", "rules"],
                name=TEXT,
                interval=DURATION,
                rules={"type": "array", "items": {"oneOf": [RULE, RECORDING]}},
            ),
        },
    ),
    "ServiceMonitor": closed(
        ["selector", "endpoints"],
        jobLabel=TEXT,
        selector=closed(["matchLabels"], matchLabels=TEXTS),
        endpoints={
            "type": "array",
            "items": closed(
                ["port"],
                port=TEXT,
                path=TEXT,
                scheme={"enum": ["http", "https"]},
                tlsConfig=closed(
                    ["serverName", "ca"], serverName=TEXT, ca=closed(["secret"], secret=SECRET_KEY)
                ),
                authorization=closed(["credentials"], type=TEXT, credentials=SECRET_KEY),
                interval=DURATION,
                scrapeTimeout=DURATION,
                relabelings={"type": "array", "items": RELABELING},
            ),
        },
    ),
}


def check_schema(document):
    check_schema_once(json.dumps(document))


@functools.cache
def check_schema_once(text):
    """Takes JSON, so that an object which several overlays share is checked once."""
    document = json.loads(text)
    if document["kind"] in SPECS:
        demand(document["apiVersion"] == "monitoring.coreos.com/v1", "of another apiVersion")
        jsonschema.validate(document["spec"], SPECS[document["kind"]])
        return
    for version in VERSIONS:
        # A kind without a schema must not pass for one that fits.
        kubernetes_validate.validate(document, version, strict=True)


def check_expression(expression):
    """PromQL, once Grafana's variables have values."""
    filled = expression.replace("$__rate_interval", "5m").replace("$job", "coterie")
    try:
        promql_parser.parse(filled)
    except ValueError as error:
        raise Wrong(f"no PromQL: {filled}: {error}") from error


def check_panel_query(expression):
    """It must show only the selected cluster, and no empty series."""
    check_expression(expression)
    demand(NODES in expression, f"a query does not select the cluster's nodes: {expression}")
    rest = expression.replace(NODES, "")
    metrics = re.findall(r"\b(?:coterie|rpc_server|process)_\w+", rest)
    demand(len(metrics) == rest.count("{" + TARGETS), f"a metric lacks the selector: {rest}")
    if "histogram_quantile(" in rest or " / " in rest:
        demand(rest.endswith(" >= 0"), f"a query yields NaN on an idle node: {rest}")


def pinned(image):
    """Of a tag that names one version."""
    return re.search(r":v?[0-9]+\.[0-9]+\.[0-9]+$", image) is not None


def check_pod(template, config_maps):
    spec = template["spec"]
    demand(spec["automountServiceAccountToken"] is False, "a token of the API is mounted")
    demand(spec["enableServiceLinks"] is False, "Services would put variables into the environment")
    demand(spec["securityContext"]["runAsNonRoot"], "it may run as root")
    for volume in spec.get("volumes", []):
        name = volume.get("configMap", {}).get("name")
        demand(name is None or name in config_maps, f"there is no ConfigMap {name}")
    for container in [*spec.get("initContainers", []), *spec["containers"]]:
        demand(pinned(container["image"]), f"{container['image']} has no fixed tag")
        security = container["securityContext"]
        demand(security["readOnlyRootFilesystem"], "its root file system can be written")
        demand(security["capabilities"] == {"drop": ["ALL"]}, "it has capabilities")
        demand("cpu" not in container["resources"].get("limits", {}), "its processor is throttled")
        demand("cpu" in container["resources"]["requests"], "it asks for no processor")


def check_node(stateful_set):
    spec = stateful_set["spec"]
    demand(spec["podManagementPolicy"] == "Parallel", "founding would wait for ever")
    retention = spec["persistentVolumeClaimRetentionPolicy"]
    demand(set(retention.values()) == {"Retain"}, "volumes are deleted with their pods")
    container = spec["template"]["spec"]["containers"][0]
    paths = {
        "startupProbe": "/healthz",
        "livenessProbe": "/healthz",
        "readinessProbe": "/servingz?strict",
    }
    for probe, path in paths.items():
        demand(container[probe]["httpGet"]["path"] == path, f"{probe} does not ask {path}")
    pod = spec["template"]["spec"]
    grace = credentials.variables(pod)["COTERIE_GRACE_SECONDS"]
    demand(grace == str(pod["terminationGracePeriodSeconds"]), "the node is told another grace period than its own")
    (zone,) = spec["template"]["spec"]["initContainers"]
    demand(zone["image"] == container["image"], "the zone lookup has another image than the node")
    mounts = {mount["name"] for mount in container["volumeMounts"]}
    demand("api-token" not in mounts, "the node has an API token")
    fence = {"configMapRef": {"name": "coterie-restore", "optional": True}}
    fixed = {one["name"] for one in container["env"]} & {"COTERIE__LISTEN__CLIENT", "COTERIE__LISTEN__REDIS"}
    demand(container["envFrom"][-1] == fence and not fixed, "a restore could not lock out applications")
    if any(port["name"] == "redis-cluster" for port in container["ports"]):
        source = {"configMapKeyRef": fence["configMapRef"] | {"key": "LOCKED_REDIS_CLUSTER"}}
        locks = {"name": "COTERIE__LISTEN__REDIS_CLUSTER", "valueFrom": source} in container["env"]
        demand(locks, "a restore could not lock out Redis Cluster clients")


def check_backup(cron_job, documents):
    """The command must work without a shell, night after night, on a volume that outlives the pod."""
    named = {(d["kind"], d["metadata"]["name"]): d for d in [*documents, BACKUP_CLAIM]}
    check_schema(BACKUP_CLAIM)
    job = cron_job["spec"]["jobTemplate"]["spec"]
    demand(cron_job["spec"]["concurrencyPolicy"] == "Forbid", "two backups may run at once")
    demand(job["activeDeadlineSeconds"] < 86_400, "a stuck Job would block the next day's")
    pod = job["template"]["spec"]
    (container,) = pod["containers"]
    node = flows.template_of(named["StatefulSet", "coterie"])["spec"]["containers"][0]
    demand(container["image"] == node["image"], "its image is not that of the nodes")
    demand("command" not in container, "the image has no program but its entry point")
    _, directory, *flags = container["args"]
    flags = dict(flag.split("=", 1) for flag in flags)
    demand("--keep" in flags, "without --keep, the second run refuses the directory")
    service, port = flags["--addr"].split(":")
    ports = {one["port"]: one["name"] for one in named["Service", service]["spec"]["ports"]}
    demand(ports.get(int(port)) == "client", f"{service}:{port} is not the client port")
    mount = {one["mountPath"]: one for one in container["volumeMounts"]}[directory]
    volume = {one["name"]: one for one in pod["volumes"]}[mount["name"]]
    claim = volume["persistentVolumeClaim"]["claimName"]
    demand(("PersistentVolumeClaim", claim) in named, f"there is no claim {claim}")
    # The StatefulSet's claims get the labels of its selector.
    nodes = named["StatefulSet", "coterie"]["spec"]["selector"]["matchLabels"]
    backups = named["PersistentVolumeClaim", claim]["metadata"]["labels"]
    teardowns = re.findall(r"delete pvc -l ([^\s`]+)", credentials.MANUAL.read_text())
    demand(teardowns, "the manual has no teardown that keeps the backups")
    for teardown in teardowns:
        selector = {"matchLabels": dict(pair.split("=") for pair in teardown.split(","))}
        spares = flows.matches(selector, nodes) and not flows.matches(selector, backups)
        demand(spares, f"{teardown} must select the nodes' claims, and not that of the backups")
    writable = "fsGroup" in pod["securityContext"] and not mount.get("readOnly")
    demand(writable, f"it cannot write to {directory}")


def check_redis(overlay, documents, name):
    """Only the component opens the port, and every object then agrees on its number."""
    named = {(d["kind"], d["metadata"]["name"]): d for d in documents}
    pod = flows.template_of(named["StatefulSet", "coterie"])["spec"]
    env = {key: value for key, value in credentials.variables(pod).items() if value}
    service = named["Service", "coterie"]["spec"]
    for source in pod["containers"][0]["envFrom"][:-1]:
        env = named["ConfigMap", source["configMapRef"]["name"]]["data"] | env
    setting = name.upper().replace("-", "_")
    addresses = [env.get(f"COTERIE__{section}__{setting}") for section in ("LISTEN", "ADVERTISE")]
    ports = [
        *(int(address.rpartition(":")[2]) for address in addresses if address),
        *(one["containerPort"] for one in pod["containers"][0]["ports"] if one["name"] == name),
        *(one["port"] for one in service["ports"] if one["targetPort"] == name),
    ]
    port, overlays = WITH_REDIS[name]
    expected = [port] * 4 if overlay in overlays else []
    demand(ports == expected, f"the {name} ports are {ports}, not {expected}")
    demand(not ports or addresses[1].startswith("$(POD_NAME)."), f"the pods advertise one {name} address")


def check_rules(document, config_maps):
    kind = document["kind"]
    if kind in flows.WORKLOADS:
        check_pod(flows.template_of(document), config_maps)
    if kind == "StatefulSet":
        check_node(document)
    if kind == "PrometheusRule":
        for rule in (rule for group in document["spec"]["groups"] for rule in group["rules"]):
            check_expression(rule["expr"])
    if kind == "ConfigMap":
        for text in (text for name, text in document["data"].items() if name.endswith(".json")):
            for panel in json.loads(text)["panels"]:
                for target in panel["targets"]:
                    check_panel_query(target["expr"])
    if kind == "Service":
        spec, lists_all = document["spec"], document["metadata"]["name"] in ("coterie-any", "coterie-gossip")
        found = spec.get("publishNotReadyAddresses", False), spec.get("clusterIP") == "None"
        demand(found == (lists_all, lists_all), f"publishNotReadyAddresses and headless must both be {lists_all}")


def check_durability(overlay: str, documents: list[dict[str, Any]]) -> None:
    """Only a throwaway loses its data with one host, or with `kubectl delete -k`."""
    if overlay == THROWAWAY:
        return
    owned = {one["kind"] for one in documents} & {"Namespace", "PersistentVolumeClaim"}
    demand(not owned, f"`kubectl delete -k` would delete volumes, with {sorted(owned)}")
    (nodes,) = (flows.template_of(one)["spec"] for one in documents if one["kind"] == "StatefulSet")
    terms = nodes["affinity"]["podAntiAffinity"].get("requiredDuringSchedulingIgnoredDuringExecution", [])
    demand([term["topologyKey"] for term in terms] == ["kubernetes.io/hostname"], "two nodes may share a host")


def check_rendered(path):
    """Every document of a file; their number."""
    documents = [document for document in yaml.safe_load_all(path.read_text()) if document]
    config_maps = {d["metadata"]["name"] for d in documents if d["kind"] == "ConfigMap"}
    kinds = [document["kind"] for document in documents]
    demand(kinds.count("StatefulSet") == 1, f"{path.name} is not a cluster: {kinds}")
    demand("Job" not in kinds, f"{path.name} has a Job, which a later `kubectl apply` could run again")
    for document in documents:
        name = f"{document['kind']} {document['metadata']['name']} of {path.stem}"
        try:
            check_schema(document)
            check_rules(document, config_maps)
            if document["kind"] == "CronJob":
                check_backup(document, documents)
        except KeyError as error:
            raise Wrong(f"{name}: {error} is missing") from error
        except Exception as error:
            raise Wrong(f"{name}: {getattr(error, 'message', error)}") from error
    try:
        flows.check(documents)
        credentials.check(path.stem, documents)
        check_durability(path.stem, documents)
        for name in WITH_REDIS:
            check_redis(path.stem, documents, name)
    except KeyError as error:
        raise Wrong(f"{path.stem}: {error} is missing") from error
    except Wrong as wrong:
        raise Wrong(f"{path.stem}: {wrong}") from wrong
    return len(documents)


def check_compose(path):
    services = yaml.safe_load(path.read_text())["services"]
    for name, service in services.items():
        demand(pinned(service["image"]), f"{name}: {service['image']} has no fixed tag")
        if service["command"][0] == "serve":
            env = service["environment"]
            listens = env["COTERIE__LISTEN__REDIS"].endswith(f":{REDIS_PORT}")
            published = f"{env['COTERIE__ADVERTISE__REDIS']}:{REDIS_PORT}" in service["ports"]
            demand(listens and published, f"{name} does not publish the Redis port it advertises")
    check_compose_init(services)
    return len(services)


def check_compose_init(services: dict[str, Any]) -> None:
    """Compose starts `init` again with every `up`, so its marker must outlive the nodes' volumes."""
    (mount,) = services["init"]["volumes"]
    directory = mount.partition(":")[2]
    marked = any(flag.startswith(f"--marker={directory}/") for flag in services["init"]["command"])
    users = [name for name, service in services.items() if mount in service["volumes"]]
    demand(marked and users == ["init"], "init must keep a marker in a volume of its own")


def main(compose, *rendered):
    try:
        told = [f"{check_compose(Path(compose))} services of {compose}"]
        for path in map(Path, rendered):
            told.append(f"{check_rendered(path)} objects of {path.stem}")
    except Wrong as wrong:
        sys.exit(f"wrong manifest: {wrong}")
    print("checked:", ", ".join(told))


if __name__ == "__main__":
    main(*sys.argv[1:])
