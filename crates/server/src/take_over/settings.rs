//! Decides which of a server's settings go into the cluster document. Pure.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use quorate_postgres::Settings;
use quorate_postgres::limits::WAL_SENDERS_MIN;

use super::facts::Facts;
use super::report::{Kind, Report, some};

/// Settings about the former host's places and ports, or about streaming from the former primary.
/// Their replacement is what a take-over is for, so the report does not list them.
const REPLACED: [&str; 13] = [
    "cluster_name",
    "config_file",
    "data_directory",
    "external_pid_file",
    "hba_file",
    "hot_standby",
    "ident_file",
    "listen_addresses",
    "port",
    "primary_",
    "recovery_",
    "ssl",
    "unix_socket_",
];

/// Settings about standbys that Quorate does not manage.
const OF_FORMER_STANDBYS: [&str; 3] =
    ["archive_cleanup_command", "sync_replication_slots", "synchronized_standby_slots"];

const WAL_SENDERS: &str = "max_wal_senders";
/// Senders beside today's: one for commits, one for a backup, and two for the copy of a new node.
const WAL_SENDERS_SPARE: u64 = 4;

/// Whether a setting is about a server's own host or standbys, and so means nothing in a cluster.
pub fn is_of_former_host(name: &str) -> bool {
    REPLACED.iter().any(|start| name.starts_with(start)) || OF_FORMER_STANDBYS.contains(&name)
}

/// The settings for `[postgresql]`. `is_owned` tells whether Quorate chooses a setting itself.
pub(super) fn carried(
    facts: &Facts,
    is_owned: impl Fn(&str) -> bool,
    report: &mut Report,
) -> BTreeMap<String, String> {
    let chosen =
        facts.chosen.iter().filter(|(name, _)| !REPLACED.iter().any(|r| name.starts_with(r)));
    let (left, mut carried): (BTreeMap<_, _>, BTreeMap<_, _>) =
        chosen.map(|(name, value)| (name.clone(), value.clone())).partition(|(name, _)| {
            name != WAL_SENDERS && is_owned(name) || OF_FORMER_STANDBYS.contains(&name.as_str())
        });
    carried.remove(WAL_SENDERS);
    carried
        .extend(wal_senders(facts, report).map(|most| (WAL_SENDERS.to_owned(), most.to_string())));
    report.add(
        Kind::Ok,
        format!(
            "{} settings go into the cluster document: {}",
            carried.len(),
            some(carried.keys())
        ),
    );
    if !left.is_empty() {
        let names = quorate_core::because::list(left.keys());
        report.add(Kind::Differs, format!("Quorate chooses these settings itself: {names}"));
    }
    if !facts.waiting.is_empty() {
        report.add(
            Kind::Warning,
            format!(
                "new values of {} wait for a restart, and take effect with the take-over",
                some(&facts.waiting)
            ),
        );
    }
    if facts.setting("archive_mode") != "off" {
        report.add(
            Kind::Warning,
            "whichever node is the writer runs archive_command, without the former service's environment: make it work on every host",
        );
    }
    if facts.setting("logging_collector") == "on" {
        report.add(Kind::Differs, "PostgreSQL logs to pg/postgresql.log in the node's directory");
    }
    if !facts.setting("synchronous_standby_names").is_empty() {
        report.add(
            Kind::Warning,
            "commits wait for no standby until the first one has joined: join it at once",
        );
    }
    if ["off", "local"].contains(&facts.setting("synchronous_commit")) {
        report.add(
            Kind::Differs,
            "commits wait for disks and standbys, unless you choose another `timing`",
        );
    }
    carried
}

/// The server's `max_wal_senders`, if Quorate's own value would do harm. A standby stops replay when
/// its primary's value rises above its own, and the server cannot start as a standby with less.
fn wal_senders(facts: &Facts, report: &mut Report) -> Option<u64> {
    let (theirs, ours) =
        (facts.number(WAL_SENDERS), u64::from(Settings::default().max_wal_senders));
    let may_have_standbys = facts.standbys > 0 || !facts.slots.is_empty();
    if theirs == ours || theirs < ours && !may_have_standbys {
        return None;
    }
    let needed = u64::from(WAL_SENDERS_MIN).max(facts.senders + WAL_SENDERS_SPARE);
    if theirs < needed {
        report.obstacle(format!(
            "{WAL_SENDERS} is {theirs}, and Quorate needs {needed}. Raise it and restart PostgreSQL, on \
             the standbys first"
        ));
    } else if theirs < ours {
        report.add(Kind::Warning, format!(
            "{WAL_SENDERS} stays {theirs} for the standbys' sake. Once all have joined, get Quorate's \
             {ours}: `quorate config unset postgresql.{WAL_SENDERS}`"
        ));
    }
    Some(theirs)
}

/// Values with which Quorate could not start the server as a standby.
pub(super) fn check(facts: &Facts, report: &mut Report) {
    let ours = Settings::default();
    for error in &facts.file_errors {
        report.obstacle(format!("a configuration file has an error, in {error}. Correct it"));
    }
    if facts.setting("wal_level") == "minimal" {
        report.obstacle("wal_level is minimal, so no standby can replay this WAL. Set it to replica, and restart PostgreSQL");
    }
    if facts.slots.len() >= ours.max_replication_slots as usize {
        let most = ours.max_replication_slots;
        report.obstacle(format!(
            "the server has {} slots, and Quorate allows {most} with its own. Drop some",
            facts.slots.len()
        ));
    }
    if facts.is_standby && facts.number("recovery_min_apply_delay") > 0 {
        report.loss("delay", "this is a delayed standby, and would replay everything at once. Join a new node with the role `delayed` instead");
    }
}

/// The gateway's address that clients of the former server reach.
pub(super) fn former_address(facts: &Facts, port: u16) -> SocketAddr {
    let is_far_v6 = |address: IpAddr| address.to_canonical().is_ipv6() && !address.is_loopback();
    let all = match facts.clients.iter().filter_map(|client| client.address).any(is_far_v6) {
        // Linux lets clients of IPv4 reach this address too.
        true => IpAddr::from(Ipv6Addr::UNSPECIFIED),
        false => IpAddr::from(Ipv4Addr::UNSPECIFIED),
    };
    let address = match facts.setting("listen_addresses").trim() {
        "" | "localhost" => Ipv4Addr::LOCALHOST.into(),
        // The access rules still decide who gets in.
        one_or_more => one_or_more.parse().unwrap_or(all),
    };
    SocketAddr::new(address, port)
}
