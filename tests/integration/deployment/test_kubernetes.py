"""The manifest against a real API server, and its pods as processes. The tests play the kubelet and the controllers."""

import json
import re
import shutil
from collections.abc import Iterable

import pytest
import yaml

from tests.docs.pages import blocks
from tests.integration.deployment.sandbox import Sandbox, require
from tests.support import ROOT
from tests.support.polling import wait_until

pytestmark = [pytest.mark.accept, pytest.mark.real, pytest.mark.linux]

MANIFEST = ROOT / "docs/deploy/kubernetes.yaml"
STATEFUL_SET = next(
    each for each in yaml.safe_load_all(MANIFEST.read_text()) if each["kind"] == "StatefulSet"
)
TEMPLATE = STATEFUL_SET["spec"]["template"]
(CONTAINER,) = TEMPLATE["spec"]["containers"]
NAMESPACE = "shop"
SERVICE = f"raftlog.{NAMESPACE}.svc"
KUBECTL = "kubectl --kubeconfig /data/kubeconfig"
# Like the kubelet, this presents no certificate and verifies none.
FETCH = """import ssl, sys, urllib.request
print(urllib.request.urlopen(sys.argv[1], context=ssl._create_unverified_context(), timeout=5).read().decode())"""

VISITS = """import os
from raftlog import Machine, command

class Visits(Machine):
    releases: tuple[str, ...] = ()

    @command
    def visit(self) -> tuple[str, ...]:
        self.releases += (os.environ["RAFTLOG_" + "RELEASE"],)
        return self.releases
"""


class Pods:
    """The StatefulSet's pods in the namespace `shop`, with the certificates that the guide creates."""

    def __init__(self, sandbox: Sandbox) -> None:
        self._sandbox = sandbox
        self.revision = "raftlog-1a"
        """The hash of the pod template, with which the controller labels new pods."""
        steps = blocks("deployment#on-kubernetes", "sh")[0].replace("=default", f"={NAMESPACE}").splitlines()
        sandbox.run("", ["sh", "-ec", "\n".join(steps[:2])])
        for name in ("ca.pem", "raftlog.pem", "raftlog.key"):
            shutil.copy(sandbox.home("") / "tls" / name, sandbox.directory / "tls")

    def start(self, numbers: Iterable[int]) -> None:
        """Start pods together, and wait until all are ready."""
        pods = [f"raftlog-{number}" for number in numbers]
        for pod in pods:
            env = self._environment(pod)
            command = ["raftlog", *(_expand(word, env) for word in CONTAINER["args"])]
            self._sandbox.start(pod, [f"{pod}.{SERVICE}", SERVICE], command, env)
        for pod in pods:
            wait_until(lambda pod=pod: self.has_started(pod), 120, what=f"{pod} has started", interval=0.5)
            wait_until(
                lambda pod=pod: self.probe(pod, "readinessProbe"), 120, what=f"{pod} is ready", interval=0.5
            )
            assert self.probe(pod, "livenessProbe")

    def delete(self, number: int, *, wipe: bool = False) -> None:
        pod = f"raftlog-{number}"
        hook = CONTAINER["lifecycle"]["preStop"]["exec"]["command"]
        assert self._sandbox.run(pod, hook, self._environment(pod)).stderr == ""
        assert self._sandbox.stop(pod, wipe=wipe) == 0

    def has_started(self, pod: str) -> bool:
        command = CONTAINER["startupProbe"]["exec"]["command"]
        return self._sandbox.run(pod, command, self._environment(pod), check=False).returncode == 0

    def probe(self, pod: str, name: str) -> bool:
        assert self._sandbox.processes[pod].poll() is None, self._sandbox.log(pod)
        get = CONTAINER[name]["httpGet"]
        port = next(port["containerPort"] for port in CONTAINER["ports"] if port["name"] == get["port"])
        url = f"{get['scheme'].lower()}://{self._sandbox.ips[pod]}:{port}{get['path']}"
        return self._sandbox.run("", ["python", "-c", FETCH, url], check=False).returncode == 0

    def raftlog(self, words: str) -> str:
        """Run a command as a client outside the namespace, which knows only the service's name."""
        tls = "--tls-ca tls/ca.pem --tls-cert tls/operator.pem --tls-key tls/operator.key"
        return self._sandbox.run(
            "", f"raftlog {words} --node {SERVICE}:7001 --timeout 60 {tls}"
        ).stdout.strip()

    def _environment(self, pod: str) -> dict[str, str]:
        fields, env = {"metadata.name": pod, "metadata.namespace": NAMESPACE}, {}
        fields["metadata.labels['controller-revision-hash']"] = self.revision
        for variable in CONTAINER["env"]:
            path = variable.get("valueFrom", {}).get("fieldRef", {}).get("fieldPath")
            env[variable["name"]] = fields[path] if path else _expand(variable["value"], env)
        return env


