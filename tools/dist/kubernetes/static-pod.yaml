# SPDX-License-Identifier: Apache-2.0
# Cairn as /etc/kubernetes/manifests/etcd.yaml of a kubeadm cluster with one control plane node.
# Replace NODE_NAME and NODE_IP. Names, labels and paths are those that kubeadm looks for.
# It has no --auto-compaction-retention, because kube-apiserver compacts every five minutes.
apiVersion: v1
kind: Pod
metadata:
  name: etcd
  namespace: kube-system
  labels: { component: etcd, tier: control-plane }
  annotations:
    kubeadm.kubernetes.io/etcd.advertise-client-urls: https://NODE_IP:2379
spec:
  hostNetwork: true
  priorityClassName: system-node-critical
  securityContext:
    # Only root may read the keys that kubeadm makes.
    runAsUser: 0
    seccompProfile: { type: RuntimeDefault }
  containers:
    - name: etcd
      image: localhost/cairn:0.5.0
      command:
        - etcd
        - --name=NODE_NAME
        - --data-dir=/var/lib/etcd
        - --listen-client-urls=https://127.0.0.1:2379,https://NODE_IP:2379
        - --listen-peer-urls=https://NODE_IP:2380
        - --listen-metrics-urls=http://127.0.0.1:2381
        - --advertise-client-urls=https://NODE_IP:2379
        - --initial-advertise-peer-urls=https://NODE_IP:2380
        - --initial-cluster=NODE_NAME=https://NODE_IP:2380
        - --watch-progress-notify-interval=5s
        - --client-cert-auth=true
        - --trusted-ca-file=/etc/kubernetes/pki/etcd/ca.crt
        - --cert-file=/etc/kubernetes/pki/etcd/server.crt
        - --key-file=/etc/kubernetes/pki/etcd/server.key
        - --peer-client-cert-auth=true
        - --peer-trusted-ca-file=/etc/kubernetes/pki/etcd/ca.crt
        - --peer-cert-file=/etc/kubernetes/pki/etcd/peer.crt
        - --peer-key-file=/etc/kubernetes/pki/etcd/peer.key
      resources:
        requests: { cpu: 100m, memory: 100Mi }
      startupProbe:
        httpGet: { host: 127.0.0.1, path: /livez, port: 2381 }
        periodSeconds: 5
        timeoutSeconds: 15
        failureThreshold: 180
      livenessProbe:
        httpGet: { host: 127.0.0.1, path: /livez, port: 2381 }
        periodSeconds: 10
        timeoutSeconds: 15
        failureThreshold: 8
      readinessProbe:
        httpGet: { host: 127.0.0.1, path: /readyz, port: 2381 }
        periodSeconds: 2
        timeoutSeconds: 15
        failureThreshold: 3
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities: { drop: [ALL] }
      volumeMounts:
        - { name: etcd-data, mountPath: /var/lib/etcd }
        - { name: etcd-certs, mountPath: /etc/kubernetes/pki/etcd, readOnly: true }
  volumes:
    - name: etcd-data
      hostPath: { path: /var/lib/etcd, type: DirectoryOrCreate }
    - name: etcd-certs
      hostPath: { path: /etc/kubernetes/pki/etcd, type: Directory }
