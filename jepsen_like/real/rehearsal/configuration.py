"""The deployment's configuration files, which are the manual's examples with local addresses and paths."""

import json
import re
import tomllib
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Literal, TypeAlias

from raftlog.cli.commands.develop.docs import find_page
from raftlog.server.access.caller import fingerprint

Port: TypeAlias = Literal["grpc", "direct", "http", "kafka", "blobs"]
"""A port of a node. `blobs` is the front end of the state machine of that name."""
HOST = "127.0.0.1"
SCRATCH = "scratch"
"""The topic that disturbances write to. They also use the first state machine, `kv`, which no load checks."""
STORE = "store"
"""The name of the sharded key-value store."""
CELLS = "cells"
"""The name of the user's state machine that is split."""
CERTIFICATES = ("ops", "app", "intruder", "guest")
"""The clients that have certificates. `access_list` assigns their roles."""
TOKENS = ("app", "intruder", "reader")
"""The clients that have tokens."""

_NGINX_MAIN = """\
daemon off;
worker_processes 1;
worker_shutdown_timeout 10s;
pid nginx.pid;
error_log stderr warn;
events {{}}
http {{
access_log off;
client_body_temp_path body;
proxy_temp_path proxy;
fastcgi_temp_path fastcgi;
scgi_temp_path scgi;
uwsgi_temp_path uwsgi;

# A host may compress every response, which the site has to override.
gzip on;
gzip_types *;
gzip_min_length 0;

{site}}}
"""
"""The main file around the guide's site. Relative paths replace all paths that are compiled into nginx."""


def node_config(name: str, ports: Mapping[Port, int], cluster: Sequence[str], *, tls: bool = True) -> str:
    """Return the guide's `node.toml` for one node, with roles, a direct port and the further state machines."""
    settings = tomllib.loads(_example("3-configure-the-nodes", "toml"))
    settings |= {
        "name": name,
        "data-dir": name,
        "listen": f"{HOST}:{ports['grpc']}",
        "http": f"{HOST}:{ports['http']}",
        "cluster": cluster,
        "tls-ca": "certs/ca.pem",
        "tls-cert": f"certs/{name}.pem",
        "tls-key": f"certs/{name}.key",
        "access": "access.toml",
        "direct-port": ports["direct"],
        "machine": [settings["machine"], "sql", "topics", "blobs=blobs:Blobs", f"{CELLS}=cells:Cells"],
        "front-end": f"{HOST}:{ports['kafka']}",
        "machine-front-end": [f"blobs={HOST}:{ports['blobs']}"],
        # At the rehearsal's pace, the defaults would take no snapshot and compact no log for an hour.
        "snapshot-entries": 1000,
        "keep-entries": 500,
    }
    if len(cluster) == 1:  # a single address alone only finds a running cluster
        settings["initial-size"] = 1
    if not tls:
        settings = {key: value for key, value in settings.items() if not key.startswith(("tls-", "access"))}
    return "".join(f"{key} = {json.dumps(value)}\n" for key, value in settings.items())


def access_list(tokens: Mapping[str, str]) -> str:
    """Return `access.toml`. The intruder can write only where no load checks, and the guest has no role."""
    roles = {
        "admin": ["ops"],
        "write": ["app"],
        "read": ["intruder", "reader"],
        "write:kv": ["intruder"],
        "write:blobs": ["intruder"],
        f"write:topics/{SCRATCH}": ["intruder"],
    }
    return "\n".join(
        f'["{role}"]\n'
        f"names = {json.dumps([name for name in names if name in CERTIFICATES])}\n"
        f"tokens = {json.dumps([fingerprint(tokens[name]) for name in names if name in TOKENS])}\n"
        for role, names in roles.items()
    )


def nginx_config(port: int, upstream_ports: Sequence[int], certificates: Path) -> str:
    """Return a complete configuration of nginx, with the guide's site on a loopback port."""
    site = _example("put-http-behind-a-proxy", "nginx")
    replacements = {
        "listen 443": f"listen {HOST}:{port}",
        **{f"10.0.0.{n}:7080": f"{HOST}:{upstream}" for n, upstream in enumerate(upstream_ports, 1)},
        "/etc/nginx/proxy.pem": json.dumps(f"{certificates}/proxy.pem", ensure_ascii=False),
        "/etc/nginx/proxy.key": json.dumps(f"{certificates}/proxy.key", ensure_ascii=False),
        "/etc/raftlog/ca.pem": json.dumps(f"{certificates}/ca.pem", ensure_ascii=False),
    }
    for example, local in replacements.items():
        assert example in site, f"the guide's proxy configuration no longer has {example}"
        site = site.replace(example, local)
    for address in re.findall(r"^\s*(?:listen|server) +([^\s{]+)", site, re.MULTILINE):
        assert address.startswith(f"{HOST}:"), f"the proxy would use {address}, which is not on loopback"
    return _NGINX_MAIN.format(site=site)


def _example(section: str, language: str) -> str:
    """Return the first code block of a language in a section of the deployment guide."""
    block = re.search(
        rf"^```{language}\n(.*?)^```", find_page("deployment").read(section), re.MULTILINE | re.DOTALL
    )
    assert block is not None, f"the section {section} of the deployment guide has no {language} block"
    return block[1]
