# The inventory's group with all nodes of this cluster, and no others.
quorate_group: quorate

# A directory on the control node with the files of one release, from `cargo xtask package`. Required.
quorate_packages: ""

# PostgreSQL's server and your extensions, from the host's package sources. A witness needs none.
quorate_postgresql_packages: >-
  {{ ['postgresql'] if ansible_facts.os_family == 'Debian' else ['postgresql-server', 'postgresql-contrib'] }}

# The node's name, and the address at which the other nodes reach it. Set either in the inventory.
quorate_name: "{{ inventory_hostname_short }}"
quorate_address: "{{ ansible_host | default(inventory_hostname) }}"

# The secret that admits nodes: at least 32 random characters. Required.
quorate_secret: ""

# The password that a new cluster gives the superuser postgres. Required.
quorate_superuser_password: ""

# Passwords by name. Each becomes the file /etc/quorate/passwords/NAME, for a role's password_file.
quorate_passwords: {}

# The cluster document, as TOML. The cluster loses every setting that it lacks.
quorate_document: "# All settings have their defaults."

# The variables of archive.env, such as AWS_ACCESS_KEY_ID.
quorate_archive_environment: {}

# Further variables of `quorate start`, such as QUORATE_ZONE or QUORATE_WITNESS.
quorate_environment: {}

# Settings of quorate.toml that have no variable, as TOML. Unless this is empty, it replaces that
# file at each start.
quorate_node: ""

# Seconds to wait for the document, and for the cluster before and after each restart.
quorate_timeout: 600
