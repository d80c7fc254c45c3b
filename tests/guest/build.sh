#!/usr/bin/env bash
# SPDX-License-Identifier: Apache-2.0
# Builds a Kubernetes node for User-mode Linux in the current directory: the kernel `linux` and the disk `disk.img`.
#
# Owns      the packages of the disk, its pause image, and the unit that runs the script `boot.sh` of the host.
# Holds     the packages come from this machine's own apt sources.
# Never     configures a node: tests/shipped/guest.py does.
#
# Usage: unshare --mount bash build.sh KUBELET
set -euo pipefail
umask 022
kubelet=$1
suite=$(. /etc/os-release && echo "$VERSION_CODENAME")

# shellcheck disable=SC2016 # apt expands these fields.
apt-get indextargets --format 'deb $(REPO_URI) $(RELEASE) main' "Release: $suite" | sort -u >sources.list
if [ ! -s sources.list ]; then
    echo "apt has no index of Debian $suite. Run \`apt-get update\` first." >&2
    exit 1
fi
apt-config dump Acquire::http Acquire::https >apt.conf
packages=user-mode-linux,systemd-sysv,dbus,kmod,procps,iproute2,openssh-server,busybox-static
packages+=,containerd,runc,containernetworking-plugins
mmdebstrap --quiet --variant=apt --aptopt="$PWD/apt.conf" --dpkgopt=force-unsafe-io --include=$packages \
    "$suite" root - <sources.list
# The guest has no use for this machine's name, name servers and proxies.
rm -f root/etc/{hostname,resolv.conf,apt/sources.list,apt/apt.conf.d/99mmdebstrap}
touch root/etc/resolv.conf
: >root/etc/machine-id
echo '127.0.0.1 localhost' >root/etc/hosts

mv root/usr/bin/linux.uml linux
ln -sT /usr/lib/uml/modules root/usr/lib/modules
install "$kubelet" root/usr/local/bin

cat >root/etc/systemd/system/node.service <<'END'
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=mount -t hostfs -o ro none /mnt
ExecStart=bash -e /mnt/boot.sh
StandardOutput=journal+console
[Install]
WantedBy=multi-user.target
END
chroot root systemctl --quiet enable node
chroot root systemctl --quiet disable containerd ssh
chroot root systemctl --quiet mask getty.target timers.target

# The pause image is BusyBox, so a test can also run it as a pod with a shell.
mkdir -p image/layer/bin
cp root/bin/busybox image/layer/bin
chroot image/layer /bin/busybox --install -s /bin
tar -C image/layer -cf image/layer.tar .
cat >image/config.json <<END
{"architecture": "amd64", "os": "linux", "config": {"Env": ["PATH=/bin"], "Cmd": ["sleep", "2147483647"]},
 "rootfs": {"type": "layers", "diff_ids": ["sha256:$(sha256sum image/layer.tar | cut -d' ' -f1)"]}}
END
echo '[{"Config": "config.json", "RepoTags": ["localhost/pause:1"], "Layers": ["layer.tar"]}]' >image/manifest.json
tar -C image -cf root/opt/pause.tar manifest.json config.json layer.tar

mke2fs -q -t ext4 -E lazy_itable_init=0 -d root disk.img 10G
rm -r --one-file-system root image sources.list apt.conf
