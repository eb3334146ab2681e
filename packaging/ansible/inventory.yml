# An example. secrets.yml sets quorate_secret, quorate_superuser_password and quorate_passwords.
quorate:
  hosts:
    n1: {ansible_host: 10.0.0.1}
    n2: {ansible_host: 10.0.0.2}
    n3: {ansible_host: 10.0.0.3}
  vars:
    quorate_packages: "{{ playbook_dir }}/../../target/package"
    quorate_document: |
      [archive]
      to = "/mnt/backups"

      [backup]
      at = "02:30"

      [roles.shop]
      password_file = "/etc/quorate/passwords/shop"

      [databases.shop]
      owner = "shop"
      extensions = ["pg_trgm"]
