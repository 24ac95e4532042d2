# The variables of the inventory that hepto-node knows: the same as `hepto-node config import-inventory` takes.
hepto_variables:
  - iface
  - network_mode
  - ip
  - gw
  - dns
  - mtu
  - open
  - firewall
  - tune_host
  - udp_bursts
  - host_link
  - lan_access
  - storage_base
  - bulk_storage
  - volume_image
  - data
  - cluster_name
  - master
  - masters
  - anchors
  - ula
  - pod_cidrs
  - service_cidrs
  - operator
  - mesh_port
  - mesh_ipv4
  - mesh_addressing
  - mesh_endpoints
  - mesh_open_port
  - mesh_relay
  - ddns_name
  - ddns_provider
  - ddns_token_file
  - ddns_username
  - ddns_url
  - ddns_families
  - ddns_combine_addresses
  - snapshot_every
  - snapshot_recipient
  - snapshot_keep
  - snapshot_space
  - snapshot_agents
  - snapshot_rate
  - backup_space
  - backup_directory
  - backup_include
  - k3s_enabled
  - k3s_binary
  - k3s_version
  - k3s_sha256
  - k3s_mirror
  - k3s_ca_file
  - k3s_airgap_images
  - k3s_args
  - k3s_drain
  - k3s_upgrade_timeout
  - k3s_cluster_upgrades
  - limits_memory
  - limits_cpu
  - limits_pids
  - limits_disk
  - limits_bandwidth
  - limits_auto_shaping
  - metrics_listen
  - ingress_enabled
  - overlay_key
  - cluster_key
# Variables that are Ansible's own or the play's: neither the inventory nor group_vars set them for a node.
hepto_foreign: "(ansible|hepto|inventory|facter|ohai|role)_|(group_names|groups|omit|playbook_dir|gather_subset|module_setup)$"
# What import-inventory found, a line each, without the places: they are those of a file that the play made.
hepto_found: "{{ (hepto_import.stderr | regex_replace('(?m)^ *(-->|[0-9]* *[|]|[.]{3}).*\n', '')).split('\n\n')
  | map('regex_replace', '\n *= ', '; ') | select('match', '(error|warning)\\[') | unique | list }}"
hepto_config: "{{ hepto_etc }}/{{ inventory_hostname }}.toml"
hepto_service: "hepto-node@{{ inventory_hostname }}.service"
hepto_run: "/run/hepto/{{ hepto_cluster }}.{{ inventory_hostname }}"
# Where a node keeps who it is, from its first start on.
hepto_identity: "{{ storage_base | default('/srv') }}/{{ inventory_hostname }}/identity"
# Where the package is brought, and where a program lies that came without one.
hepto_cached: "/var/cache/{{ hepto_package | basename }}"
hepto_by_hand: /usr/local/bin/hepto-node
# The machine that hosts the node, and whether this node is the first of this play on it: what a machine has once is
# done once.
hepto_machine: "{{ ansible_host | default(inventory_hostname) }}"
hepto_is_first: "{{ inventory_hostname == (ansible_play_hosts_all | select('in', hepto_neighbours) | first) }}"
hepto_neighbours: >-
  {{ groups['cluster'] | map('extract', hostvars) | selectattr('ansible_host', 'defined')
  | selectattr('ansible_host', 'equalto', hepto_machine) | map(attribute='inventory_hostname') | list
  + ([inventory_hostname] if ansible_host is not defined else []) }}
# The key that lets k3s join, by role.
hepto_secret: "{{ 'cluster' if inventory_hostname in hepto_masters else 'agent' }}"
# The nodes that run the Kubernetes server: one, or several.
hepto_masters: "{{ (hepto_named.split(',') if hepto_named is string else hepto_named) | map('trim') | list }}"
hepto_named: "{{ masters | default(master) }}"
hepto_key_files: "{{ hepto_keys | dict2items | map(attribute='key') | map('regex_replace', '^(.*)$', hepto_etc ~ '/' ~ hepto_cluster ~ '.\\1.key') | list }}"
# Whether a machine of this play has another overlay key yet. Nodes that have a new one and those that have the old one do not reach
# each other until the last has changed: none is waited for meanwhile.
hepto_rekeyed: >-
  {{ ansible_play_hosts_all | map('extract', hostvars) | selectattr('hepto_overlay_key', 'defined') | map(attribute='hepto_overlay_key')
  | selectattr('stat.exists') | map(attribute='stat.checksum') | difference([hepto_keys.overlay | hash('sha1')]) | length > 0 }}
hepto_runs: "{{ hepto_process.stdout | default('0', true) | int > 0 }}"
# What preflight found, but for what is well.
hepto_findings: "{{ hepto_preflight.stdout_lines | default([]) | reject('match', '(ok|a node can) ') | map('trim') | list }}"
# What a reload says of a change that needs a restart.
hepto_needs_restart: E-RELOAD-RESTART|E-SANDBOX-VERSION
# Whether an anchor of the list names this node: by one of its addresses, or by a DNS name that begins with its name.
# A node in NAT mode has no `ip`: it shares the host's address.
hepto_ip: "{{ ip | default(ansible_host | default(inventory_hostname)) }}"
hepto_addresses: "{{ (hepto_ip.split(',') if hepto_ip is string else hepto_ip) | map('trim') | map('regex_replace', '/.*$', '') | list }}"
hepto_anchor_hosts: >-
  {{ anchors | default([]) | map('regex_replace', '^\[(.*)\](:[0-9]+)?$', '\1') | map('regex_replace', '^([^:]+):[0-9]+$', '\1') | list }}
hepto_is_anchor: >-
  {{ hepto_anchor_hosts | intersect(hepto_addresses) | length > 0
  or hepto_anchor_hosts | select('match', inventory_hostname ~ '([.]|$)') | list | length > 0 }}
# Uninstall: whether no other node's config is on the machine. In check mode its own is still there.
hepto_is_last: "{{ (hepto_configs.files | map(attribute='path') | difference(hepto_gone)) | length == 0 }}"
hepto_gone: "{{ [hepto_config] if ansible_check_mode and hepto_purge | bool else [] }}"
