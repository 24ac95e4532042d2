# Alert rules for the metrics of hepto-node: docs/reference/metrics.md. `up` needs the job's name: adapt it below.
groups:
  - name: hepto
    rules:
      - alert: HeptoNodeSilent
        expr: up{job="hepto"} == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped"
          description: "The node or its machine is down, or Prometheus cannot reach it. Run hepto-node status on that machine."
      - alert: HeptoNodeNotReady
        # A pause is intentional, so it raises no alert.
        expr: hepto_node_ready == 0 unless on (instance) hepto_node_problems{code="W-NODE-PAUSED"}
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is not ready"
          description: "hepto-node status on that machine shows the cause and the fix."
      - alert: HeptoNodeProblem
        # Hints appear in hepto-node status, and raise no alert.
        expr: hepto_node_problems{kind!="hint"} > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} reports {{ $labels.code }}"
          description: "hepto-node status shows the fix; docs/reference/messages.md explains {{ $labels.code }}."
      - alert: HeptoUplinkDown
        expr: hepto_uplink_up == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.parent }} of {{ $labels.instance }} is down or absent"
          description: "Check the cable and the machine's network interface."
      - alert: HeptoNodeAlone
        expr: hepto_mesh_members > 1 and hepto_mesh_reachable == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} reaches no other node"
          description: "Check that its mesh port is forwarded, that an anchor is running, and that the overlay keys match."
      - alert: HeptoPeerUnreachable
        # Gossip reports the peer as alive. An offline peer raises a single HeptoPeerSilent instead.
        expr: hepto_peer_session == 0 and hepto_peer_gossip_alive == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has no session with {{ $labels.peer }}, which is online"
          description: "The path between the two nodes is blocked. hepto-node status shows the cause and the fix."
      - alert: HeptoPeerSilent
        # Ignores isolated nodes, which see all their peers as offline.
        expr: max by (peer) (hepto_peer_session unless on (instance) hepto_mesh_reachable == 1) == 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "no node can reach {{ $labels.peer }}"
          description: "It is down, or its home has no Internet connection. Contact its owner."
      - alert: HeptoAnchorSilent
        expr: hepto_mesh_anchor_answers == 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "anchor {{ $labels.anchor }} does not respond to {{ $labels.instance }}"
          description: "New nodes find the others through anchors. Check that it is running and that its UDP port is open."
      - alert: HeptoDNSNameOutdated
        expr: hepto_ddns_up_to_date == 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "the DNS name of {{ $labels.instance }} is not up to date"
          description: "Other nodes may not find it. hepto-node status shows the provider's response and the fix."
      - alert: HeptoIngressUnreachable
        # Many routers cannot open IPv6 ports, so that alone raises no alert.
        expr: >-
          max by (job, instance) (hepto_ingress_state{state=~"port-closed|another-device-answers|controller-down"})
          unless on (job, instance) hepto_ingress_state{family="ipv4", state=~"reachable|unchecked"}
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "visitors cannot reach the ingress node {{ $labels.instance }}"
          description: "It cannot serve the websites or take over from another node. hepto-node ingress status shows the cause and the fix."
      - alert: HeptoIngressDown
        expr: >-
          count by (job) (hepto_ingress_state)
          unless on (job) hepto_ingress_state{state=~"reachable|unchecked"}
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "visitors cannot reach any ingress node"
          description: "The websites are offline. hepto-node ingress status shows the cause and the fix."
      - alert: HeptoIngressDNSWrong
        # A node that is cut off from the active one does not know its address, so all must agree.
        expr: min by (job, name) (hepto_ingress_dns_points_elsewhere) == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.name }} does not point to an ingress node"
          description: "hepto-node ingress status shows the record and the DNS provider's response."
      - alert: HeptoIngressCertificateInvalid
        # The delay leaves time for a first certificate.
        expr: max by (job, host) (hepto_ingress_certificate_valid) == 0
        for: 30m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.host }} has no valid certificate"
          description: "Browsers show a warning. hepto-node ingress status shows the fix."
      - alert: HeptoIngressCertificateExpiring
        # cert-manager renews after two thirds of the lifetime: 15 days ahead for a 45-day certificate.
        expr: 0 < max by (job, host) (hepto_ingress_certificate_expiry_timestamp_seconds) - time() < 7 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "the certificate of {{ $labels.host }} expires within 7 days"
          description: "Its automatic renewal has not happened. hepto-node ingress status shows the fix."
      - alert: HeptoK3sRestarts
        expr: increase(hepto_k3s_restarts_total[1h]) > 3
        labels: {severity: warning}
        annotations:
          summary: "k3s on {{ $labels.instance }} restarts repeatedly"
          description: "hepto-node status shows why it last exited."
      - alert: HeptoCertificateExpiring
        # The node renews them 80 days ahead.
        expr: hepto_k3s_certificate_expiry_timestamp_seconds{kind="leaf"} - time() < 30 * 86400
        for: 1h
        labels: {severity: critical}
        annotations:
          summary: "a certificate of {{ $labels.instance }} expires within 30 days"
          description: "Its automatic renewal has not happened. hepto-node status names the file and the fix."
      - alert: HeptoCAExpiring
        # All nodes have the same CAs: one alert for the cluster.
        expr: min by (job) (hepto_k3s_certificate_expiry_timestamp_seconds{kind="ca"}) - time() < 90 * 86400
        for: 1h
        labels: {severity: critical}
        annotations:
          summary: "a CA of the cluster expires within 90 days"
          description: "The cluster stops working then. Rotate the CAs: docs/cluster/maintenance.md."
      - alert: HeptoDatastoreNearlyFull
        expr: hepto_k3s_datastore_bytes / hepto_k3s_datastore_quota_bytes > 0.9
        for: 1h
        labels: {severity: critical}
        annotations:
          summary: "etcd on {{ $labels.instance }} uses more than 90 % of its quota"
          description: "At the quota the cluster becomes read-only. hepto-node status on that master shows the fix."
      - alert: HeptoMemoryKills
        expr: increase(hepto_memory_kills_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} ran out of memory, and processes were killed"
          description: "hepto-node status there names the pod. Give it a limit of its own, or ask the machine's owner for a higher limits.memory."
      - alert: HeptoSnapshotOld
        # The second clause matches a master without any snapshot. Only masters export the interval.
        expr: >-
          hepto_snapshot_age_seconds > 2 * hepto_snapshot_interval_seconds
          or hepto_snapshot_interval_seconds unless hepto_snapshot_age_seconds
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "the master {{ $labels.instance }} has no recent snapshot"
          description: "hepto-node status on the master shows the cause."
      - alert: HeptoSnapshotWithoutCopy
        # In a single-node cluster, no other node can store a copy.
        expr: hepto_snapshot_copies_wanted > 0 and hepto_snapshot_copies == 0 unless on (instance) hepto_mesh_members == 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "no agent stores the latest snapshot of {{ $labels.instance }}"
          description: "If this machine fails now, the cluster's state may be lost. Check that agents are reachable."
      # Several nodes report each volume, and a backup node knows only its own copy: the best report counts.
      - alert: HeptoVolumeWithoutBackup
        # The delay leaves time for a first backup.
        expr: max by (job, volume) (hepto_volume_backups) == 0
        for: 6h
        labels: {severity: warning}
        annotations:
          summary: "the volume {{ $labels.volume }} has no backup"
          description: "Its data is lost if its disk fails. hepto-node status on a master shows the cause; a node in another home must offer backup.space."
      - alert: HeptoVolumeBackupOld
        expr: >-
          min by (job, volume) (hepto_volume_last_backup_age_seconds)
          > 3 * max by (job, volume) (hepto_volume_backup_interval_seconds)
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "the last backup of {{ $labels.volume }} is {{ $value | humanizeDuration }} old"
          description: "Check that its primary and its backup nodes are online and have free space: hepto-node volume list."
      - alert: HeptoVolumeDiverged
        expr: max by (job, volume) (hepto_volume_diverged_copies) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "the volume {{ $labels.volume }} has a diverged copy"
          description: "It holds the writes that a failover left behind. Restore what you need from it, then run hepto-node volume discard."
      - alert: HeptoBackupSpaceLow
        expr: hepto_backup_space_used_bytes / (hepto_backup_space_offered_bytes > 0) > 0.9
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses more than 90 % of its backup space"
          description: "A full backup node rejects new backups. Ask its owner to raise backup.space."
