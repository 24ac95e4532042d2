# What a machine has once, however many nodes it hosts.
- name: Learn the machine's kind
  ansible.builtin.setup:
    gather_subset: ["!all", "!min", architecture, pkg_mgr, service_mgr]

- name: Refuse a machine without systemd
  ansible.builtin.assert:
    that: ansible_facts['service_mgr'] == 'systemd'
    fail_msg: "{{ hepto_machine }} does not run systemd: start `hepto-node run` there by its own means"
    quiet: true

- name: Look for a packet filter
  ansible.builtin.command:
    cmd: sh -c "PATH=$PATH:/usr/sbin:/sbin; command -v nft || command -v iptables-restore"
  register: hepto_filter
  changed_when: false
  failed_when: false
  check_mode: false
  when: hepto_is_first

- name: Check for the certificate authorities
  ansible.builtin.command:
    cmd: test -s /etc/ssl/certs/ca-certificates.crt
  register: hepto_roots
  changed_when: false
  failed_when: false
  check_mode: false
  when: hepto_is_first

- name: Install nftables
  ansible.builtin.apt:
    name: nftables
    update_cache: true
    cache_valid_time: 3600
    lock_timeout: 300
  when: hepto_is_first and hepto_filter.rc != 0 and ansible_facts['pkg_mgr'] == 'apt'

- name: Install nftables by another package manager
  ansible.builtin.package:
    name: nftables
    state: present
  when: hepto_is_first and hepto_filter.rc != 0 and ansible_facts['pkg_mgr'] != 'apt'

- name: Install the certificate authorities, without which no image can be pulled
  ansible.builtin.apt:
    name: ca-certificates
    update_cache: true
    cache_valid_time: 3600
    lock_timeout: 300
  when: hepto_is_first and ansible_facts['pkg_mgr'] == 'apt' and hepto_roots.rc != 0

- name: Check for xfsprogs, which the volume image needs
  ansible.builtin.command:
    cmd: sh -c "PATH=$PATH:/usr/sbin:/sbin; command -v mkfs.xfs"
  register: hepto_xfsprogs
  changed_when: false
  failed_when: false
  check_mode: false
  when: hepto_is_first

- name: Install xfsprogs
  ansible.builtin.apt:
    name: xfsprogs
    update_cache: true
    cache_valid_time: 3600
    lock_timeout: 300
  when: hepto_is_first and hepto_xfsprogs.rc != 0 and ansible_facts['pkg_mgr'] == 'apt'

- name: Install xfsprogs with another package manager
  ansible.builtin.package:
    name: xfsprogs
    state: present
  when: hepto_is_first and hepto_xfsprogs.rc != 0 and ansible_facts['pkg_mgr'] != 'apt'

- name: Install the package
  ansible.builtin.include_tasks: package.yml
  when: hepto_is_first and hepto_package | length > 0

- name: Install the program
  ansible.builtin.copy:
    src: "{{ hepto_binaries[ansible_facts['architecture']] | default(hepto_binary) }}"
    dest: "{{ hepto_program }}"
    mode: "0755"
  when: hepto_is_first and not hepto_package

- name: Install its unit
  ansible.builtin.copy:
    content: "{{ lookup('ansible.builtin.file', hepto_unit) | replace('/usr/bin/hepto-node', hepto_program) }}\n"
    dest: /etc/systemd/system/hepto-node@.service
    mode: "0644"
  register: hepto_unit_file
  when: hepto_is_first and not hepto_package

# Not a handler: a later step's file may refer to the unit.
- name: Make systemd read it # noqa: no-handler
  ansible.builtin.systemd:
    daemon_reload: true
  when: hepto_is_first and hepto_unit_file is changed

- name: Make the folder of configs and keys
  ansible.builtin.file:
    path: "{{ hepto_etc }}"
    state: directory
    mode: "0700"
  when: hepto_is_first
