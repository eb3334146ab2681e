#!/usr/bin/env bash
# Runs the README's three nodes from the package, on three new Debian 12 hosts with systemd. Then
# upgrades and purges the package, and takes over Debian's own cluster.
#
#   debootstrap --include=systemd,systemd-sysv,dbus,sudo bookworm ROOT
#   tools/package/systemd.sh ROOT target/package/quorate_*_amd64.deb
#
# Needs root with CAP_SYS_RESOURCE, systemd-nspawn and dpkg-dev. ROOT stays unchanged.
set -euo pipefail
# shellcheck source=tools/package/hosts.sh
source "$(dirname "$0")/hosts.sh"
start_hosts postgresql ca-certificates man-db
for host in n1 n2 n3; do
    cp "$package" "$work/$host/root/"
    on $host 'apt-get update -qq
              DEBIAN_FRONTEND=noninteractive apt-get install -y -qq /root/quorate_*.deb >/dev/null
              sudo systemctl disable --now postgresql'
done

on n1 'sudo quorate init --name n1 --advertise 10.0.0.1; sudo systemctl enable --now quorate'
for i in 2 3; do
    within 60 on n1 'sudo quorate token'
    on n1 'sudo quorate token' | sed -n 1p |
        on "n$i" "sudo quorate join 10.0.0.1:6433 --name n$i --advertise 10.0.0.$i; sudo systemctl enable --now quorate"
done
within 120 has n1 'quorate status' 'held by 2 of n1, n2 and n3'
psql="PGPASSWORD=$(on n1 'cat /var/lib/quorate/superuser.password') psql -XAt"
psql+=" 'host=10.0.0.1,10.0.0.2,10.0.0.3 port=6432 user=postgres connect_timeout=5' -c"
on n3 "$psql 'CREATE TABLE kept AS SELECT 42 AS n'"

echo "The OOM killer spares the postmaster, but no backend."
has n1 "cat /proc/$(on n1 'head -1 /var/lib/quorate/pg/data/postmaster.pid')/oom_score_adj" '^-900$'
has n1 "$psql \"SELECT pg_read_file('/proc/self/oom_score_adj')\"" '^0$'

echo "An upgrade restarts nothing."
before=$(on n1 'systemctl show --property MainPID quorate')
has n1 'dpkg -i /root/quorate_*.deb' 'the former version still runs'
[ "$before" = "$(on n1 'systemctl show --property MainPID quorate')" ] || fail "the upgrade restarted n1"
echo "A purge of the writer's package switches over, and keeps the data."
has n1 'dpkg --purge quorate' 'the data stays'
on n1 'test -f /var/lib/quorate/pg/data/PG_VERSION && ! test -e /usr/bin/quorate'
within 30 on n3 "$psql 'INSERT INTO kept VALUES (1)'"
on n1 'dpkg -i /root/quorate_*.deb >/dev/null; systemctl enable --now quorate'
within 60 has n1 'quorate status' '^n1 .* following'
has n1 "$psql 'SELECT sum(n) FROM kept'" '^43$'
on n1 'DEBIAN_FRONTEND=noninteractive apt-get install -y -qq man-db >/dev/null'
has n1 'man quorate-init' take-over
has n1 "bash -c '. /usr/share/bash-completion/completions/quorate; complete -p quorate'" _quorate

echo "The service takes over Debian's own cluster, and hands it back."
on n3 'systemctl disable --now quorate; mv /var/lib/quorate /var/lib/quorate.left
       systemctl enable --now postgresql; pg_ctlcluster 15 main start || pg_lsclusters'
on n3 "sudo -u postgres psql -c \"ALTER ROLE postgres PASSWORD 'own'; CREATE TABLE own AS SELECT 1 AS n\""
own="PGPASSWORD=own psql -XAt -h 127.0.0.1 -U postgres -c"
on n3 'quorate init --name n1 --advertise 10.0.0.3 --take-over /var/lib/postgresql/15/main
       systemctl enable --now quorate'
within 60 has n3 'quorate status' '^n1 .* writing'
within 30 on n3 "$own 'INSERT INTO own VALUES (2)'"
on n3 'systemctl restart postgresql; systemctl restart quorate'
within 60 has n3 'quorate status' '^n1 .* writing'
on n3 'quorate standalone --yes; systemctl disable --now quorate; pg_ctlcluster 15 main start'
has n3 "$own 'SELECT sum(n) FROM own'" '^3$'
echo passed
