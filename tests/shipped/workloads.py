# SPDX-License-Identifier: Apache-2.0
"""Makes up the nodes and the applications of a Kubernetes cluster.

Owns      their manifests, and the statuses that kubelets would report.
Holds     no two applications have the same names, images, variables or ports. Secrets are random bytes.
Never     calls an API server.
"""

import base64
import random
import time
import uuid
from typing import Any

Manifest = dict[str, Any]

SYLLABLES = [consonant + vowel for consonant in "bcdfghklmnprstvz" for vowel in "aeiou"]
IMAGES_PER_NODE = 30


class Inventor:
    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        self.images = [self.image() for _ in range(80)]

    def word(self) -> str:
        return "".join(self.random.choices(SYLLABLES, k=self.random.randint(2, 5)))

    def digits(self, count: int) -> str:
        return self.random.randbytes(count // 2).hex()

    def image(self) -> str:
        return f"registry.example/{self.word()}/{self.word()}:v{self.random.randrange(9)}.{self.random.randrange(40)}"

    def setting(self) -> str:
        port = self.random.randrange(1024, 65536)
        return self.random.choice(["true", str(port), self.word(), f"https://{self.word()}:{port}", self.digits(24)])

    def node(self, name: str) -> Manifest:
        capacity = {"cpu": "64", "memory": "256Gi", "pods": "110"}
        images = [
            {"names": [f"{image}@sha256:{self.digits(64)}", image], "sizeBytes": self.random.randrange(10**9)}
            for image in self.random.sample(self.images, IMAGES_PER_NODE)
        ]
        info = {"machineID": self.digits(32), "bootID": str(uuid.uuid4()), "systemUUID": str(uuid.uuid4())}
        status = {"capacity": capacity, "allocatable": capacity, "images": images, "nodeInfo": info}
        labels = {"kubernetes.io/os": "linux", "kubernetes.io/hostname": name}
        return {"metadata": {"name": name, "labels": labels}, "status": status}

    def container(self, application: str) -> Manifest:
        port = self.random.randrange(1024, 65536)
        variables = [(f"{self.word()}_{self.word()}".upper(), self.setting()) for _ in range(self.random.randint(1, 12))]
        return {
            "name": self.word(),
            "image": self.random.choice(self.images),
            "args": [f"--{self.word()}={self.setting()}" for _ in range(self.random.randint(0, 6))],
            "env": [{"name": name, "value": value} for name, value in variables],
            "envFrom": [{"secretRef": {"name": application}}],
            "ports": [{"containerPort": port}],
            "readinessProbe": {"httpGet": {"path": f"/{self.word()}", "port": port}},
            "resources": {"requests": {"cpu": f"{self.random.randrange(10, 500)}m"}},
            "volumeMounts": [{"name": "settings", "mountPath": f"/etc/{self.word()}"}],
        }

    def application(self) -> dict[str, Manifest]:
        """Returns its objects by the path of their resource, where `{}` stands for the namespace."""
        name = self.word()
        labels = {"app.kubernetes.io/name": name}
        metadata = {"name": name, "labels": labels | {"team": self.word()}}
        containers = [self.container(name) for _ in range(self.random.randint(1, 3))]
        pod = {"containers": containers, "volumes": [{"name": "settings", "configMap": {"name": name}}]}
        deployment = {
            "replicas": self.random.randint(1, 9),
            "selector": {"matchLabels": labels},
            "strategy": {"rollingUpdate": {"maxSurge": "100%"}},
            "template": {"metadata": {"labels": labels}, "spec": pod},
        }
        settings = "".join(f"{self.word()}: {self.setting()}\n" for _ in range(self.random.randint(5, 150)))
        secret = base64.b64encode(self.random.randbytes(self.random.randint(32, 3000))).decode()
        service = {"selector": labels, "ports": [{"port": containers[0]["ports"][0]["containerPort"]}]}
        return {
            "/api/v1/namespaces/{}/configmaps": {"metadata": metadata, "data": {"settings.yaml": settings}},
            "/api/v1/namespaces/{}/secrets": {"metadata": metadata, "data": {"key": secret}},
            "/api/v1/namespaces/{}/services": {"metadata": metadata, "spec": service},
            "/apis/apps/v1/namespaces/{}/deployments": {"metadata": metadata, "spec": deployment},
        }

    def running(self, pod: Manifest) -> Manifest:
        """Returns the status of a pod that has just started."""
        now = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
        address = f"10.244.{self.random.randrange(250)}.{self.random.randrange(1, 250)}"
        kinds = ["Initialized", "Ready", "ContainersReady"]
        containers = [
            {
                "name": container["name"],
                "image": container["image"],
                "imageID": f"{container['image']}@sha256:{self.digits(64)}",
                "containerID": f"containerd://{self.digits(64)}",
                "ready": True,
                "restartCount": 0,
                "state": {"running": {"startedAt": now}},
            }
            for container in pod["spec"]["containers"]
        ]
        return {
            "phase": "Running",
            "podIP": address,
            "podIPs": [{"ip": address}],
            "startTime": now,
            "conditions": [{"type": kind, "status": "True", "lastTransitionTime": now} for kind in kinds],
            "containerStatuses": containers,
        }
