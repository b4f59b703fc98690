"""Checks which secrets each pod receives, and that the nodes' clients use TLS when the nodes do.

.ci/manifests runs k8s/secrets.sh on files that contain their own names, so the value of a Secret's
key says which file of the security directory it came from.
"""

import base64
import re
from pathlib import Path

from flows import demand, template_of

# The security mode of each rendered overlay.
MODES = {
    "k3d": "off",
    "prod": "enforced",
    "all": "off",
    "permissive": "permissive",
    "secure": "enforced",
    "all-secure": "enforced",
}
NODE_FILES = {"ca.crt", "tls.crt", "tls.key", "gossip.keys", "access.toml"}
NEVER_UPLOADED = {"private/ca.key", "clients/admin.token"}
MANUAL = Path(__file__).parent.parent / "docs/kubernetes.md"


def certificate_hosts():
    """The names that the manual tells users to put into the nodes' certificate."""
    lists = re.findall(r"--host '?([^\s']+)", MANUAL.read_text())
    return {host for hosts in lists for host in hosts.split(",")}


def variables(pod):
    return {one["name"]: one.get("value") for one in pod["containers"][0].get("env", [])}


def mounted_files(pod, secrets):
    """The origin of each file that Secrets put into the container, by its path."""
    files = {}
    volumes = {volume["name"]: volume for volume in pod["volumes"]}
    for mount in pod["containers"][0]["volumeMounts"]:
        projected = volumes.get(mount["name"], {}).get("projected")
        if not projected:
            continue
        demand("subPath" not in mount, "a subPath mount does not follow changes to its Secret")
        readable = projected["defaultMode"] == 0o440 and "fsGroup" in pod["securityContext"]
        demand(readable, f"{mount['name']} must have mode 0440, in a pod with an fsGroup")
        for source in (source["secret"] for source in projected["sources"]):
            secret = secrets[source["name"]]
            for item in source.get("items", [{"key": key, "path": key} for key in secret]):
                files[f"{mount['mountPath']}/{item['path']}"] = secret[item["key"]]
    return files


def check_client(pod, files, user, others):
    """The `coterie` command finds the CA and the user's token, and the pod has only `others` too."""
    env, token = variables(pod), f"clients/{user}.token"
    demand(files.get(env["COTERIE_CA_FILE"]) == "ca.crt", f"{user} does not get the CA")
    demand(files.get(env["COTERIE_TOKEN_FILE"]) == token, f"{user} does not get its token")
    extra = set(files.values()) - {"ca.crt", token} - others
    demand(not extra, f"the pod of {user} also gets {sorted(extra)}")


def check_nodes(pod, secrets, mode):
    env, files = variables(pod), mounted_files(pod, secrets)
    insecure = str(mode != "enforced").lower()
    demand(env["COTERIE__LISTEN__INSECURE"] == insecure, f"listen.insecure is not {insecure}")
    for name in sorted(NODE_FILES):
        path = f"{env['COTERIE__SECURITY__DIR']}/{name}"
        demand(files.get(path) == name, f"the nodes do not get {path}")
    check_client(pod, files, "kubectl", NODE_FILES)
    client = env["COTERIE__ADVERTISE__CLIENT"]
    for address in (client, *(env.get(f"COTERIE__ADVERTISE__{port}", client) for port in ("REDIS", "REDIS_CLUSTER"))):
        host = address.split(":")[0].replace("$(POD_NAME)", "*")
        host = host.replace("$(POD_NAMESPACE)", "coterie")
        demand(host in certificate_hosts(), f"the certificate is not valid for {host}")
    for name in ("startupProbe", "livenessProbe", "readinessProbe"):
        probe = pod["containers"][0][name]["httpGet"]
        demand("httpHeaders" not in probe, f"{name} must not depend on a credential")


def check_backup(pod, secrets):
    check_client(pod, mounted_files(pod, secrets), "backup", set())
    (address,) = (arg for arg in pod["containers"][0]["args"] if arg.startswith("--addr="))
    host = address.removeprefix("--addr=").split(":")[0]
    demand(host in certificate_hosts(), f"the certificate is not valid for {host}")


def check_scrape(endpoint, secrets):
    def origin(selector):
        return secrets[selector["name"]][selector["key"]]

    tls, token = endpoint["tlsConfig"], endpoint["authorization"]["credentials"]
    demand(endpoint["scheme"] == "https", "Prometheus scrapes in plaintext")
    demand(origin(tls["ca"]["secret"]) == "ca.crt", "Prometheus does not get the CA")
    demand(origin(token) == "clients/prometheus.token", "Prometheus does not get its token")
    host = tls["serverName"]
    demand(host in certificate_hosts(), f"the certificate is not valid for {host}")


def check(overlay, documents):
    def of_kind(kind):
        return [document for document in documents if document["kind"] == kind]

    (nodes,) = (template_of(document)["spec"] for document in of_kind("StatefulSet"))
    mode = variables(nodes).get("COTERIE__SECURITY__MODE", "off")
    demand(mode == MODES[overlay], f"security.mode is {mode}, not {MODES[overlay]}")
    if mode == "off":
        return
    secrets = {
        secret["metadata"]["name"]: {
            key: base64.b64decode(value).decode().strip() for key, value in secret["data"].items()
        }
        for secret in of_kind("Secret")
    }
    leaked = NEVER_UPLOADED & {file for secret in secrets.values() for file in secret.values()}
    demand(not leaked, f"a Secret contains {sorted(leaked)}")
    check_nodes(nodes, secrets, mode)
    expected = {"token": "clients/app.token", "ca.crt": "ca.crt"}
    demand(secrets["coterie-token-app"] == expected, "applications do not get their token and the CA")
    for cron_job in of_kind("CronJob"):
        check_backup(template_of(cron_job)["spec"], secrets)
    for monitor in of_kind("ServiceMonitor"):
        for endpoint in monitor["spec"]["endpoints"]:
            check_scrape(endpoint, secrets)
    for service in of_kind("Service"):
        if any(port["name"] == "client" for port in service["spec"]["ports"]):
            host = f"{service['metadata']['name']}.coterie.svc"
            demand(host in certificate_hosts(), f"the certificate is not valid for {host}")
    for port in (port for service in of_kind("Service") for port in service["spec"]["ports"]):
        if port["name"] in ("client", "admin"):
            demand(port["appProtocol"] == "https", f"the {port['name']} port is declared plaintext")
