"""packaging/kubernetes: a real kube-apiserver accepts the manifests, and their command lines work as processes.

Needs kube-apiserver, kubectl, etcd and valkey-server in PATH, as `./dev test kubernetes` provides them.
Each pod gets a loopback address of its own in place of ::, and a folder in place of each volume.
The pods with storage nodes or stages have only IPv6 addresses, and those with Valkey only IPv4.
"""

import json
import os
import pathlib
import re
import shutil
import socket
import subprocess
import sys
import unittest
import urllib.request

ROOT = os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__))))
sys.path.insert(0, os.path.join(ROOT, "tests", "e2e"))

from cli_harness import BINARY, clean_environment, wait_until  # noqa: E402  (needs the path)
from server_harness import Server  # noqa: E402
from support.dns_harness import GATEWAY, NameServer, in_private_network  # noqa: E402
from support.family_logits import golden_family  # noqa: E402
from support.launcher import Service  # noqa: E402
from support.models import family_folder  # noqa: E402
from support.postgres_harness import PASSWORD, Postgres  # noqa: E402
from support.route_harness import ANSWERS, FleetTest, story  # noqa: E402

MANIFESTS = os.path.join(ROOT, "packaging", "kubernetes")
KEY = "the-key-of-2027-1"
SECRET = {"api-key": KEY, "store-password": "secret", "store-key": "5e" * 32, "postgres-password": PASSWORD}


def in_url(host):
    return f"[{host}]" if ":" in host else host


def fetch(url, body=None):
    request = urllib.request.Request(url, body and json.dumps(body).encode(),
                                     {"Authorization": f"Bearer {KEY}", "Content-Type": "application/json"})
    with urllib.request.urlopen(request, timeout=60) as reply:
        return reply.read().decode()


def passes(probe, host, container):
    action = probe.get("httpGet") or probe["tcpSocket"]
    port = next(port["containerPort"] for port in container["ports"] if port["name"] == action["port"])
    try:
        if "path" in action:
            fetch(f"http://{in_url(host)}:{port}{action['path']}")
        else:
            socket.create_connection((host, port)).close()
    except OSError:
        return False
    return True


