- name: Choose the package for this host
  vars:
    quorate_debian_names: {x86_64: amd64, aarch64: arm64}
    quorate_pattern: >-
      {{ quorate_packages }}/{{ 'quorate_*_%s.deb' % quorate_debian_names[ansible_facts.architecture]
      if ansible_facts.os_family == 'Debian' else 'quorate-*.%s.rpm' % ansible_facts.architecture }}
  ansible.builtin.set_fact:
    quorate_package_files: "{{ query('ansible.builtin.fileglob', quorate_pattern) }}"
    quorate_package_copy: /var/cache/quorate.{{ 'deb' if ansible_facts.os_family == 'Debian' else 'rpm' }}

- name: Check that there is one
  ansible.builtin.assert:
    that: quorate_package_files | length == 1
    fail_msg: >-
      {{ quorate_packages }} has {{ quorate_package_files | length }} packages for {{ ansible_facts.os_family }}
      on {{ ansible_facts.architecture }}. Set quorate_packages to a directory with one release.
    quiet: true

- name: Copy the package
  ansible.builtin.copy:
    src: "{{ quorate_package_files[0] }}"
    dest: "{{ quorate_package_copy }}"
    mode: "0644"

- name: Install on Debian's family
  when: ansible_facts.os_family == 'Debian'
  block:
    - name: Make the directory for the settings of Debian's clusters
      ansible.builtin.file:
        path: /etc/postgresql-common/createcluster.d
        state: directory
        mode: "0755"

    - name: Keep Debian from creating a cluster of its own
      ansible.builtin.copy:
        content: "create_main_cluster = false\n"
        dest: /etc/postgresql-common/createcluster.d/quorate.conf
        mode: "0644"

    - name: Install PostgreSQL with apt
      ansible.builtin.apt:
        name: "{{ quorate_postgresql_packages + ['ca-certificates'] }}"
        update_cache: true

    - name: Install Quorate with apt
      ansible.builtin.apt:
        deb: "{{ quorate_package_copy }}"
        install_recommends: false

- name: Install on Red Hat's family
  when: ansible_facts.os_family == 'RedHat'
  block:
    - name: Install PostgreSQL with dnf
      ansible.builtin.dnf:
        name: "{{ quorate_postgresql_packages + ['ca-certificates'] }}"

    - name: Install Quorate with dnf
      ansible.builtin.dnf:
        name: "{{ quorate_package_copy }}"
        disable_gpg_check: true # The package has no signature.
