# SPDX-License-Identifier: Apache-2.0
# Alert rules for Prometheus. The name of the job that scrapes the members must contain "cairn" or "etcd".
# Give each cluster a job of its own, and one for its backups. A time in an expression is N * 60 or N * 3600 seconds.
groups:
  - name: cairn
    rules:
      - alert: CairnMemberDown
        expr: up{job=~".*(cairn|etcd).*"} == 0
        for: 3m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} does not answer Prometheus. Read its log, and start it."
      - alert: CairnMemberNotReady
        expr: etcd_server_version unless on (job, instance) etcd_server_has_leader
        for: 15m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} runs, but does not serve clients. Its log says what it waits for."
      - alert: CairnNoLeader
        expr: etcd_server_has_leader == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has no leader. Its log names the members that it waits for."
      - alert: CairnLeaderChanges
        expr: increase(etcd_server_leader_changes_seen_total[15m]) > 4
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} often changes its leader. Check the network and the disks."
      - alert: CairnWritesFail
        expr: rate(etcd_server_proposals_failed_total[5m]) > 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot commit many writes. Check the other members."
      - alert: CairnSlowDisk
        expr: histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket[5m])) > 0.25
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} syncs its log slowly. Give the log a disk of its own."
      - alert: CairnSlowStage
        expr: histogram_quantile(0.99, rate(cairn_request_stage_seconds_bucket[5m])) > 0.5
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} holds requests in the stage {{ $labels.stage }}. Its log names them."
      - alert: CairnQuotaNear
        expr: etcd_mvcc_db_total_size_in_use_in_bytes / etcd_server_quota_backend_bytes > 0.85
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is near its quota. Compact, or raise --quota-backend-bytes."
      - alert: CairnAlarm
        expr: max by (job, server_id, alarm_type) (etcd_debugging_server_alarms) == 1
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }} refuses writes: member {{ $labels.server_id }} has the alarm {{ $labels.alarm_type }}."
      - alert: CairnDiskFull
        expr: cairn_store_disk_full == 1
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} refuses writes. Free space on its disk."
      - alert: CairnStoreDamaged
        expr: increase(cairn_scrub_damage_total[2h]) > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} found damage in its store. Check its disk."
      - alert: CairnStoreRepaired
        expr: time() - cairn_store_last_repair_timestamp_seconds < 24 * 3600
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} replaced its damaged store by a peer's. Check its disk."
      - alert: CairnMembersDiffer
        expr: increase(cairn_compare_different_total[2h]) > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} found members with different data. See cairnctl alarm list."
      - alert: CairnOldReader
        expr: cairn_store_oldest_reader_seconds > 15 * 60
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot reuse space. Look for a snapshot that hangs."
      - alert: CairnCertificateEnds
        expr: cairn_tls_certificate_expiry_days < 14
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: its {{ $labels.listeners }} certificate has {{ $value }} days left. Renew it."
      - alert: CairnAuthorityEnds
        expr: cairn_tls_authority_expiry_days < 30
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: an authority has {{ $value }} days left. Its log names it. Change the authority."
      - alert: CairnClientCertificateEnds
        expr: cairn_tls_client_certificate_expiry_days < 14
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: a client's certificate has {{ $value }} days left. Its log names the client."
      - alert: CairnBackupFails
        expr: cairn_backup_last_attempt_failed == 1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot make a backup. The output of cairnctl backup says why."
      # The range keeps the time of the last backup after cairnctl backup has died.
      - alert: CairnBackupOld
        expr: time() - max by (job) (max_over_time(cairn_backup_last_success_timestamp_seconds[30d])) > 26 * 3600
        for: 15m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }} has no backup from the last 26 hours. Check cairnctl backup."
      - alert: CairnBackupBehind
        expr: time() - max by (job) (max_over_time(cairn_backup_point_timestamp_seconds[30d])) > 5 * 60
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }} cannot restore the last minutes. Check cairnctl backup --continuous."
      - alert: CairnBackupGap
        expr: increase(cairn_backup_gaps_total[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has missed changes. cairnctl backup list shows what can be restored."
