"""Checks the Helm chart: against Kustomize's output, with bad values, and through upgrades.

usage: chart.py RENDERED HELM...

RENDERED is the directory into which .ci/manifests rendered the overlays. A mock API server on
loopback answers the chart's lookups.
"""

import base64
import difflib
import hashlib
import json
import re
import subprocess
import sys
import tempfile
import threading
import tomllib
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any

import yaml

from credentials import certificate_hosts, variables
from flows import Pod, Wrong, demand, lets, template_of

Object = dict[str, Any]
# By KIND/NAME.
Objects = dict[str, Object]

ROOT = Path(__file__).parent.parent
CHART = ROOT / "k8s/chart"
NODES = "StatefulSet/coterie"
INIT = "Job/coterie-init"
STATE = "ConfigMap/coterie-state"
PROD = (
    "image.repository=registry.example.org/coterie,storage.size=200Gi,"
    "resources.requests.cpu=2,resources.requests.memory=4Gi,resources.limits.memory=4Gi,"
    "config.memory.budget=2GiB,prometheus.enabled=true,security.existingSecrets=true"
)
ALL = f"{PROD},backup.enabled=true,redis.enabled=true,redis.cluster=true,tracing.endpoint=http://otel-collector:4317"
# The values that must give the same objects as each overlay.
EQUIVALENTS = {
    "base": "zones.enabled=false",
    "relaxed": "zones.enabled=false,security.mode=off,antiAffinity=preferred",
    "prod": PROD,
    "permissive": f"{PROD},security.mode=permissive",
    "all": f"{ALL},security.mode=off",
    "all-s3": f"{ALL},backup.s3.enabled=true,backup.s3.path=YOUR..BUCKET/coterie",
}
# The chart's collector can be anywhere, so its policy has no peer. Secrets come from secrets.sh.
NOT_COMPARED = ("Namespace/", "Secret/", "/jaeger", "/otel-collector", "/coterie-telemetry")
ONLY_IN_CHART = ("/coterie-state", "/coterie-admin", "/coterie-scale-down", "/coterie-test-", "/coterie-bind-")
HELM_KEYS = ("helm.sh/", "coterie/", *(f"app.kubernetes.io/{key}" for key in ("instance", "version", "managed-by")))
# Settings that `config` does not offer.
SET_BY_CHART = (
    *("listen.", "advertise.", "node.name", "node.data", "node.zone", "bootstrap.founders", "bootstrap.seeds"),
    *("telemetry.otlp_endpoint", "telemetry.sample_ratio", "security.mode", "security.dir", "security.node_domain"),
)
DEFAULTS = {
    f"{section}.{key}": value
    for section, keys in tomllib.loads((ROOT / "config/coterie.toml").read_text()).items()
    for key, value in keys.items()
}


def parse(text: str) -> Objects:
    documents = yaml.load_all(text, getattr(yaml, "CSafeLoader", yaml.SafeLoader))
    return {f"{one['kind']}/{one['metadata']['name']}": one for one in documents if one}


def api_server(live: Objects) -> HTTPServer:
    """Serves discovery, each object by name, and empty lists."""
    pages: Objects = {}
    for prefix, version, kinds in (
        ("/api/v1", "v1", ["ConfigMap", "PersistentVolumeClaim", "Pod", "Secret"]),
        ("/apis/apps/v1", "apps/v1", ["StatefulSet"]),
    ):
        resources = [{"kind": kind, "name": f"{kind.lower()}s", "namespaced": True} for kind in kinds]
        pages[prefix] = {"groupVersion": version, "resources": resources}
        for kind in kinds:
            pages[f"{prefix}/namespaces/coterie/{kind.lower()}s"] = {"apiVersion": version, "kind": "List", "items": []}
        for key, one in live.items():
            kind, name = key.split("/")
            pages[f"{prefix}/namespaces/coterie/{kind.lower()}s/{name}"] = {"apiVersion": version, "kind": kind} | one

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            page = pages.get(self.path.partition("?")[0])
            self.send_response(200 if page else 404)
            self.send_header("Content-Type", "application/json")
            self.end_headers()
            self.wfile.write(json.dumps(page or {}).encode())

        def log_message(self, format: str, *args: object) -> None:
            pass

    server = HTTPServer(("127.0.0.1", 0), Handler)
    threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
    return server


