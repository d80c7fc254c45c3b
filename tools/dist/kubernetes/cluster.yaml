# SPDX-License-Identifier: Apache-2.0
# Three members with TLS between them and towards clients. certificates.sh makes the secret that they need.
apiVersion: v1
kind: Service
metadata:
  name: cairn
spec:
  selector: { app.kubernetes.io/name: cairn }
  ports:
    - { name: client, port: 2379 }
---
apiVersion: v1
kind: Service
metadata:
  name: cairn-peers
spec:
  clusterIP: None
  # The members must find each other before any of them is ready.
  publishNotReadyAddresses: true
  selector: { app.kubernetes.io/name: cairn }
  ports:
    - { name: peer, port: 2380 }
    - { name: metrics, port: 2381 }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: cairn
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app.kubernetes.io/name: cairn }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: cairn
spec:
  serviceName: cairn-peers
  # Another number does not change the membership: `cairnctl member` does.
  replicas: 3
  podManagementPolicy: Parallel
  selector:
    matchLabels: { app.kubernetes.io/name: cairn }
  template:
    metadata:
      labels: { app.kubernetes.io/name: cairn }
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels: { app.kubernetes.io/name: cairn }
      containers:
        - name: cairn
          image: localhost/cairn:0.5.0
          env:
            - name: POD
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            - name: DOMAIN
              value: cairn-peers.$(NAMESPACE).svc
          command:
            - cairn
            - --name=$(POD)
            - --data-dir=/var/lib/cairn/data
            - --listen-client-urls=https://0.0.0.0:2379
            - --listen-peer-urls=https://0.0.0.0:2380
            - --listen-metrics-urls=http://0.0.0.0:2381
            - --advertise-client-urls=https://$(POD).$(DOMAIN):2379
            - --initial-advertise-peer-urls=https://$(POD).$(DOMAIN):2380
            - "--initial-cluster=cairn-0=https://cairn-0.$(DOMAIN):2380,\
              cairn-1=https://cairn-1.$(DOMAIN):2380,cairn-2=https://cairn-2.$(DOMAIN):2380"
            - --auto-compaction-retention=1h
            - --client-cert-auth
            - --trusted-ca-file=/etc/cairn/tls/ca.pem
            - --cert-file=/etc/cairn/tls/server.pem
            - --key-file=/etc/cairn/tls/server.key
            - --peer-client-cert-auth
            - --peer-trusted-ca-file=/etc/cairn/tls/ca.pem
            - --peer-cert-file=/etc/cairn/tls/peer.pem
            - --peer-key-file=/etc/cairn/tls/peer.key
            # DNS learns the new address of a pod late, so the name in the certificate identifies a member.
            - --peer-cert-allowed-cn=peer
            - --peer-skip-client-san-verification
          ports:
            - { name: client, containerPort: 2379 }
            - { name: peer, containerPort: 2380 }
            - { name: metrics, containerPort: 2381 }
          resources:
            requests: { cpu: 100m, memory: 256Mi }
          startupProbe:
            httpGet: { path: /livez, port: 2381 }
            periodSeconds: 5
            timeoutSeconds: 15
            failureThreshold: 180
          livenessProbe:
            httpGet: { path: /livez, port: 2381 }
            periodSeconds: 10
            timeoutSeconds: 15
            failureThreshold: 8
          readinessProbe:
            httpGet: { path: /readyz, port: 2381 }
            periodSeconds: 2
            timeoutSeconds: 15
            failureThreshold: 3
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /var/lib/cairn }
            - { name: tls, mountPath: /etc/cairn/tls, readOnly: true }
      volumes:
        - name: tls
          secret: { secretName: cairn-tls, defaultMode: 0440 }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 8Gi }
