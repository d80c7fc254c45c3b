# SPDX-License-Identifier: Apache-2.0
"""A Kubernetes node with a real kubelet and containerd, in a guest of User-mode Linux.

Owns      the guest's processes, disk and link, and the configuration of its kubelet and containerd.
Holds     1. the guest reaches only the test's network namespace, and sees no file of the host outside its `share`;
          2. after a power failure, the disk has only what the guest's kernel had written to it.
Never     changes the fixture's disk: writes go to a copy-on-write file.
"""

import contextlib
import json
import os
import shlex
import subprocess
from collections.abc import Callable
from pathlib import Path
from signal import SIGKILL

from support import sh, start, until

# The test's namespace has this address, and routes between the nodes.
HOST_ADDRESS = "10.77.0.1"
# This image is BusyBox. Every node has it.
PAUSE_IMAGE = "localhost/pause:1"
MEMORY_MIB = 2048
# A node has one slow CPU for all its pods.
NODE_PATIENCE_S = 900
KERNEL_FLAGS = [
    "root=/dev/ubda rw quiet con=null ssl=null con0=null,fd:1 selinux=0 audit=0",
    # High-resolution timers and Go's preemption both work by signals, which are expensive under User-mode Linux.
    "highres=off systemd.setenv=GODEBUG=asyncpreemptoff=1",
]
CONTAINERD_CONFIG = f"""
version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{PAUSE_IMAGE}"
disable_apparmor = true
cni = {{ bin_dir = "/usr/lib/cni", conf_dir = "/mnt/cni" }}
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
runtime_type = "io.containerd.runc.v2"
options = {{ SystemdCgroup = true }}
"""
KUBELET_CONFIG = {
    "apiVersion": "kubelet.config.k8s.io/v1beta1",
    "kind": "KubeletConfiguration",
    "authentication": {"x509": {"clientCAFile": "/mnt/ca.crt"}},
    "cgroupDriver": "systemd",
    "clusterDNS": [HOST_ADDRESS],
    "clusterDomain": "cluster.local",
    "makeIPTablesUtilChains": False,
    # No registry could give a deleted image back.
    "imageGCHighThresholdPercent": 100,
    # Measuring the disk usage of pods would keep an idle node busy.
    "localStorageCapacityIsolation": False,
}
BOOT_SCRIPT = r"""
ip address add {address}/24 dev eth0
ip link set eth0 up
ip route add default via {gateway}
modprobe -a overlay veth bridge
sysctl -q net.ipv4.ip_forward=1
# The kubelet does not start without a clock speed, and User-mode Linux reports none.
printf 'processor\t: 0\ncpu MHz\t\t: 2000.000\nphysical id\t: 0\ncore id\t\t: 0\n' >/run/cpuinfo
mount --bind /run/cpuinfo /proc/cpuinfo
install -D -m600 /mnt/key.pub /root/.ssh/authorized_keys
echo 'UsePAM no' >/etc/ssh/sshd_config.d/test.conf
cp /mnt/containerd.toml /etc/containerd/config.toml
systemctl start containerd
ctr -n k8s.io images import /opt/pause.tar
systemd-run --unit=kubelet --property=Restart=always /usr/local/bin/kubelet --config=/mnt/kubelet.json \
    --kubeconfig=/mnt/kubeconfig --node-ip={address} --housekeeping-interval=60s
systemctl start ssh
"""


def eventually(what: str, ask: Callable[[], object]) -> None:
    """Like `until`, for what depends on a node. Frequent questions would take the CPU that the node needs."""
    until(what, ask, NODE_PATIENCE_S, interval_s=1)


