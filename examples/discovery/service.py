"""A web service that is listed for as long as it lives, and whose greeting is a feature flag.

python service.py NAME [PORT]
"""

import os
import sys
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from raftlog import BlockingClient, CallError
from statemachines.kv import KeyValue, Put
from statemachines.kv.live_copy import BlockingLiveCopy

NODES = os.environ.get("RAFTLOG_NODES", "demo")  # addresses with commas, or a cluster's directory
TTL_SECONDS = int(os.environ.get("TTL_SECONDS", "10"))

client = BlockingClient(NODES, session_ttl=TTL_SECONDS)
flags = BlockingLiveCopy(client, "shop/flags/")


class Greeter(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        greeting = flags.get("shop/flags/greeting", b"hello")  # a dict lookup, even while the cluster is down
        self.send_response(200)
        self.send_header("Content-Type", "text/plain; charset=utf-8")
        self.end_headers()
        self.wfile.write(greeting + b"\n")


def stay_listed(key: str, url: str) -> None:
    """Bind a key to the client's session, and do so again if a long pause or partition has ended the session."""
    while True:
        try:
            stored = client.call(KeyValue.get, key)
            if stored is None or stored.value != url.encode():
                client.call(KeyValue.put_many, [Put(key, url.encode(), session=True)])
                print(f"{key} is listed as {url} until Ctrl-C", flush=True)
        except CallError as error:
            print("will retry:", error, file=sys.stderr)
        time.sleep(TTL_SECONDS / 5)


def main(name: str, port: str = "0") -> None:
    with client, flags, ThreadingHTTPServer(("127.0.0.1", int(port)), Greeter) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        stay_listed(f"shop/services/{name}", f"http://127.0.0.1:{server.server_port}")


if __name__ == "__main__":
    if len(sys.argv) not in (2, 3):
        sys.exit(__doc__)
    try:
        main(*sys.argv[1:])
    except KeyboardInterrupt:
        raise SystemExit(130) from None  # closing the client has removed the key