def render(helm: str, values: str, live: Objects | None = None) -> Objects:
    """Renders an install, or an upgrade if `live` has the StatefulSet. With None, the chart sees no cluster."""
    command = [helm, "template", "coterie", str(CHART), "-n", "coterie", "--kube-version=1.30.0"]
    if live is None:
        command += ["--set", "security.mode=enforced"]
    else:
        command += ["--dry-run=server", f"--is-upgrade={NODES in live}"]
    command += ["--set", values]
    with api_server(live or {}) as server, tempfile.NamedTemporaryFile() as empty:
        command += [f"--kubeconfig={empty.name}", f"--kube-apiserver=http://127.0.0.1:{server.server_port}"]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        server.shutdown()
    demand(done.returncode == 0, done.stderr)
    return parse(done.stdout)


def refuses(helm: str, values: str, phrases: list[str], live: Objects | None = None) -> None:
    try:
        render(helm, values, live)
    except Wrong as error:
        demand(all(phrase in str(error) for phrase in phrases), f"the error for {values} lacks {phrases}: {error}")
    else:
        raise Wrong(f"{values} is accepted")


def inline_settings(objects: Objects) -> None:
    """Replaces the nodes' file, generated ConfigMaps and variables with the settings that result."""
    template = objects[NODES]["spec"]["template"]
    (node,) = template["spec"]["containers"]
    (volume,) = (one for one in template["spec"]["volumes"] if one["name"] == "config")
    if volume.pop("downwardAPI", None):
        text = template["metadata"]["annotations"]["coterie/config"]
    else:
        text = objects.pop(f"ConfigMap/{volume.pop('configMap')['name']}")["data"]["coterie.toml"]
    file = {f"{section}.{key}": value for section, keys in tomllib.loads(text).items() for key, value in keys.items()}
    env = {
        "COTERIE__" + key.upper().replace(".", "__"): value if isinstance(value, str) else json.dumps(value)
        for key, value in (DEFAULTS | file).items()
    }
    *generated, node["envFrom"] = node["envFrom"]
    for source in generated:
        env |= objects.pop(f"ConfigMap/{source['configMapRef']['name']}")["data"]
    # A reference that only a restore fills must not hide the usual value.
    node["env"] = env | {one["name"]: one.get("value", [one, env.get(one["name"])]) for one in node["env"]}


def normalize(value: Any, field: str = "") -> Any:
    """Drops Helm's labels and annotations, and differences that Kubernetes ignores."""
    if isinstance(value, dict):
        kept = {key: normalize(one, key) for key, one in value.items() if not key.startswith(HELM_KEYS)}
        return {key: one for key, one in kept.items() if one or key not in ("labels", "annotations")}
    if isinstance(value, list):
        items = [normalize(one) for one in value]
        return sorted(items, key=lambda one: one["name"]) if field in ("env", "volumes", "volumeMounts") else items
    return str(value) if field == "cpu" else value


def compare(helm: str, overlay: Path) -> None:
    kustomized, charted = parse(overlay.read_text()), render(helm, EQUIVALENTS[overlay.stem])
    if "CronJob/coterie-backup" in kustomized:
        kustomized |= parse((ROOT / "k8s/components/backup/volume-claim.yaml").read_text())
    for key in kustomized.keys() & charted.keys():
        # The base and the backups' claim have no namespace, and the chart labels more objects.
        ours, theirs = charted[key]["metadata"], kustomized[key]["metadata"]
        theirs["labels"] = ours.get("labels", {}) | theirs.get("labels", {})
        if "namespace" in ours:
            theirs.setdefault("namespace", "coterie")
    sides = []
    for objects, skipped in (kustomized, NOT_COMPARED), (charted, NOT_COMPARED + ONLY_IN_CHART):
        inline_settings(objects)
        compared = {key: one for key, one in objects.items() if not any(part in key for part in skipped)}
        sides.append(json.dumps(normalize(compared), indent=1, sort_keys=True).splitlines())
    if sides[0] != sides[1]:
        raise Wrong("\n".join(difflib.unified_diff(sides[0], sides[1], overlay.stem, helm, lineterm="", n=8)))


