- name: Check the variables
  ansible.builtin.assert:
    that:
      - inventory_hostname in groups[quorate_group] | default([])
      - quorate_packages | length > 0
      - quorate_secret | length >= 32
      - quorate_superuser_password | length > 0
      - ansible_facts.os_family in ['Debian', 'RedHat']
    fail_msg: >-
      Put each host into the group {{ quorate_group }}, and set quorate_packages, quorate_superuser_password
      and a quorate_secret of at least 32 characters. Hosts must be of Debian's or Red Hat's family.
    quiet: true

- name: Install the packages
  ansible.builtin.import_tasks: install.yml

- name: Write the files
  ansible.builtin.import_tasks: configure.yml

- name: Start the node
  ansible.builtin.systemd_service:
    name: quorate
    enabled: true
    state: started
    daemon_reload: true

- name: Restart outdated nodes
  ansible.builtin.import_tasks: update.yml

- name: Wait until the document is applied
  ansible.builtin.command: quorate config wait --timeout {{ quorate_timeout }}
  changed_when: false