class Guest:
    def __init__(self, fixture: Path, number: int) -> None:
        """Prepares a node that is powered off. Its `share` still lacks the files `kubeconfig` and `ca.crt`."""
        self.fixture = fixture
        self.name = f"node{number}"
        self.address = f"10.77.{number}.2"
        self.directory = Path(self.name).absolute()
        # The guest mounts this directory at /mnt.
        self.share = self.directory / "share"
        self.kernel: subprocess.Popen[bytes] | None = None

        gateway = f"10.77.{number}.1"
        pod_subnet = f"10.244.{number}.0/24"
        sh(f"ip tuntap add {self.name} mode tap; ip address add {gateway}/24 dev {self.name}")
        sh(f"ip link set {self.name} up; ip route add {pod_subnet} via {self.address}")

        sh(f"mkdir -p {self.share}/cni; cd {self.directory}; ssh-keygen -q -t ed25519 -N '' -f key; mv key.pub share")
        # In memory, the guest's syncs do not wait for whatever else writes to this machine's disk.
        sh(f"mkdir {self.directory}/disk; mount -t tmpfs none {self.directory}/disk")
        addresses = {"type": "host-local", "subnet": pod_subnet, "dataDir": "/run/cni"}
        bridge = {"type": "bridge", "isDefaultGateway": True, "ipam": addresses}
        network = {"cniVersion": "1.0.0", "name": "pods", "plugins": [bridge]}
        (self.share / "cni/pods.conflist").write_text(json.dumps(network))
        (self.share / "containerd.toml").write_text(CONTAINERD_CONFIG)
        (self.share / "kubelet.json").write_text(json.dumps(KUBELET_CONFIG))
        (self.share / "boot.sh").write_text(BOOT_SCRIPT.format(address=self.address, gateway=gateway))

    def power_on(self) -> None:
        """Starts the guest with the disk that it had before, and does not wait for it."""
        assert self.kernel is None, f"{self.name} is already running"
        flags = [
            f"mem={MEMORY_MIB}M ubd0={self.directory}/disk/writes.cow,{self.fixture}/disk.img eth0=tuntap,{self.name}",
            f"hostfs={self.share} uml_dir={self.directory} umid=uml systemd.hostname={self.name}",
            *KERNEL_FLAGS,
        ]
        # The guest's memory is a file in TMPDIR. A process group of its own lets `cut_power` find all its processes.
        self.kernel = start(f"env TMPDIR=/dev/shm setsid {self.fixture}/linux {' '.join(flags)}", self.name)
        # The guest draws a new MAC address at each boot.
        sh(f"ip neighbour flush dev {self.name}")

    def wait_until_booted(self) -> None:
        eventually(f"the boot of {self.name}", lambda: self.run("echo booted", None) == "booted")

    def cut_power(self) -> None:
        assert self.kernel is not None, f"{self.name} is not running"
        os.killpg(self.kernel.pid, SIGKILL)
        self.kernel.wait()
        # The test inherits the guest's other processes. They hold the disk and the link until they have ended.
        with contextlib.suppress(ChildProcessError):
            while True:
                os.waitpid(-self.kernel.pid, 0)
        self.kernel = None
        sh(f"rm -r {self.directory}/uml")

    def run(self, line: str, status: int | None = 0) -> str:
        """Returns the output and the errors of a line that root runs on the node."""
        options = "-oBatchMode=yes -oStrictHostKeyChecking=no -oUserKnownHostsFile=/dev/null -oLogLevel=error"
        options += " -oConnectTimeout=30 -oServerAliveInterval=20 -oKexAlgorithms=curve25519-sha256"
        ssh = f"ssh -F none -i {self.directory}/key {options} root@{self.address}"
        return sh(f"{ssh} {shlex.quote(f'set -e; {line}')}", status)

    def import_image(self, archive: Path | str) -> None:
        # Each archive gets a new name, because the guest caches what it has read from the share.
        copy = Path(sh(f"mktemp -p {self.share}"))
        sh(f"cp {archive} {copy}")
        # The sync lets the image survive a power failure.
        self.run(f"ctr -n k8s.io images import /mnt/{copy.name}; sync")
        copy.unlink()