def check_values(helm: str) -> None:
    sections = json.loads((CHART / "values.schema.json").read_text())["properties"]["config"]["properties"]
    offered = {f"{section}.{key}" for section, schema in sections.items() for key in schema["properties"]}
    differing = offered ^ {key for key in DEFAULTS if not key.startswith(SET_BY_CHART)}
    demand(not differing, f"values.schema.json and config/coterie.toml disagree on {sorted(differing)}")
    refuses(
        helm,
        "replicaCount=5,storage.size=20GB,security.mode=on,tracing.sampleRatio=1.5,config.log.levle=debug",
        ["replicaCount", "size", "enforced", "sampleRatio", "levle"],
    )
    refuses(helm, "resources.limits.memory=0.8G", ["requests.memory (768Mi) exceeds"])
    refuses(helm, "replicas=2", ["config.replication.replicas=2"])
    refuses(helm, "security.mode=off,security.users.shop={read}", ["security.mode is off"])
    refuses(helm, "config.replication.min_zones=3,config.replication.partitions=16385", ["min_zones", "partitions"])
    for budget in "8GiB", "8 gib", "8388608KiB", "8589934592":
        refuses(helm, f"config.memory.budget={budget}", [f"budget ({budget}) must be below"])
    refuses(
        helm,
        "config.memory.budget=lots,config.hints.max_bytes=auto,config.timeouts.request=5,config.scrub.interval=1M",
        ["budget", "max_bytes", "request", "interval"],
    )
    texts = {key: DEFAULTS[key] for key in offered if isinstance(DEFAULTS[key], str)}
    render(helm, ",".join(f"config.{key}={value}" for key, value in texts.items()))
    render(helm, "config.scrub.interval=0s,config.collection.interval=1h 30min,config.hints.max_bytes=1.5GB")


def check_target_ports(helm: str) -> None:
    values = f"{ALL},backup.s3.enabled=true,backup.s3.path=bucket,backup.s3.endpoint=http://minio"
    for more, expected in ("", [80, 4317]), (",backup.s3.targetPort=9000,tracing.targetPort=4000", [9000, 4000]):
        objects = render(helm, values + more)
        policies = [objects[f"NetworkPolicy/coterie-{name}"]["spec"] for name in ("backup-s3", "telemetry")]
        ports = [policy["egress"][0]["ports"][-1]["port"] for policy in policies]
        demand(ports == expected, f"the policies allow egress to {ports}, not {expected}")


def check_redis_ports(helm: str) -> None:
    """Each value opens only its own port."""
    for values, expected in ("redis.enabled=true", {"6379"}), ("redis.cluster=true", {"6380"}), ("ipv6=true", set()):
        objects = render(helm, values)
        for key in NODES, "Service/coterie", "NetworkPolicy/coterie":
            ports = set(re.findall(r"\b63(?:79|80)\b", json.dumps(objects[key])))
            demand(ports == expected, f"with {values}, {key} has the Redis ports {ports}")
    # restore.sh could not close a port that was opened this way.
    refuses(helm, "config.listen.redis_cluster=0.0.0.0:6380", ["config", "listen", "not allowed"])


def pods(objects: Objects) -> Objects:
    """Every pod and pod template."""
    found = {key: one for key, one in objects.items() if one["kind"] == "Pod"}
    found |= {key: one["spec"]["template"] for key, one in objects.items() if one["kind"] == "Job"}
    return found | {key: template_of(objects[key]) for key in (NODES, "CronJob/coterie-backup")}


