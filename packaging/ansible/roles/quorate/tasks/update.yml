# No handler does this, because a run that fails would forget the restarts that it still owes.
- name: Compare the files with those from which the node started
  ansible.builtin.command: sha256sum --check --status /run/quorate/started.sha256
  register: quorate_started
  changed_when: false
  failed_when: false
  check_mode: false

- name: Find the writer
  ansible.builtin.command: quorate status --json
  register: quorate_status
  when: quorate_started.rc != 0
  changed_when: false
  failed_when: false
  check_mode: false

# Such a node waits for its peers or cannot start, so it has no vote to lose, and may need the change.
- name: Restart a node that does not answer
  ansible.builtin.systemd_service:
    name: quorate
    state: restarted
  when:
    - quorate_started.rc != 0
    - quorate_status.stdout | default('{}', true) | from_json is not contains('nodes')

- name: Give each other outdated node its turn
  ansible.builtin.set_fact:
    quorate_turn: >-
      {{ 'none' if 'nodes' not in quorate_seen else 'last' if quorate_seen.writer == quorate_seen.me else 'first' }}
  vars:
    quorate_seen: "{{ quorate_status.stdout | default('{}', true) | from_json }}"

- name: Restart one node at a time, the writer last
  ansible.builtin.include_tasks: restart.yml
  vars:
    quorate_hosts: "{{ ansible_play_batch | map('extract', hostvars) }}"
  loop: >-
    {{ quorate_hosts | selectattr('quorate_turn', '!=', 'none') | sort(attribute='quorate_turn')
    | map(attribute='inventory_hostname') }}
  loop_control:
    loop_var: quorate_next
