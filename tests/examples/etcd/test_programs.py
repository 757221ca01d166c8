"""Programs that were written for etcd run on the example while its leaders are killed. All listen on loopback."""

import http.client
import json
import os
import socket
import subprocess
from contextlib import closing, suppress
from pathlib import Path

import pytest
from raft_etcd.machine import Etcd

from raftlog.client.cluster_file import free_ports
from tests.examples.etcd.clients import needs, running
from tests.support.polling import wait_until

pytestmark = [pytest.mark.accept, pytest.mark.real, pytest.mark.raft_cluster(machine=Etcd), needs("etcdctl")]


def eventually(*command, stdin=""):
    """Repeat a command until it succeeds, and return its output."""

    def attempt():
        done = subprocess.run(
            command, input=stdin, stdout=subprocess.PIPE, text=True, timeout=120, check=False
        )
        return done.returncode == 0 and done

    return wait_until(attempt, 120, what=" ".join(command), interval=1).stdout


def etcdctl(cluster, *words, stdin=""):
    return eventually("etcdctl", f"--endpoints={','.join(cluster.front_ends)}", *words, stdin=stdin)


def failovers(cluster):
    """Yield 1, 2 and 3, each after killing the current leader."""
    for number in (1, 2, 3):
        cluster.kill("leader")
        yield number
        cluster.heal()


def test_etcdctl(raft_cluster, tmp_path):
    endpoints, log = raft_cluster.front_ends, tmp_path / "watch.log"
    wait_until(lambda: all(each in etcdctl(raft_cluster, "member", "list") for each in endpoints))
    assert etcdctl(raft_cluster, "endpoint", "status", "--cluster").count("true") == 1
    etcdctl(raft_cluster, "endpoint", "health")
    lease = etcdctl(raft_cluster, "lease", "grant", "600").split()[1]
    with running(log, "etcdctl", f"--endpoints={','.join(endpoints)}", "watch", "--rev=1", "--prefix", "k"):
        for number in failovers(raft_cluster):
            etcdctl(
                raft_cluster, "txn", stdin=f'ver("k{number}") = "0"\n\nput k{number} v --lease={lease}\n\n\n'
            )
            assert "TTL(600)" in etcdctl(raft_cluster, "lease", "keep-alive", "--once", lease)
            assert etcdctl(raft_cluster, "lock", "mutex", "echo", "held") == "held\n"
        etcdctl(raft_cluster, "lease", "revoke", lease)
        wait_until(lambda: "DELETE\nk3" in log.read_text())
    assert " ".join(log.read_text().split()) == "PUT k1 v PUT k2 v PUT k3 v DELETE k1 DELETE k2 DELETE k3"
    raft_cluster.check()


@pytest.mark.skipif("AETCD_SOURCE" not in os.environ, reason="needs AETCD_SOURCE: see the example's README")
def test_the_tests_of_aetcd(raft_cluster):
    source = Path(os.environ["AETCD_SOURCE"])
    command = [source / ".venv/bin/python", "-m", "pytest", "-q", "--tb=short"]
    command += [f"tests/integration/test_{name}.py" for name in ("kv", "watch", "lease", "lock")]
    command += ["-k", "not serializable"]  # that test looks for etcd's processes by name, and stops them
    raft_cluster.kill(leader := raft_cluster.leader())
    etcdctl(raft_cluster, "get", "a")
    survivor = raft_cluster.front_ends[1 if leader == "n1" else 0]
    environment = {"PATH": os.environ["PATH"], "TEST_ETCD_HTTP_URL": f"http://{survivor}"}
    assert subprocess.run(command, cwd=source, env=environment, timeout=500, check=False).returncode == 0