def check_platform_values(helm: str) -> None:
    """The values reach every pod, and leave the selectors and the other defaults alone."""
    with_jobs = "backup.enabled=true,backup.s3.enabled=true,backup.s3.path=bucket"
    with_jobs += ",security.existingSecrets=true,antiAffinity=preferred"
    default = render(helm, with_jobs)
    # Under --reuse-values, the values that an older chart lacked have no defaults.
    added = "affinity podLabels jobs podSecurityContext containerSecurityContext terminationGracePeriodSeconds"
    added += " startupSeconds service.allowUnauthenticated"
    reused = render(helm, ",".join([with_jobs, *(f"{key}=null" for key in added.split())]))
    demand(reused == default, "--reuse-values would give other objects than the defaults")

    preferred = "preferredDuringSchedulingIgnoredDuringExecution"
    values = [
        *(with_jobs, "terminationGracePeriodSeconds=600", "podLabels.team=db", "jobs.podLabels.job=yes"),
        *("podAnnotations.a=nodes", "podAnnotations.b=all", "jobs.podAnnotations.a=jobs", "podAnnotations.inject=on"),
        *(f"podSecurityContext.{it}" for it in ("runAsUser=", "runAsGroup=", "fsGroup=null")),
        *("containerSecurityContext.readOnlyRootFilesystem=false", "startupSeconds=7200"),
        *(f"affinity.{kind}.{preferred}[0].weight=7" for kind in ("nodeAffinity", "podAntiAffinity")),
    ]
    objects = render(helm, ",".join(values))
    demand(len(pods(objects)) == 7, f"the pods are {sorted(pods(objects))}")
    # The name of the Job that binds the backups' volume changes, so the pods are paired by their order.
    for (key, pod), before in zip(pods(objects).items(), pods(default).values(), strict=True):
        metadata, spec, is_node = pod["metadata"], pod["spec"], key == NODES
        labels = before["metadata"]["labels"] | {"team": "db"} | ({} if is_node else {"job": "yes"})
        demand(metadata["labels"] == labels, f"{key} has the labels {metadata['labels']}")
        found = [metadata["annotations"].get(name) for name in ("a", "b", "inject")]
        demand(found == (["nodes", "all", "on"] if is_node else ["jobs", "all", None]), f"{key} is annotated {found}")
        kept = {"runAsNonRoot", "fsGroupChangePolicy", "seccompProfile"}
        demand(spec["securityContext"].keys() == kept, f"{key} has {spec['securityContext']}")
        for container in *spec.get("initContainers", []), *spec["containers"]:
            security = container["securityContext"]
            demand(not security["readOnlyRootFilesystem"] and security["capabilities"], f"{key} has {security}")
        weights = {kind: [term["weight"] for term in one[preferred]] for kind, one in spec["affinity"].items()}
        expected = {"nodeAffinity": [7]} | ({"podAntiAffinity": [7, 100]} if is_node else {})
        demand(weights == expected, f"{key} has the affinities {weights}")
    for key in NODES, "Service/coterie", "Service/coterie-any", "PodDisruptionBudget/coterie":
        demand(objects[key]["spec"]["selector"] == default[key]["spec"]["selector"], f"{key} has another selector")
    node = pods(objects)[NODES]["spec"]
    told = {"name": "COTERIE_GRACE_SECONDS", "value": "600"} in node["containers"][0]["env"]
    demand(told and node["terminationGracePeriodSeconds"] == 600, "the node has another grace period")
    probe = node["containers"][0]["startupProbe"]
    demand(probe["periodSeconds"] * probe["failureThreshold"] == 7200, f"the startup probe is {probe}")
    refuses(helm, "terminationGracePeriodSeconds=29", ["terminationGracePeriodSeconds", "30"])
    refuses(helm, r"podLabels.app\.kubernetes\.io/name=shop", ["must not set app.kubernetes.io/name"])
    refuses(helm, "jobs.podLabels.coterie-client=no", ["must not set coterie-client"])