def _expand(text: str, env: dict[str, str]) -> str:
    return re.sub(r"\$\((\w+)\)", lambda name: env[name[1]], text)


def start_api_server(sandbox: Sandbox) -> None:
    require("etcd", "kube-apiserver", "kubectl", "openssl")
    home = sandbox.home("")
    (home / "tokens.csv").write_text("test,admin,1,system:masters\n")
    cluster = {"server": "https://127.0.0.1:6443", "certificate-authority": "/data/certs/apiserver.crt"}
    config = {
        "apiVersion": "v1",
        "kind": "Config",
        "current-context": "test",
        "clusters": [{"name": "test", "cluster": cluster}],
        "users": [{"name": "test", "user": {"token": "test"}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
    }
    (home / "kubeconfig").write_text(json.dumps(config))
    sandbox.run("", "openssl genrsa -out sa.key 2048")
    sandbox.spawn("", ["etcd", "--data-dir=etcd"])  # listens on the sandbox's loopback
    flags = """--etcd-servers=http://127.0.0.1:2379 --bind-address=127.0.0.1 --advertise-address=127.0.0.1
        --endpoint-reconciler-type=none --cert-dir=/data/certs --token-auth-file=tokens.csv
        --service-cluster-ip-range=10.0.0.0/24 --service-account-issuer=https://localhost
        --service-account-key-file=sa.key --service-account-signing-key-file=sa.key"""
    sandbox.spawn("", ["kube-apiserver", *flags.split()])
    wait_until(
        lambda: not sandbox.run("", f"{KUBECTL} get --raw /readyz", check=False).returncode, 120, interval=1
    )
    sandbox.run("", f"{KUBECTL} create namespace {NAMESPACE}")
    sandbox.run("", f"{KUBECTL} label namespace {NAMESPACE} pod-security.kubernetes.io/enforce=restricted")
    sandbox.run("", f"{KUBECTL} -n {NAMESPACE} create serviceaccount default")


def test_the_api_server_accepts_the_manifest_in_any_namespace(sandbox: Sandbox) -> None:
    start_api_server(sandbox)
    apply = f"{KUBECTL} apply --server-side --validate=strict --warnings-as-errors"
    for namespace in ("default", NAMESPACE):
        assert sandbox.run("", f"{apply} -n {namespace} -f {MANIFEST}").stdout.count("applied") == 3
    (sandbox.home("") / "typo.yaml").write_text(
        MANIFEST.read_text().replace("minReadySeconds", "minReadySecs")
    )
    assert "minReadySecs" in sandbox.run("", f"{apply} -f typo.yaml", check=False).stderr


def test_prometheus_finds_and_scrapes_the_pods(sandbox: Sandbox) -> None:
    require("prometheus")
    start_api_server(sandbox)
    Pods(sandbox).start(range(3))
    home = sandbox.home("")
    for name, ip in sandbox.ips.items():
        volumes = [*TEMPLATE["spec"]["volumes"], {"name": "data", "emptyDir": {}}]
        pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {**TEMPLATE["metadata"], "name": name}}
        (home / "pod.json").write_text(json.dumps({**pod, "spec": {**TEMPLATE["spec"], "volumes": volumes}}))
        sandbox.run("", f"{KUBECTL} -n {NAMESPACE} create -f pod.json")
        status = json.dumps({"status": {"podIP": ip, "podIPs": [{"ip": ip}]}})
        sandbox.run("", f"{KUBECTL} -n {NAMESPACE} patch pod {name} --subresource=status -p '{status}'")
    job = MANIFEST.with_name("prometheus-kubernetes.yml").read_text()
    config = yaml.safe_load(job.replace("default", NAMESPACE))
    config["global"] = {"scrape_interval": "3s", "evaluation_interval": "3s"}
    config["scrape_configs"][0]["kubernetes_sd_configs"][0]["kubeconfig_file"] = "/data/kubeconfig"
    (home / "tls/prometheus.yml").write_text(yaml.safe_dump(config))
    shutil.copy(ROOT / "raftlog/server/http/monitoring/alerts.yml", home / "tls")
    if "debian" in sandbox.run("", "sh -c 'prometheus --version 2>&1'").stdout:
        pytest.skip("Debian builds Prometheus without discovery for Kubernetes: install another build")
    sandbox.spawn(
        "", ["prometheus", "--config.file=tls/prometheus.yml", "--web.listen-address=127.0.0.1:9090"]
    )

    def labels(query: str, label: str) -> list[str]:
        url = f"http://127.0.0.1:9090/api/v1/query?query={query}"
        done = sandbox.run("", ["python", "-c", FETCH, url], check=False)
        rows = [] if done.returncode else json.loads(done.stdout)["data"]["result"]
        return sorted(row["metric"].get(label, "") for row in rows)

    wait_until(lambda: labels("raftlog_ready==1", "instance") == sorted(sandbox.ips), 90, interval=1)
    for name in ("raftlog-1", "raftlog-2"):
        sandbox.stop(name, kill=True)
    wait_until(
        lambda: {"RaftlogNodeDown", "RaftlogNoLeader"} <= set(labels("ALERTS", "alertname")), 90, interval=1
    )


def test_pods_are_updated_and_lose_their_volumes(sandbox: Sandbox) -> None:
    pods = Pods(sandbox)
    pods.start(range(3))
    pods.raftlog("machine add store=kv --shards 4")
    pods.raftlog("kv put greeting hello --machine store")
    for wipe in (False, True):
        for number in (2, 1, 0):
            pods.delete(number, wipe=wipe)
            pods.start([number])
    assert pods.raftlog("kv get greeting --machine store") == "hello"


def test_a_new_pod_template_is_a_release(sandbox: Sandbox) -> None:
    for number in range(3):
        (sandbox.home(f"raftlog-{number}") / "visits.py").write_text(VISITS)
    pods = Pods(sandbox)
    pods.start(range(3))
    pods.raftlog("machine add visits:Visits")
    visit = "call visit --machine visits --idempotency-key"  # without a key, an election can fail the call
    assert json.loads(pods.raftlog(f"{visit} first")) == ["raftlog-1a"]
    pods.revision = "raftlog-2b"
    for number in (2, 1, 0):
        pods.delete(number)
        pods.start([number])
    assert json.loads(pods.raftlog(f"{visit} second")) == ["raftlog-1a", "raftlog-2b"]


def test_a_ready_pod_holds_up_an_update_while_the_next_pod_is_needed(sandbox: Sandbox) -> None:
    pods = Pods(sandbox)
    pods.start(range(3))
    sandbox.stop("raftlog-0", kill=True)
    wait_until(lambda: pods.probe("raftlog-2", "readinessProbe"), 120, interval=0.5)
    assert not pods.has_started("raftlog-2")


def test_pods_are_added_stopped_together_and_removed(sandbox: Sandbox) -> None:
    pods = Pods(sandbox)
    pods.start(range(3))
    pods.raftlog("kv put greeting hello")
    pods.start([3, 4])
    pods.raftlog("may-stop raftlog-0 raftlog-1 --wait 60")  # only five voters can spare two
    for name in list(sandbox.processes):
        sandbox.stop(name, kill=True)
    pods.start(range(5))
    assert pods.raftlog("kv get greeting") == "hello"
    pods.raftlog("member remove raftlog-4")
    sandbox.stop("raftlog-4", wipe=True)
    assert "raftlog-4" not in pods.raftlog("member list")
