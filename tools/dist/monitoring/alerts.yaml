# SPDX-License-Identifier: Apache-2.0
# Alert rules for Prometheus. The name of the job that scrapes the members must contain "cairn" or "etcd".
groups:
  - name: cairn
    rules:
      - alert: CairnMemberDown
        expr: up{job=~".*(cairn|etcd).*"} == 0
        for: 3m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} does not answer Prometheus. Read its log, and start it."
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
      - alert: CairnMembersDiffer
        expr: increase(cairn_compare_different_total[2h]) > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} found members with different data. See cairnctl alarm list."
      - alert: CairnOldReader
        expr: cairn_store_oldest_reader_seconds > 900
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot reuse space. Look for a snapshot that hangs."
