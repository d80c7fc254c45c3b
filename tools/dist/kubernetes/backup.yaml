# SPDX-License-Identifier: Apache-2.0
# A continuous backup of the members of cluster.yaml. docs/backups.md makes the two secrets that it needs.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: cairn-backup
spec:
  # Two copies do no harm, so a rolling update leaves no gap.
  replicas: 1
  selector:
    matchLabels: { app.kubernetes.io/name: cairn-backup }
  template:
    metadata:
      labels: { app.kubernetes.io/name: cairn-backup }
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        fsGroup: 65532
        seccompProfile: { type: RuntimeDefault }
      containers:
        - name: backup
          image: localhost/cairn:0.5.0
          # TARGET, and the variables that begin with AWS_.
          envFrom:
            - secretRef: { name: cairn-backup }
          env:
            - name: NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            - name: DOMAIN
              value: cairn-peers.$(NAMESPACE).svc
            # The image trusts no public authority.
            - name: SSL_CERT_FILE
              value: /etc/cairn/tls/s3-ca.pem
          command:
            - cairnctl
            - backup
            - $(TARGET)
            # A new backup in S3 also needs --recipient=age1… or --unencrypted.
            - --continuous
            - --keep-for=7d
            - --keep=30
            - --listen-metrics=0.0.0.0:2381
            - --endpoints=cairn-0.$(DOMAIN):2379,cairn-1.$(DOMAIN):2379,cairn-2.$(DOMAIN):2379
            - --cacert=/etc/cairn/tls/ca.pem
            - --cert=/etc/cairn/tls/root.pem
            - --key=/etc/cairn/tls/root.key
          ports:
            - { name: metrics, containerPort: 2381 }
          resources:
            # --buffer takes up to 256 MiB while the target is away.
            requests: { cpu: 50m, memory: 384Mi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: tls, mountPath: /etc/cairn/tls, readOnly: true }
      volumes:
        - name: tls
          secret: { secretName: cairn-backup-tls, defaultMode: 0440 }
