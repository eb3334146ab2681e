- name: Take the turn of {{ quorate_next }}
  when: inventory_hostname == quorate_next
  # A failure must keep the remaining hosts from their turns, whatever the play says.
  any_errors_fatal: true
  block:
    - name: Wait until the other nodes are well
      ansible.builtin.script:
        cmd: wait_until_well.py others {{ quorate_timeout }}
        executable: "{{ ansible_facts.python.executable }}"
      changed_when: false

    - name: Restart {{ quorate_next }}
      ansible.builtin.systemd_service:
        name: quorate
        state: restarted

    - name: Wait until all nodes are well
      ansible.builtin.script:
        cmd: wait_until_well.py all {{ quorate_timeout }}
        executable: "{{ ansible_facts.python.executable }}"
      changed_when: false
