"""Stands in for a cloud's pass-through load balancer, in the router's namespace of tests/deploy/kubernetes.sh.

It polls the `healthCheckNodePort` of each Service on every node, and changes its mind after two equal results. It spreads
new flows over the healthy nodes, and leaves established ones where they are.

The argument is a directory. Every ten seconds, the balancer fills the file `targets-NAMESPACE` in it with the healthy
nodes of that namespace's Service.
"""

import json
import ssl
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.request import ProxyHandler, HTTPSHandler, Request, build_opener

NODES = range(1, 5)
THRESHOLD = 2
CHECK_TIMEOUT = 2
DEFAULT_ADDRESSES = {"IPv4": "192.0.2.2", "IPv6": "2001:db8::2"}

work = Path(sys.argv[1])
token = (work / "tokens.csv").read_text().split(",")[0]
context = ssl.create_default_context(cafile=work / "certificates/apiserver.crt")
opener = build_opener(ProxyHandler({}), HTTPSHandler(context=context))


def api(path, patch=None):
    headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/merge-patch+json"}
    body = json.dumps(patch).encode() if patch else None
    request = Request(f"https://10.78.9.2:6443/api/v1/{path}", body, headers, method="PATCH" if patch else "GET")
    return json.load(opener.open(request, timeout=10))


def passes(node, port):
    try:
        opener.open(f"http://10.78.{node}.2:{port}/healthz", timeout=CHECK_TIMEOUT)
    except OSError:
        return False
    return True


class Balancer:
    """The load balancer of one Service."""

    def __init__(self, service):
        self.namespace = service["metadata"]["namespace"]
        self.port = service["spec"]["healthCheckNodePort"]
        self.addresses = []
        self.results = {node: [] for node in NODES}
        self.healthy = set()

    def assign_addresses(self, service):
        spec = service["spec"]
        addresses = [DEFAULT_ADDRESSES[family] for family in spec["ipFamilies"]]
        addresses[0] = spec.get("loadBalancerIP", addresses[0])
        if addresses != self.addresses:
            status = {"loadBalancer": {"ingress": [{"ip": address} for address in addresses]}}
            api(f"namespaces/{self.namespace}/services/{service['metadata']['name']}/status", {"status": status})
            self.addresses = addresses

    def check(self, node):
        self.results[node] = [passes(node, self.port), *self.results[node]][:THRESHOLD]
        if self.results[node] == [True] * THRESHOLD:
            self.healthy.add(node)
        elif self.results[node] == [False] * THRESHOLD:
            self.healthy.discard(node)

    def rules(self):
        nodes = ", ".join(f"{index} : {node}" for index, node in enumerate(sorted(self.healthy)))
        choice = f"ct state new ct mark set numgen inc mod {len(self.healthy)} map {{ {nodes} }}" if self.healthy else None
        for address in self.addresses:
            match = f"{'ip6' if ':' in address else 'ip'} daddr {address}"
            if choice:
                yield f"{match} {choice}"
            yield f"{match} meta mark set ct mark"


def route(balancers):
    """Sends packets with the mark N to node N."""
    rules = "\n".join(rule for balancer in balancers for rule in balancer.rules())
    table = f"table inet balancer {{ chain choose {{ type filter hook prerouting priority mangle\n{rules}\n}}\n}}"
    subprocess.run(["nft", "-f", "-"], input=f"flush ruleset\n{table}\n", text=True, check=True)
    # A node's routes go with its cable.
    routes = (f"route replace 0.0.0.0/0 via 10.78.{n}.2 table {n}\nroute replace ::/0 via fd78:{n}::2 table {n}\n" for n in NODES)
    subprocess.run(["ip", "-force", "-batch", "-"], input="".join(routes), text=True, stderr=subprocess.DEVNULL)
    for balancer in balancers:
        (work / f"targets-{balancer.namespace}").write_text("".join(f"node{node}\n" for node in sorted(balancer.healthy)))


for node in NODES:
    for family in ["-4", "-6"]:
        subprocess.run(["ip", family, "rule", "add", "fwmark", str(node), "table", str(node)], check=True)
balancers = {}
with ThreadPoolExecutor(16) as pool:
    while True:
        began = time.monotonic()
        try:
            services = {it["metadata"]["uid"]: it for it in api("services")["items"] if "healthCheckNodePort" in it["spec"]}
            balancers = {uid: balancers.get(uid) or Balancer(service) for uid, service in services.items()}
            for uid, service in services.items():
                balancers[uid].assign_addresses(service)
        except OSError as error:
            print(f"load balancer: {error}", file=sys.stderr)
        for check in [pool.submit(balancer.check, node) for balancer in balancers.values() for node in NODES]:
            check.result()
        route(balancers.values())
        time.sleep(max(0, began + 10 - time.monotonic()))
