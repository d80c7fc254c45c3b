# SPDX-License-Identifier: Apache-2.0
# Boots the Debian in ./root. It sees no device of the machine, and cannot change the kernel's settings.
set -eu
mount --rbind root root
cd root
mount -t proc proc proc
mount --bind -o ro proc/sys proc/sys
mount -t sysfs -o ro sysfs sys
mount -t cgroup2 none sys/fs/cgroup
mount -t tmpfs -o mode=755 none dev
for device in null zero full random urandom tty; do cp -a /dev/$device dev; done
mkdir dev/pts
mount -t devpts -o newinstance,ptmxmode=666 none dev/pts
ln -s pts/ptmx dev/ptmx
pivot_root . mnt
umount -l /mnt
export container=test
exec setpriv --bounding-set=-sys_module,-sys_time,-sys_rawio,-syslog,-audit_control,-audit_read /lib/systemd/systemd