def running(objects: Objects, unready: int | None = None, hosts: int = 5) -> Objects:
    """Adds the pods and claims that the StatefulSet creates."""
    live, spec = dict(objects), objects[NODES]["spec"]
    for ordinal in range(spec["replicas"]):
        status = {"conditions": [{"type": "Ready", "status": str(ordinal != unready)}]}
        scheduled = {"spec": {"nodeName": f"h{ordinal % hosts}"}, "status": status}
        live[f"Pod/coterie-{ordinal}"] = spec["template"] | scheduled
        live[f"PersistentVolumeClaim/data-coterie-{ordinal}"] = {"metadata": {}}
    return live


def uninstalled(objects: Objects) -> Objects:
    return {
        key: one
        for key, one in running(objects).items()
        if "/data-" in key or one["metadata"].get("annotations", {}).get("helm.sh/resource-policy") == "keep"
    }


def check_upgrades(helm: str) -> None:
    five = render(helm, "replicas=5")
    three = render(helm, "replicas=3", running(five))
    demand(three[NODES]["spec"]["template"] == five[NODES]["spec"]["template"], "scaling restarts the pods")
    # The pod at which a bad rollout stopped must not block the correction.
    corrected = render(helm, "config.log.level=warn", running(three, unready=2))
    hooks = [one["Job/coterie-scale-down"]["metadata"]["annotations"]["helm.sh/hook"] for one in (three, corrected)]
    demand(hooks == ["pre-rollback,pre-upgrade", "pre-rollback"], f"the scale-down Job runs at {hooks}")
    retained = running(five) | running(three)
    retained = {key: one for key, one in retained.items() if key not in ("Pod/coterie-3", "Pod/coterie-4")}
    for values, live, rejoins in (
        ("replicas=5", retained, ["--rejoin=coterie-3,coterie-4"]),
        ("replicas=3", retained, []),
        ("replicas=5", running(three), []),
        ("replicas=5,config.membership.auto_join=false", retained, []),
    ):
        jobs = [one for key, one in render(helm, values, live).items() if key.startswith("Job/coterie-scale-up-")]
        named = [job["spec"]["template"]["spec"]["containers"][0]["args"][1] for job in jobs]
        demand(named == rejoins, f"with {values}, the scale-up Job has {named}")
    for restarts in "config.log.level=warn", "podLabels.team=db":
        refuses(helm, restarts, ["coterie-0 is unready"], running(three, unready=0))
    refuses(helm, "storage.size=30Gi", ["Enlarge the volumes"], running(three))
    refuses(helm, "config.cluster.name=other", ["must stay coterie"], uninstalled(three))
    refuses(helm, "replicas=3", ["replicas=5"], uninstalled(five))


def init_command(job: Object, live: Objects) -> list[str]:
    """The arguments that the Job's container gets, if it starts beside these objects."""
    (container,) = job["spec"]["template"]["spec"]["containers"]
    (source,) = (one["valueFrom"]["configMapKeyRef"] for one in container["env"] if one["name"] == "FLAG")
    flag = live[f"ConfigMap/{source['name']}"]["data"][source["key"]]
    return [argument.replace("$(FLAG)", flag) for argument in container["args"]]