@needs("coredns")
def test_coredns(raft_cluster, tmp_path):
    [port], urls = free_ports(1), " ".join(f"http://{each}" for each in raft_cluster.front_ends)
    (tmp_path / "Corefile").write_text(
        f"example.test:{port} {{\nbind 127.0.0.1\netcd {{\nendpoint {urls}\n}}\n}}\n"
    )

    def resolve():
        header, question = b"\0\1\0\0\0\1" + bytes(6), b"\3web\7example\4test\0\0\1\0\1"
        with socket.socket(type=socket.SOCK_DGRAM) as udp, suppress(OSError):
            udp.settimeout(2)
            udp.sendto(header + question, ("127.0.0.1", port))
            return socket.inet_ntoa(udp.recv(512)[-4:])

    with running(tmp_path / "coredns.log", "coredns"):
        for number in failovers(raft_cluster):
            host = f"127.0.0.{number}"
            etcdctl(raft_cluster, "put", "/skydns/test/example/web", json.dumps({"host": host}))
            wait_until(lambda host=host: resolve() == host)
    raft_cluster.check()


@needs("traefik")
def test_traefik(raft_cluster, tmp_path):
    [port] = free_ports(1)
    flags = (
        "--global.checknewversion=false --global.sendanonymoususage=false --ping.manualrouting=true "
        f"--ping.entrypoint=web --entrypoints.web.address=127.0.0.1:{port} "
        f"--providers.etcd.endpoints={','.join(raft_cluster.front_ends)}"
    )

    def status(path):
        with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=60)) as web, suppress(OSError):
            web.request("GET", f"/{path}")
            return web.getresponse().status

    def route(path):
        etcdctl(raft_cluster, "put", "traefik/http/routers/a/rule", f"Path(`/{path}`)")
        wait_until(lambda: status(path) == 200)

    etcdctl(raft_cluster, "put", "traefik/http/routers/a/service", "ping@internal")
    with running(tmp_path / "traefik.log", "traefik", *flags.split()):
        route(0)
        for number in failovers(raft_cluster):
            route(number)
            assert status(number - 1) == 404
    raft_cluster.check()


@needs("kube-apiserver", "kubectl", "openssl")
def test_kubernetes(raft_cluster, tmp_path):
    [port], urls = free_ports(1), ",".join(f"http://{each}" for each in raft_cluster.front_ends)
    eventually("openssl", "genrsa", "-out", f"{tmp_path}/sa.key", "2048")
    (tmp_path / "tokens.csv").write_text("test,admin,1,system:masters\n")
    flags = (
        f"--etcd-servers={urls} --bind-address=127.0.0.1 --advertise-address=127.0.0.1 --secure-port={port} "
        "--endpoint-reconciler-type=none --cert-dir=certs --token-auth-file=tokens.csv "
        "--service-cluster-ip-range=10.0.0.0/24 --service-account-issuer=https://localhost "
        "--service-account-key-file=sa.key --service-account-signing-key-file=sa.key --etcd-compaction-interval=10s"
    )
    kubectl = ["kubectl", f"--kubeconfig={os.devnull}", f"--server=https://127.0.0.1:{port}", "--token=test"]
    kubectl += [f"--certificate-authority={tmp_path}/certs/apiserver.crt", f"--cache-dir={tmp_path}/cache"]
    log, names = tmp_path / "watch.log", [f"configmap/c{number}" for number in range(4)]

    def create(number):
        manifest = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": f"c{number}"}}
        eventually(*kubectl, "apply", "--validate=false", "-f-", stdin=json.dumps(manifest))
        wait_until(lambda: names[number] in log.read_text(), 120)

    with running(tmp_path / "apiserver.log", "kube-apiserver", *flags.split()):
        assert eventually(*kubectl, "get", "--raw=/readyz") == "ok"
        with running(log, *kubectl, "get", "configmaps", "--watch", "-oname"):
            create(0)
            for number in failovers(raft_cluster):
                create(number)
        assert log.read_text().split() == names
        with raft_cluster.client() as client:
            wait_until(lambda: client.call(Etcd.changes_from, 2**62).compacted > 0, interval=1)
        assert eventually(*kubectl, "get", "configmaps", "--chunk-size=2", "-oname").split() == names
        eventually(*kubectl, "label", names[0], "stale=yes")
        eventually(*kubectl, "delete", "configmaps", "--selector=stale=yes")
        assert eventually(*kubectl, "get", "configmaps", "-oname").split() == names[1:]
    raft_cluster.check()
