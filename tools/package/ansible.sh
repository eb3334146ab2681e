#!/usr/bin/env bash
# Runs the playbook with its example inventory against three new Debian 12 hosts, over SSH: twice
# without a change, and then with changes of the document, the node's settings and the package.
#
#   debootstrap --include=systemd,systemd-sysv,dbus,sudo,openssh-server,python3-apt bookworm ROOT
#   tools/package/ansible.sh ROOT target/package/quorate_*_amd64.deb
#
# Needs root, systemd-nspawn, dpkg-dev, ansible-core, psql and pgbench. ROOT stays unchanged.
set -euo pipefail
# shellcheck source=tools/package/hosts.sh
source "$(dirname "$0")/hosts.sh"
ansible=$(realpath "$(dirname "$0")/../../packaging/ansible")
# Seconds of load: more than a run of the playbook that restarts nothing.
readonly LOAD=90
# Every secret of this test begins with it.
readonly MARK=hush
export ANSIBLE_HOME=$work/ansible ANSIBLE_PIPELINING=true ANSIBLE_PYTHON_INTERPRETER=auto_silent
export PGHOST=10.0.0.1,10.0.0.2,10.0.0.3 PGPORT=6432 PGDATABASE=shop PGCONNECT_TIMEOUT=5

in_hub() { ip netns exec hub "$@"; }
sql() { PGUSER=$1 PGPASSWORD=$2 in_hub psql -XAtq -c "$3"; }
has_backup() { has n1 'quorate backup list' 'you can restore any moment'; }
writer() { on n1 'quorate status' | awk '$2 == "*" { print $1 }'; }
restarted() { sed -n 's/^TASK \[quorate : Restart \(n[0-9]\)\].*/\1/p' play.log | xargs; }

processes() {
    for host in n1 n2 n3; do
        on $host 'systemctl show --value --property MainPID quorate'
    done
}

try_play() {
    local code=0
    in_hub ansible-playbook --inventory "$ansible/inventory.yml" --extra-vars @variables.yml \
        --private-key key --ssh-common-args "-o UserKnownHostsFile=$work/known_hosts" --diff -v \
        "$@" "$ansible/playbook.yml" < /dev/null > play.log 2>&1 || code=$?
    grep ' : ok=' play.log
    if grep $MARK play.log; then
        fail "the output has a secret"
    fi
    return $code
}

play() { try_play "$@" || fail "$(tail -n 40 play.log)"; }

play_without_change() {
    play "$@"
    if grep ' changed=[1-9]' play.log; then
        fail "$(grep -B 3 '^changed:' play.log)"
    fi
}

# set_variable NAME VALUE, which is JSON.
set_variable() {
    sed -i "/^$1:/d" variables.yml
    printf '%s: %s\n' "$1" "$2" >> variables.yml
}

step_install() {
    play
    sql shop $MARK-1 "CREATE TABLE orders AS SELECT similarity('a', 'a') AS n"
    within 120 has_backup
    play_without_change
    play_without_change --limit n2
    play_without_change --check
}

step_changed_document() {
    local before bench
    before=$(processes)
    echo 'INSERT INTO orders VALUES (1)' > order.sql
    PGUSER=shop PGPASSWORD=$MARK-1 in_hub pgbench --no-vacuum --client 4 --rate 50 --time $LOAD \
        --file order.sql > bench.log 2>&1 &
    bench=$!
    cat > changed.toml <<END
archive.to = "/mnt/backups"
backup.at = "02:30"
postgresql.work_mem = "13MB"
roles.shop.password_file = "/etc/quorate/passwords/shop"
roles.report = {password_file = "/etc/quorate/passwords/report", member_of = ["shop"]}
databases.shop = {owner = "shop", extensions = ["pg_trgm"]}
END
    set_variable quorate_document "\"{{ lookup('file', '$work/changed.toml') }}\""
    set_variable quorate_passwords "{shop: $MARK-2, report: $MARK-3}"
    play
    sql report $MARK-3 'SELECT count(*) FROM orders'
    [ "$(sql shop $MARK-2 'SHOW work_mem')" = 13MB ] || fail "work_mem is unchanged"
    kill -0 $bench || fail "the load ended before the change: $(cat bench.log)"
    wait $bench || fail "$(cat bench.log)"
    grep '^number of' bench.log
    [ "$(processes)" = "$before" ] || fail "a node has restarted"
}

step_wrong_document() {
    if try_play --extra-vars '{"quorate_document": "no_such_setting = 1"}'; then
        fail "a wrong document passes"
    fi
    has n1 'cat /etc/quorate/document.toml' work_mem
}

step_changed_node() {
    local former
    former=$(writer)
    set_variable quorate_node '"postgres.log_max_mb = 64"'
    play
    [[ $(restarted) = n?\ n?\ $former ]] || fail "$former wrote, and the order was $(restarted)"
    has n2 'cat /var/lib/quorate/quorate.toml' 'log_max_mb = 64'
}

step_changed_package_with_a_node_down() {
    local before
    dpkg-deb --raw-extract packages/*.deb next
    rm packages/*.deb
    sed -i 's/^Version: .*/&+next/' next/DEBIAN/control
    echo next >> next/usr/bin/quorate
    dpkg-deb -Znone --build next packages
    on n3 'systemctl stop quorate'
    before=$(processes)
    if try_play --limit n1,n2 --extra-vars quorate_timeout=15; then
        fail "the playbook passes while n3 is down"
    fi
    grep -o 'No further node restarts[^"]*' play.log | tail -n 1
    [ "$(processes)" = "$before" ] || fail "a second node has stopped"
    play
    [ "$(restarted | wc -w)" = 2 ] || fail "the next run restarted only $(restarted)"
    play_without_change
    sql shop $MARK-2 'SELECT count(*) FROM orders'
}

start_hosts postgresql ca-certificates
cd "$work"
ssh-keygen -q -t ed25519 -N '' -f key
for i in 1 2 3; do
    install -D -m 600 key.pub "n$i/root/.ssh/authorized_keys"
    echo "10.0.0.$i $(on "n$i" 'cat /etc/ssh/ssh_host_ed25519_key.pub')" >> known_hosts
done
mkdir packages
cp "$package" packages
cat > variables.yml <<END
quorate_packages: $work/packages
quorate_secret: $MARK-$(openssl rand -hex 32)
quorate_superuser_password: $MARK-0
quorate_passwords: {shop: $MARK-1}
quorate_archive_environment: {AWS_SECRET_ACCESS_KEY: $MARK-unused}
quorate_environment: {QUORATE_SMALL: true}
END
for step in install changed_document wrong_document changed_node changed_package_with_a_node_down; do
    "step_$step"
    echo "PASSED $step"
done