def check_init(helm: str) -> None:
    """Only a first install creates a cluster."""
    address = "--addr=coterie-0.coterie-gossip.coterie.svc"
    for mode in "off", "enforced":
        first = render(helm, f"security.mode={mode}", {})
        command = init_command(first[INIT], first)
        demand(command == ["init", "--timeout=1h", f"{address}:7400"], f"a first install runs {command}")
        has_token = "COTERIE_TOKEN_FILE" in variables(template_of(first[INIT])["spec"])
        demand(has_token == (mode == "enforced"), f"init has the wrong credentials in the mode {mode}")
    demand("annotations" not in first[INIT]["metadata"], "as a hook, init would deadlock with --wait")
    demand(INIT not in render(helm, ""), "init runs whenever Argo CD syncs")
    kept = uninstalled(first)
    for situation, live in {
        "an upgrade": running(first),
        "an upgrade without volumes": first,
        "a reinstall": kept,
        "a reinstall over one volume": {key: one for key, one in kept.items() if not re.search("-[01]$", key)},
    }.items():
        later = render(helm, "", live)
        demand(INIT not in later, f"{situation} runs init")
        hooks = later["ConfigMap/coterie-init"]["metadata"]["annotations"]["helm.sh/hook"]
        disarmed = hooks == "pre-install,pre-upgrade" and "--help" in init_command(first[INIT], later)
        demand(disarmed, f"a rollback after {situation} runs init")
    locked = render(helm, "", {"ConfigMap/coterie-restore": {"data": {"COTERIE_ADDR": "127.0.0.1:7410"}}})
    demand(f"{address}:7410" in init_command(locked[INIT], locked), "init misses the nodes during a restore")
    for objects, port in (first, 7400), (locked, 7410):
        policies = [one for one in objects.values() if one["kind"] == "NetworkPolicy"]
        job, node = (Pod(key, "coterie", template_of(objects[key])["metadata"]["labels"], {}) for key in (INIT, NODES))
        ends = ("Egress", job, node), ("Ingress", node, job)
        is_open = all(lets(policies, *end, "client", {"client": (port, "TCP")}) for end in ends)
        demand(is_open, f"the NetworkPolicies keep init from port {port}")


def security_mode(objects: Objects) -> str:
    """The mode that the nodes get, which must agree with their ports and with what the chart records."""
    template = objects[NODES]["spec"]["template"]
    mode: str = variables(template["spec"]).get("COTERIE__SECURITY__MODE", "off")
    insecure = tomllib.loads(template["metadata"]["annotations"]["coterie/config"])["listen"]["insecure"]
    recorded = objects[STATE]["data"]["securityMode"]
    demand((recorded, insecure) == (mode, mode != "enforced"), f"{mode} is recorded as {recorded}, insecure={insecure}")
    return mode


def check_security_modes(helm: str) -> None:
    """Without a choice, a new cluster is enforced, and an existing one keeps its mode."""
    demand(security_mode(render(helm, "", {})) == "enforced", "a new install is not enforced")
    installs = {mode: render(helm, f"security.mode={mode}") for mode in ("off", "permissive", "enforced")}
    for mode, objects in installs.items():
        live = running(objects)
        for situation, found in {
            "an upgrade": live,
            "a reinstall": uninstalled(objects),
            "an upgrade without the StatefulSet": {key: one for key, one in live.items() if key != NODES},
            "an upgrade without volumes": objects,
        }.items():
            demand(security_mode(render(helm, "", found)) == mode, f"{situation} does not keep the mode {mode}")
    kept = uninstalled(installs["off"])
    demand(security_mode(render(helm, "", {STATE: kept.pop(STATE)})) == "enforced", "new volumes inherit the mode")
    refuses(helm, "", ["Set security.mode", "data-coterie-*"], kept)
    refuses(helm, "security.mode=enforced", ["permissive"], running(installs["off"]))
    for live in running(installs["enforced"]), uninstalled(installs["enforced"]):
        for off in "off", "false":
            refuses(helm, f"security.mode={off}", ["permissive"], live)
    refuses(helm, "service.type=LoadBalancer", ["service.allowUnauthenticated"], running(installs["off"]))


def check_exposure(helm: str) -> None:
    refuses(helm, "security.mode=", ["Set security.mode", "cannot look at the cluster"])
    for kind in "NodePort", "LoadBalancer":
        render(helm, f"service.type={kind}")
        for mode in "off", "permissive":
            refuses(helm, f"service.type={kind},security.mode={mode}", ["service.allowUnauthenticated"])
    render(helm, "service.type=LoadBalancer,security.mode=off,service.allowUnauthenticated=true")


