# Before a node's first start: what would keep it from running, and what would make an empty master of one that has moved.
- name: Look whether it has ever run here
  ansible.builtin.stat:
    path: "{{ hepto_identity }}"
  register: hepto_ran

- name: Ask the other nodes whether they know this master
  ansible.builtin.command:
    cmd: "{{ hepto_program }} peers --json --config {{ hepto_etc }}/{{ item }}.toml"
  delegate_to: "{{ item }}"
  loop: "{{ groups['cluster'] | difference([inventory_hostname]) }}"
  register: hepto_others
  changed_when: false
  failed_when: false
  ignore_unreachable: true
  when: hepto_masters == [inventory_hostname] and k3s_enabled | default(true) | bool and not hepto_ran.stat.exists

- name: Refuse to make an empty master in place of one that has moved
  ansible.builtin.assert:
    that: hepto_witnesses | length == 0
    fail_msg: >-
      {{ inventory_hostname }} has never run on {{ hepto_machine }}, and {{ hepto_witnesses | join(', ') }} met the master of this name before.
      Its config and keys are in place. Restore its snapshot there, then run this play again:
      hepto-node master restore --config {{ hepto_config }} --from SNAPSHOT --identity operator.key
    quiet: true
  vars:
    hepto_witnesses: >-
      {{ hepto_others.results | selectattr('rc', 'defined') | selectattr('rc', 'equalto', 0)
      | selectattr('stdout', 'search', '"name": *"' ~ inventory_hostname ~ '"') | map(attribute='item') | list }}
  when: hepto_others is not skipped

- name: Test its machine
  ansible.builtin.command:
    cmd: "{{ hepto_program }} preflight --config {{ hepto_config }}"
  register: hepto_preflight
  changed_when: false
  failed_when: false
  when: not hepto_ran.stat.exists and not hepto_start_anyway | bool

- name: Refuse to start it where it cannot run
  ansible.builtin.fail:
    msg: "{{ (hepto_findings or hepto_preflight.stderr_lines) + ['Fix this and run the play again, or start it all the same: -e hepto_start_anyway=true'] }}"
  when: hepto_preflight is not skipped and hepto_preflight.rc != 0

- name: Show the warnings
  ansible.builtin.debug:
    msg: "{{ hepto_findings }}"
  when: hepto_preflight is not skipped and hepto_findings | length > 0
