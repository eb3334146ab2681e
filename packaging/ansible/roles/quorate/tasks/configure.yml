- name: Make the directories
  ansible.builtin.file:
    path: "{{ item.key }}"
    state: directory
    mode: "{{ item.value }}"
  loop: "{{ quorate_directories | dict2items }}"
  loop_control:
    label: "{{ item.key }}"
  vars:
    quorate_directories:
      /etc/quorate: "0700"
      /etc/quorate/passwords: "0700"
      /etc/systemd/system/quorate.service.d: "0755"
      /var/lib/quorate: "0711"

# These tasks log nothing, because even a file's checksum would let a reader test guesses.
- name: Write the passwords
  ansible.builtin.copy:
    content: "{{ quorate_passwords[item] | string }}"
    dest: /etc/quorate/passwords/{{ item }}
    mode: "0600"
  loop: "{{ quorate_passwords | list }}"
  diff: false
  no_log: true

- name: Write the node's files
  ansible.builtin.template:
    src: "{{ item }}.j2"
    dest: /etc/quorate/{{ item }}
    mode: "0600"
  loop: [secret, superuser.password, environment, node.toml]
  diff: false
  no_log: true

- name: Write the archive's credentials
  ansible.builtin.template:
    src: archive.env.j2
    dest: /var/lib/quorate/archive.env
    mode: "0600"
  when: quorate_archive_environment | length > 0
  diff: false
  no_log: true

- name: Write the cluster document
  ansible.builtin.copy:
    content: "{{ quorate_document }}"
    dest: /etc/quorate/document.toml
    mode: "0600"
    validate: quorate config check %s

- name: Let the service run `quorate start`
  ansible.builtin.template:
    src: service.conf.j2
    dest: /etc/systemd/system/quorate.service.d/ansible.conf
    mode: "0644"