def check_hosts(helm: str) -> None:
    """Without a choice, each node needs a host of its own, unless that could leave an existing pod Pending."""
    required, preferred = render(helm, ""), render(helm, "antiAffinity=preferred")
    # As version 0.1.5 recorded it.
    del preferred[STATE]["data"]["antiAffinity"]
    for situation, live, expected in (
        ("a new install", {}, "required"),
        ("an upgrade on three hosts", running(preferred), "required"),
        ("an upgrade on two hosts", running(preferred, hosts=2), "preferred"),
        ("a reinstall after preferred", uninstalled(preferred), "preferred"),
        ("a reinstall after required", uninstalled(required), "required"),
    ):
        (found,) = template_of(render(helm, "", live)[NODES])["spec"]["affinity"]["podAntiAffinity"]
        demand(found.startswith(expected), f"{situation} has {found}")
    refuses(helm, "antiAffinity=required", ["share hosts (h0, h1, h0)"], running(preferred, hosts=2))


def check_secrets(helm: str) -> None:
    def secrets(objects: Objects) -> dict[str, bytes]:
        return {
            f"{one['metadata']['name']}/{key}": base64.b64decode(value)
            for one in objects.values()
            if one["kind"] == "Secret"
            for key, value in one["data"].items()
        }

    values = "security.users.shop={read:orders/}"
    first = render(helm, values)
    files, token = secrets(first), "coterie-token-shop/token"
    for name, roles in ("shop", ["read:orders/"]), ("app", ["read", "write"]):
        user = tomllib.loads(files["coterie-security/access.toml"].decode())["users"][name]
        digest = hashlib.sha256(files[f"coterie-token-{name}/token"]).hexdigest()
        demand(user == {"roles": roles, "tokens": [f"sha256:{digest}"]}, f"wrong user {name}: {user}")
    demand("Secret/coterie-token-app" not in render(helm, "security.users.app="), "the user app cannot be removed")
    # Values that are left out neither revoke a token nor widen its roles.
    refuses(helm, "", ["the user shop"], uninstalled(first))
    refuses(helm, "", ["the user app"], running(render(helm, "security.users.app={read}")))
    hosts = first["Secret/coterie-tls"]["metadata"]["annotations"]["coterie/hosts"].split(",")
    demand(set(hosts) >= certificate_hosts(), f"the certificate has fewer names than the manual's: {hosts}")
    # Keys that were made without a cluster must not replace others.
    for objects, expected in (first, True), (render(helm, values, {"ConfigMap/other": {}}), None):
        found = {one.get("immutable") for one in objects.values() if one["kind"] == "Secret"}
        demand(found == {expected}, f"the Secrets' immutable fields are {found}, not {expected}")
    demand(secrets(render(helm, values, uninstalled(first))) == files, "a reinstall changes a secret")
    revoked = first | render(helm, "security.users.shop=", running(first))
    last = secrets(render(helm, values + ",security.hosts={db.example.org}", running(revoked)))
    changed = {name for name in files if last[name] != files[name]}
    renewed = {token, "coterie-security/access.toml", "coterie-tls/tls.crt", "coterie-tls/tls.key"}
    demand(changed == renewed, f"adding a host and a revoked user changes {sorted(changed)}")


def main(rendered: str, *helms: str) -> None:
    with ThreadPoolExecutor(4) as pool:
        checks = [pool.submit(check, helms[-1]) for check in (check_values, check_target_ports, check_redis_ports)]
        checks += [pool.submit(check, helm) for check in (check_platform_values, check_exposure) for helm in helms]
        # With --dry-run=server, Helm 4 needs more of an API server than the mock offers.
        if subprocess.check_output([helms[0], "version", "--short"]).startswith(b"v3."):
            with_cluster = check_secrets, check_upgrades, check_security_modes, check_hosts, check_init
            checks += [pool.submit(check, helms[0]) for check in with_cluster]
        else:
            print("NOT TESTED: the chart's upgrades (needs Helm 3)")
        checks += [pool.submit(compare, helm, Path(rendered, f"{name}.yaml")) for helm in helms for name in EQUIVALENTS]
        try:
            for check in checks:
                check.result()
        except Wrong as wrong:
            sys.exit(f"wrong chart: {wrong}")
    print("checked: k8s/chart with", ", ".join(helms))


if __name__ == "__main__":
    main(*sys.argv[1:])
