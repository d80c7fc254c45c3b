# SPDX-License-Identifier: Apache-2.0
# The member that cairn.service runs. The keys are those of etcd's config file; `man cairn` describes them.
# `cairn init` and `cairn join` rewrite this file for a secure cluster, and enable the service.
# After a change: systemctl restart cairn
name: default
data-dir: /var/lib/cairn

# Old revisions stay readable this long. Without compaction they fill the quota, and the member then refuses writes.
auto-compaction-retention: 8h

# The web console at http://127.0.0.1:2379/console. It only reads.
enable-console: true

# Every user of this machine can connect, and nobody else. Before you listen on other addresses, read
# /usr/share/doc/cairn/docs/security-setup.md.
listen-client-urls: http://127.0.0.1:2379
advertise-client-urls: http://127.0.0.1:2379
listen-peer-urls: http://127.0.0.1:2380
initial-advertise-peer-urls: http://127.0.0.1:2380
initial-cluster: default=http://127.0.0.1:2380
