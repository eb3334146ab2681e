# Installs a cluster on the hosts of the group quorate, or brings it up to date:
#
#   ansible-playbook --inventory inventory.yml --extra-vars @secrets.yml --ask-vault-pass playbook.yml
#
# The manual's page is docs/guides/ansible.md.
- name: Run Quorate
  hosts: quorate
  become: true
  # After a failure on one host, no other may restart.
  any_errors_fatal: true
  roles:
    - quorate