class ManifestsTest(FleetTest):
    def start(self, command, **environment):
        return self.enterContext(Service(command, env=clean_environment(**environment), cwd=self.folder))

    def kubectl(self, *args, check=True):
        run = subprocess.run(["kubectl", "--kubeconfig=/dev/null", "--server=https://127.0.0.1:6443", "--token=admin",
                              "--certificate-authority=apiserver.crt", "--cache-dir=cache", "--warnings-as-errors", *args],
                             check=False, text=True, capture_output=True, cwd=self.folder)
        self.assertFalse(check and run.returncode, run.stderr)
        return run.stdout

    def start_api_server(self):
        subprocess.run(["openssl", "genrsa", "-out", f"{self.folder}/accounts.key"], check=True, capture_output=True)
        with open(f"{self.folder}/tokens.csv", "w", encoding="utf-8") as file:
            file.write("admin,admin,1,system:masters\n")
        self.start(["etcd", "--data-dir=etcd"])
        plane = self.start(["kube-apiserver", "--etcd-servers=http://127.0.0.1:2379", "--cert-dir=.",
                            "--bind-address=127.0.0.1", f"--advertise-address={GATEWAY}", "--token-auth-file=tokens.csv",
                            "--service-account-key-file=accounts.key", "--service-account-signing-key-file=accounts.key",
                            "--service-account-issuer=test", "--service-cluster-ip-range=10.78.0.0/24"])
        plane.wait_for(lambda: self.kubectl("get", "--raw=/readyz", check=False) == "ok", "the API server")

    def apply(self, namespace, *source):
        """The objects as the API server has them, by kind and name."""
        self.kubectl("create", "namespace", namespace)
        self.kubectl("label", "namespace", namespace, "pod-security.kubernetes.io/warn=restricted")
        applied = self.kubectl("apply", "-n", namespace, *source, "--validate=strict", "-o", "json")
        return {(item["kind"], item["metadata"]["name"]): item for item in json.loads(applied)["items"]}

    def deploy(self, store, optional="autoscaler"):
        manifests = shutil.copytree(MANIFESTS, f"{self.folder}/{store}")
        subprocess.run(["sed", "-Ei", f"s/- nodes.yaml/- {store}.yaml/; s/# - ({optional})/- \\1/",
                        f"{manifests}/kustomization.yaml"], check=True)
        return self.apply(store, "-k", manifests)

    def start_database(self, objects):
        """It stands in for the pod of postgres.yaml."""
        postgres = self.enterContext(Postgres(prefix=("unshare", "--map-user=1")))
        postgres.sql("postgres", "CREATE DATABASE kvasir OWNER kvasir")
        stores = objects["ConfigMap", "kvasir-stores"]["data"]
        stores["responses"] = stores["responses"].replace("kvasir-postgres", f"127.0.0.1:{postgres.port}")

    def process_of(self, objects, container, host):
        """Its command line and its variables."""
        values = {}
        for source in container.get("envFrom", []):
            if "configMapRef" in source:  # The only secret here is the bucket's, which is optional.
                values |= objects["ConfigMap", source["configMapRef"]["name"]]["data"]
        for variable in container.get("env", []):
            source = variable.get("valueFrom", {})
            if "secretKeyRef" in source:
                values[variable["name"]] = SECRET[source["secretKeyRef"]["key"]]
            elif "configMapKeyRef" in source:
                entry = source["configMapKeyRef"]
                values[variable["name"]] = objects["ConfigMap", entry["name"]]["data"][entry["key"]]
            else:
                values[variable["name"]] = self.models["red"] if variable["name"] == "MODEL" else variable["value"]

        def local(text):
            text = re.sub(r"\$\((\w+)\)", lambda match: values[match[1]], text)
            text = text.replace("[::]", in_url(host)) if "[::]" in text else text.replace("=::", f"={host}")
            for mount in container.get("volumeMounts", []):
                volume = f"{self.folder}/{host}{mount['mountPath']}"
                os.makedirs(volume, exist_ok=True)
                for name, value in SECRET.items() if mount["name"].endswith("secret") else ():
                    with open(f"{volume}/{name}", "w", encoding="utf-8") as file:
                        file.write(value)
                # The model and the volumes themselves may lie in this machine's /tmp.
                not_ours = "|".join(map(re.escape, (self.models["red"], self.folder)))
                text = re.sub(f"(^|=)(?!{not_ours}){mount['mountPath']}", rf"\1{volume}", text)
            return text

        program, *args = map(local, container["command"] + container["args"])
        command = {"kvasir": [BINARY, *args], "sh": [program, *args]}.get(program, [program, *args, "--bind", host])
        return command, {name: local(value) for name, value in values.items()}

    def start_pod(self, objects, template, host):
        """Returns a function that waits until the pod has passed its probes."""
        if ":" in host:
            subprocess.run(["ip", "address", "add", f"{host}/128", "dev", "lo", "nodad"], check=True)
        for first in template["spec"].get("initContainers", []):
            command, variables = self.process_of(objects, first, host)
            variables |= {"HOME": "/proc/none", "XDG_STATE_HOME": "", "PATH": f"{os.path.dirname(BINARY)}:{os.environ['PATH']}"}
            subprocess.run(command, env=clean_environment(**variables), check=True)
        container, = template["spec"]["containers"]
        command, variables = self.process_of(objects, container, host)
        pod = self.start(command, **variables)
        probes = [container[name] for name in container if name.endswith("Probe")]
        return lambda: pod.wait_for(lambda: all(passes(probe, host, container) for probe in probes), str(probes))

    def run_pods(self, objects, dns, network):
        """Starts stores, servers and routers. Returns the addresses of the pods behind each Service."""
        workloads = [item for (_, name), item in objects.items() if "template" in item.get("spec", {}) and name != "kvasir-postgres"]
        order = {"kvasir-server": 1, "kvasir-router": 2}
        for index, workload in enumerate(sorted(workloads, key=lambda item: order.get(item["metadata"]["name"], 0))):
            name, template = workload["metadata"]["name"], workload["spec"]["template"]
            labels = template["metadata"]["labels"]
            self.assertEqual(objects["PodDisruptionBudget", name]["spec"]["selector"]["matchLabels"], labels)
            service, = (item for item in objects.values() if item["kind"] == "Service" and item["spec"]["selector"] == labels)
            domain, port = service["metadata"]["name"], service["spec"]["ports"][0]
            hosts = {f"{name}-{n}.{workload['spec'].get('serviceName')}": network.format(index + 1, n + 1)
                     for n in range(workload["spec"]["replicas"])}
            for host in hosts.values():
                wait_for_pod = self.start_pod(objects, template, host)
                wait_for_pod()
            dns.addresses.update({domain: list(hosts.values()), **{pod: [host] for pod, host in hosts.items()}})
            if service["spec"]["clusterIP"] == "None":
                dns.services[f"_{port['name']}._tcp.{domain}"] = [(pod, port["targetPort"]) for pod in hosts]
        return dns.addresses

    def check_responses_have_a_volume(self, objects):
        stores = objects["ConfigMap", "kvasir-stores"]["data"]
        holder = re.search(r"kvasir-\w+", stores["responses"])[0]
        self.assertTrue(objects["StatefulSet", holder]["spec"]["volumeClaimTemplates"])
        self.assertTrue(objects["StatefulSet", "kvasir-server"]["spec"]["volumeClaimTemplates"], "for pending erasures")

    @in_private_network
    def test_the_manifests_are_accepted_and_their_processes_share_kv(self):
        dns = NameServer()
        self.start_api_server()
        with_bucket = self.deploy("bucket")  # Its address is only an example, so its pods do not run.
        self.assertEqual({name for kind, name in with_bucket if kind in ("Deployment", "StatefulSet")},
                         {"kvasir-router", "kvasir-server", "kvasir-postgres"})
        self.assertTrue(with_bucket["ConfigMap", "kvasir-stores"]["data"]["url"].startswith("s3://"))
        self.check_responses_have_a_volume(with_bucket)
        for network, store in (("fd77::{}:{}", "nodes"), ("127.2.{}.{}", "valkey")):
            objects = self.deploy(store)
            self.check_responses_have_a_volume(objects)
            self.start_database(objects)
            pods = self.run_pods(objects, dns, network)
            addresses = {name: list(map(in_url, hosts)) for name, hosts in pods.items()}
            body = {"messages": [{"role": "user", "content": story(store)}], "temperature": 0}
            for router in addresses["kvasir"]:
                wait_until(lambda router=router: json.loads(fetch(f"http://{router}:8080/health"))["engines"] == 3, "3 servers")
            reply = json.loads(fetch(f"http://{addresses['kvasir'][0]}:8080/v1/chat/completions", body))
            self.assertEqual(reply["choices"][0]["message"]["content"], ANSWERS["red"])
            for server in addresses["kvasir-servers"]:
                find, wanted = (f"http://{server}:8080/v1/kv/find", {"messages": body["messages"]}), len(story(store))
                wait_until(lambda find=find, wanted=wanted: max(json.loads(fetch(*find))["cached_tokens"].values()) > wanted - 16,
                           f"the KV at {server}")

    @in_private_network
    def test_the_patch_moves_the_nodes_responses_into_the_database(self):
        dns = NameServer()
        self.start_api_server()
        objects = self.deploy("nodes", "path: import")
        self.start_database(objects)
        key = pathlib.Path(self.folder, "store.key")
        key.write_text(SECRET["store-key"])
        folders = [pathlib.Path(self.folder, f"fd77::1:{number}/data/kv") for number in (1, 2, 3)]
        responses = []
        for folder in folders:  # A node of 0.13.0 has kept its responses as a server does.
            with self.server("--responses", folder, "--store-key", key, "--api-key", KEY) as server:
                responses.append(json.loads(fetch(f"{server.url}/v1/responses", {"input": "Hi"})))
            (folder / "tombstones").touch()
        for host in self.run_pods(objects, dns, "fd77::{}:{}")["kvasir-servers"]:
            self.assertEqual([json.loads(fetch(f"http://[{host}]:8080/v1/responses/{each['id']}")) for each in responses], responses)

    @in_private_network
    def test_a_server_waits_for_the_names_of_its_stages_and_answers_as_one_server_does(self):
        dns = NameServer()
        self.start_api_server()
        objects = self.apply("stages", "-f", f"{MANIFESTS}/stages.yaml")
        model = str(family_folder.write_folder(golden_family("gemma3"), pathlib.Path(self.folder, "model")))
        objects["ConfigMap", "kvasir-pipeline"]["data"]["KVASIR_MODEL"] = model
        server, stages = objects["Deployment", "kvasir-pipeline"]["spec"], objects["StatefulSet", "kvasir-stage"]["spec"]
        for service, workload in ("kvasir-pipeline", server), (stages["serviceName"], stages):
            self.assertLessEqual(objects["Service", service]["spec"]["selector"].items(), workload["template"]["metadata"]["labels"].items())

        wait_for_server = self.start_pod(objects, server["template"], "fd77::1:1")
        for number in range(stages["replicas"]):
            wait_for_stage = self.start_pod(objects, stages["template"], f"fd77::2:{number}")
            wait_for_stage()
            dns.addresses[f"kvasir-stage-{number}.{stages['serviceName']}"] = [f"fd77::2:{number}"]
        wait_for_server()

        body = {"prompt": list(range(3, family_folder.VOCAB)), "max_tokens": 8, "temperature": 0, "logprobs": 5}
        with Server(model) as alone:
            wanted = alone.post("/v1/completions", body)["choices"]
        self.assertEqual(json.loads(fetch("http://[fd77::1:1]:8080/v1/completions", body))["choices"], wanted)
        processes = re.findall(r"^kvasir_stage_busy_seconds_total", fetch("http://[fd77::1:1]:8080/metrics"), re.M)
        self.assertEqual(len(processes), 1 + stages["replicas"])


if __name__ == "__main__":
    unittest.main()
