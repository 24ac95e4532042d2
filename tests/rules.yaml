# Unit tests for the alert rules in dist/prometheus. Run them with `make rules`.
rule_files: [../dist/prometheus/hepto.rules.yaml]
evaluation_interval: 5m

tests:
  - name: a DNS name alerts only if it stays outdated
    interval: 5m
    input_series:
      - {series: 'hepto_ddns_up_to_date{instance="failing"}', values: '0x24'}
      - {series: 'hepto_ddns_up_to_date{instance="updating"}', values: '1x22 0 0'}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 2h
        exp_samples:
          - {labels: '{alertname="HeptoDNSNameOutdated", instance="failing"}', value: 1}

  - name: an ingress node alerts unless IPv4 works, and the cluster if no node is reachable
    interval: 5m
    input_series:
      - {series: 'hepto_ingress_state{job="up", instance="ipv4", family="ipv4", state="reachable"}', values: '1x24'}
      - {series: 'hepto_ingress_state{job="up", instance="ipv4", family="ipv6", state="port-closed"}', values: '1x24'}
      - {series: 'hepto_ingress_state{job="up", instance="cgnat", family="ipv4", state="cgnat"}', values: '1x24'}
      - {series: 'hepto_ingress_state{job="up", instance="cgnat", family="ipv6", state="reachable"}', values: '1x24'}
      - {series: 'hepto_ingress_state{job="up", instance="closed", family="ipv4", state="port-closed"}', values: '1x24'}
      - {series: 'hepto_ingress_state{job="up", instance="closed", family="ipv6", state="reachable"}', values: '1x24'}
      - {series: 'hepto_ingress_state{job="one home", instance="alone", family="ipv4", state="unchecked"}', values: '1x24'}
      - {series: 'hepto_ingress_state{job="down", instance="down", family="ipv4", state="controller-down"}', values: '1x24'}
    promql_expr_test:
      - expr: count by (alertname, job, instance) (ALERTS{alertstate="firing"})
        eval_time: 2h
        exp_samples:
          - {labels: '{alertname="HeptoIngressUnreachable", job="up", instance="closed"}', value: 1}
          - {labels: '{alertname="HeptoIngressUnreachable", job="down", instance="down"}', value: 1}
          - {labels: '{alertname="HeptoIngressDown", job="down"}', value: 1}

  - name: an ingress name alerts only if all ingress nodes find it wrong
    interval: 5m
    input_series:
      - {series: 'hepto_ingress_dns_points_elsewhere{instance="a", name="partitioned"}', values: '1x24'}
      - {series: 'hepto_ingress_dns_points_elsewhere{instance="b", name="partitioned"}', values: '0x24'}
      - {series: 'hepto_ingress_dns_points_elsewhere{instance="a", name="wrong"}', values: '1x24'}
      - {series: 'hepto_ingress_dns_points_elsewhere{instance="b", name="wrong"}', values: '1x24'}
    promql_expr_test:
      - expr: count by (alertname, name) (ALERTS{alertstate="firing"})
        eval_time: 2h
        exp_samples:
          - {labels: '{alertname="HeptoIngressDNSWrong", name="wrong"}', value: 1}

  - name: a website's certificate alerts once, when it is missing or about to expire
    interval: 5m
    input_series:
      - {series: 'hepto_ingress_certificate_valid{instance="a", host="missing"}', values: '0x24'}
      - {series: 'hepto_ingress_certificate_valid{instance="b", host="missing"}', values: '0x24'}
      - {series: 'hepto_ingress_certificate_valid{instance="a", host="new"}', values: '_x22 0 0'}
      - {series: 'hepto_ingress_certificate_expiry_timestamp_seconds{instance="a", host="3 days"}', values: '259200x24'}
      - {series: 'hepto_ingress_certificate_expiry_timestamp_seconds{instance="a", host="30 days"}', values: '2592000x24'}
    promql_expr_test:
      - expr: count by (alertname, host) (ALERTS{alertstate="firing"})
        eval_time: 2h
        exp_samples:
          - {labels: '{alertname="HeptoIngressCertificateInvalid", host="missing"}', value: 1}
          - {labels: '{alertname="HeptoIngressCertificateExpiring", host="3 days"}', value: 1}

  - name: a snapshot's age is compared with its master's configured interval
    interval: 5m
    input_series:
      # Every six hours, the last thirteen hours ago.
      - {series: 'hepto_snapshot_interval_seconds{instance="late"}', values: '21600x24'}
      - {series: 'hepto_snapshot_age_seconds{instance="late"}', values: '46800+300x24'}
      # Every week, the last three days ago.
      - {series: 'hepto_snapshot_interval_seconds{instance="weekly"}', values: '604800x24'}
      - {series: 'hepto_snapshot_age_seconds{instance="weekly"}', values: '259200+300x24'}
      # None yet, and copies on no agent.
      - {series: 'hepto_snapshot_interval_seconds{instance="first"}', values: '21600x24'}
      - {series: 'hepto_snapshot_copies_wanted{instance="first"}', values: '0x24'}
      # Only on request, the last a month ago.
      - {series: 'hepto_snapshot_age_seconds{instance="never"}', values: '2592000+300x24'}
      - {series: 'hepto_snapshot_copies_wanted{instance="never"}', values: '2x24'}
      - {series: 'hepto_snapshot_copies{instance="never"}', values: '2x24'}
      # An agent still stores the snapshot of a removed master.
      - {series: 'hepto_snapshot_age_seconds{instance="agent"}', values: '2592000+300x24'}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 2h
        exp_samples:
          - {labels: '{alertname="HeptoSnapshotOld", instance="first"}', value: 1}
          - {labels: '{alertname="HeptoSnapshotOld", instance="late"}', value: 1}

  - name: a snapshot without a copy alerts only if copies are configured and possible
    interval: 5m
    input_series:
      - {series: 'hepto_snapshot_copies_wanted{instance="alone"}', values: '2x24'}
      - {series: 'hepto_snapshot_copies{instance="alone"}', values: '0x24'}
      - {series: 'hepto_snapshot_copies_wanted{instance="without firewall"}', values: '0x24'}
      - {series: 'hepto_snapshot_copies{instance="without firewall"}', values: '0x24'}
      - {series: 'hepto_snapshot_copies_wanted{instance="none yet"}', values: '2x24'}
      - {series: 'hepto_snapshot_copies_wanted{instance="one node"}', values: '2x24'}
      - {series: 'hepto_snapshot_copies{instance="one node"}', values: '0x24'}
      - {series: 'hepto_mesh_members{instance="one node"}', values: '1x24'}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 2h
        exp_samples:
          - {labels: '{alertname="HeptoSnapshotWithoutCopy", instance="alone"}', value: 1}

  - name: hints and paused nodes raise no alert
    interval: 5m
    input_series:
      # A master without a key for snapshots.
      - {series: 'hepto_node_ready{instance="hinted"}', values: '1x24'}
      - {series: 'hepto_node_problems{instance="hinted", code="W-SNAPSHOT-RECIPIENT", kind="hint"}', values: '1x24'}
      - {series: 'hepto_node_ready{instance="paused"}', values: '0x24'}
      - {series: 'hepto_node_problems{instance="paused", code="W-NODE-PAUSED", kind="hint"}', values: '1x24'}
      - {series: 'hepto_node_ready{instance="broken"}', values: '0x24'}
      - {series: 'hepto_node_problems{instance="broken", code="W-K3S-BACKOFF", kind="problem"}', values: '1x24'}
      # An earlier release, which has no kind label.
      - {series: 'hepto_node_problems{instance="older", code="W-MESH-MTU"}', values: '1x24'}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 2h
        exp_samples:
          - {labels: '{alertname="HeptoNodeNotReady", instance="broken"}', value: 1}
          - {labels: '{alertname="HeptoNodeProblem", instance="broken"}', value: 1}
          - {labels: '{alertname="HeptoNodeProblem", instance="older"}', value: 1}

  - name: an offline node alerts once, and an online node once for each peer that cannot reach it
    interval: 5m
    input_series:
      # venus does not reach pluto, which is online. No node reaches eris.
      - {series: 'hepto_mesh_reachable{instance="mars"}', values: '3x24'}
      - {series: 'hepto_peer_session{instance="mars", peer="pluto"}', values: '1x24'}
      - {series: 'hepto_peer_session{instance="mars", peer="eris"}', values: '0x24'}
      - {series: 'hepto_peer_gossip_alive{instance="mars", peer="eris"}', values: '0x24'}
      - {series: 'hepto_mesh_reachable{instance="venus"}', values: '2x24'}
      - {series: 'hepto_peer_session{instance="venus", peer="pluto"}', values: '0x24'}
      - {series: 'hepto_peer_gossip_alive{instance="venus", peer="pluto"}', values: '1x24'}
      - {series: 'hepto_peer_session{instance="venus", peer="eris"}', values: '0x24'}
      - {series: 'hepto_peer_gossip_alive{instance="venus", peer="eris"}', values: '0x24'}
      # Its own Internet connection is down.
      - {series: 'hepto_mesh_reachable{instance="ceres"}', values: '1x24'}
      - {series: 'hepto_peer_session{instance="ceres", peer="makemake"}', values: '0x24'}
      - {series: 'hepto_peer_gossip_alive{instance="ceres", peer="makemake"}', values: '0x24'}
    promql_expr_test:
      - expr: count by (alertname, instance, peer) (ALERTS{alertstate="firing"})
        eval_time: 2h
        exp_samples:
          - {labels: '{alertname="HeptoPeerSilent", peer="eris"}', value: 1}
          - {labels: '{alertname="HeptoPeerUnreachable", instance="venus", peer="pluto"}', value: 1}

  - name: certificates alert 30 days ahead, CAs 90 days ahead and once, etcd at 90 % of its quota
    interval: 5m
    input_series:
      # Time starts at 0: these expire after 29, 79, 89 and 91 days.
      - {series: 'hepto_k3s_certificate_expiry_timestamp_seconds{job="old", instance="mars", kind="leaf"}', values: '2505600x24'}
      - {series: 'hepto_k3s_certificate_expiry_timestamp_seconds{job="old", instance="venus", kind="leaf"}', values: '6825600x24'}
      - {series: 'hepto_k3s_certificate_expiry_timestamp_seconds{job="old", instance="mars", kind="ca"}', values: '7689600x24'}
      - {series: 'hepto_k3s_certificate_expiry_timestamp_seconds{job="old", instance="venus", kind="ca"}', values: '7689600x24'}
      - {series: 'hepto_k3s_certificate_expiry_timestamp_seconds{job="young", instance="ceres", kind="ca"}', values: '7862400x24'}
      - {series: 'hepto_k3s_datastore_bytes{instance="full"}', values: '910x24'}
      - {series: 'hepto_k3s_datastore_quota_bytes{instance="full"}', values: '1000x24'}
      - {series: 'hepto_k3s_datastore_bytes{instance="roomy"}', values: '890x24'}
      - {series: 'hepto_k3s_datastore_quota_bytes{instance="roomy"}', values: '1000x24'}
      - {series: 'hepto_k3s_datastore_bytes{instance="sqlite"}', values: '5000x24'}
    promql_expr_test:
      - expr: count by (alertname, job, instance) (ALERTS{alertstate="firing"})
        eval_time: 2h
        exp_samples:
          - {labels: '{alertname="HeptoCAExpiring", job="old"}', value: 1}
          - {labels: '{alertname="HeptoCertificateExpiring", job="old", instance="mars"}', value: 1}
          - {labels: '{alertname="HeptoDatastoreNearlyFull", instance="full"}', value: 1}

  - name: volume alerts use the best report of any node
    interval: 5m
    input_series:
      - {series: 'hepto_volume_backups{instance="master", volume="none/data"}', values: '0x96'}
      - {series: 'hepto_volume_backups{instance="primary", volume="none/data"}', values: '0x96'}
      # Its second backup node has nothing yet.
      - {series: 'hepto_volume_backups{instance="master", volume="one/data"}', values: '1x96'}
      - {series: 'hepto_volume_backups{instance="second", volume="one/data"}', values: '0x96'}
      - {series: 'hepto_volume_backup_interval_seconds{instance="master", volume="late/data"}', values: '900x96'}
      - {series: 'hepto_volume_last_backup_age_seconds{instance="master", volume="late/data"}', values: '0+300x96'}
      # A former backup node still has an old copy.
      - {series: 'hepto_volume_backup_interval_seconds{instance="master", volume="fresh/data"}', values: '900x96'}
      - {series: 'hepto_volume_last_backup_age_seconds{instance="master", volume="fresh/data"}', values: '600x96'}
      - {series: 'hepto_volume_last_backup_age_seconds{instance="former", volume="fresh/data"}', values: '90000x96'}
      - {series: 'hepto_volume_backup_interval_seconds{instance="master", volume="daily/data"}', values: '86400x96'}
      - {series: 'hepto_volume_last_backup_age_seconds{instance="master", volume="daily/data"}', values: '0+300x96'}
      - {series: 'hepto_volume_diverged_copies{instance="master", volume="split/data"}', values: '1x96'}
      - {series: 'hepto_volume_diverged_copies{instance="master", volume="fresh/data"}', values: '0x96'}
    promql_expr_test:
      - expr: count by (alertname, volume) (ALERTS{alertstate="firing"})
        eval_time: 7h
        exp_samples:
          - {labels: '{alertname="HeptoVolumeWithoutBackup", volume="none/data"}', value: 1}
          - {labels: '{alertname="HeptoVolumeBackupOld", volume="late/data"}', value: 1}
          - {labels: '{alertname="HeptoVolumeDiverged", volume="split/data"}', value: 1}

  - name: backup space is low above 90 %, unless the offer was withdrawn
    interval: 5m
    input_series:
      - {series: 'hepto_backup_space_offered_bytes{instance="full"}', values: '100x24'}
      - {series: 'hepto_backup_space_used_bytes{instance="full"}', values: '95x24'}
      - {series: 'hepto_backup_space_offered_bytes{instance="half"}', values: '100x24'}
      - {series: 'hepto_backup_space_used_bytes{instance="half"}', values: '50x24'}
      - {series: 'hepto_backup_space_offered_bytes{instance="withdrawn"}', values: '0x24'}
      - {series: 'hepto_backup_space_used_bytes{instance="withdrawn"}', values: '50x24'}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 2h
        exp_samples:
          - {labels: '{alertname="HeptoBackupSpaceLow", instance="full"}', value: 1}
