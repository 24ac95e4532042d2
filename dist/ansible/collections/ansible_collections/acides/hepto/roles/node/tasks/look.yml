# What a node has already, and what of that cannot be changed: that is refused before any node is touched.
- name: Look at its config
  ansible.builtin.command:
    cmd: "{{ hepto_program }} config show --json {{ hepto_config }}"
  register: hepto_before
  changed_when: false
  failed_when: false
  check_mode: false

- name: Refuse to take another cluster's place
  ansible.builtin.assert:
    that: hepto_there.cluster.name == hepto_cluster
    fail_msg: >-
      {{ hepto_config }} on {{ hepto_machine }} is a node of the cluster {{ hepto_there.cluster.name }}, not of {{ hepto_cluster }}.
      If it is the same cluster with another overlay key, add cluster_name={{ hepto_there.cluster.name }} below [cluster:vars]. Else give
      this node another name, or uninstall the other one.
    quiet: true
  vars:
    hepto_there: "{{ hepto_before.stdout | from_json }}"
  when: hepto_before.rc == 0

- name: Look at its overlay key
  ansible.builtin.stat:
    path: "{{ hepto_etc }}/{{ hepto_cluster }}.overlay.key"
  register: hepto_overlay_key

- name: Look at its key for k3s
  ansible.builtin.stat:
    path: "{{ hepto_etc }}/{{ hepto_cluster }}.{{ hepto_secret }}.key"
  register: hepto_k3s_key

- name: Refuse another cluster key where k3s runs with one
  ansible.builtin.assert:
    that: hepto_k3s_key.stat.checksum == hepto_keys[hepto_secret] | hash('sha1')
    fail_msg: >-
      cluster_key is not the one with which k3s was started, and it cannot change. Put the earlier one back.
      If it was stolen, run hepto-node master takeover --new-keys.
    quiet: true
  when:
    - hepto_k3s_key.stat.exists
    - hepto_before.rc == 0 and (hepto_before.stdout | from_json).k3s.enabled

- name: Look whether it runs # noqa: command-instead-of-module
  ansible.builtin.command:
    cmd: "systemctl show --property MainPID --value {{ hepto_service }}"
  register: hepto_process
  changed_when: false
  failed_when: false
  check_mode: false
