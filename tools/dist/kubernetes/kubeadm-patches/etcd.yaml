# SPDX-License-Identifier: Apache-2.0
# Makes kubeadm write its static pod with Cairn: give this folder as --patches to init, join and upgrade.
spec:
  securityContext:
    # Only root may read the keys that kubeadm makes.
    runAsUser: 0
  containers:
    - name: etcd
      image: localhost/cairn:0.5.0
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities: { drop: [ALL] }
