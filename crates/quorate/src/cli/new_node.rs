//! The arguments of the commands that create a node.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::Args;
use clap::builder::BoolishValueParser;
use quorate_core::NodeId;
use quorate_core::document::Timing;

use super::{from_archive, take_over, timing};

/// Name and addresses of a new node.
#[derive(Debug, Clone, Args)]
pub struct NodeArgs {
    /// Name of the node: lower-case letters, digits, '-', '_'. Default: the host's name.
    #[arg(long)]
    pub name: Option<NodeId>,
    /// Name or address by which the other nodes reach this host. Default: the host's name.
    #[arg(long)]
    pub advertise: Option<String>,
    /// The node's zone, such as a data centre. The nodes of a zone can fail together.
    #[arg(long, default_value = "")]
    pub zone: String,
    /// Listening address for applications. Default: 0.0.0.0:6432, or with --take-over the address of
    /// that server.
    #[arg(long)]
    pub gateway: Option<SocketAddr>,
    /// Directory of a Unix socket for applications. Default: /var/run/postgresql if that exists and
    /// --dir has its default, or with --take-over the directories of that server.
    #[arg(long, value_name = "DIR")]
    pub socket: Vec<PathBuf>,
    /// Listening address for other nodes.
    #[arg(long, default_value = "0.0.0.0:6433")]
    pub link: SocketAddr,
    /// Listening address for the web page, the API and metrics. By default only this host can
    /// connect; use 0.0.0.0:6434 for other hosts.
    #[arg(long, default_value = "127.0.0.1:6434")]
    pub web: SocketAddr,
    /// Listening address for quorum tables, after `quorate tables on`. Default: port 8000 at the
    /// address of --gateway.
    #[arg(long)]
    pub tables: Option<SocketAddr>,
    /// Directory of PostgreSQL's programs. Default: the newest supported version on this host.
    #[arg(long)]
    pub postgres_bin: Option<PathBuf>,
    /// Directory on a disk of its own for PostgreSQL's WAL. Default: within the data directory.
    #[arg(long)]
    pub wal_dir: Option<PathBuf>,
}

/// `quorate init`.
#[derive(Debug, Clone, Args)]
pub struct InitArgs {
    #[command(flatten)]
    pub node: NodeArgs,
    /// The timing of commits: quorum, sync, semi_sync or async.
    #[arg(long, value_parser = timing, default_value = "quorum", conflicts_with = "from_archive")]
    pub timing: Timing,
    /// Let a new cluster keep PostgreSQL's small default settings, and schedule no backups. For
    /// tests, and for several nodes on one host.
    #[arg(long, env = "QUORATE_SMALL", value_parser = BoolishValueParser::new())]
    pub small: bool,
    /// File with the password for the superuser `postgres`. Default: a random password, or with
    /// --from-archive the former one.
    #[arg(long, conflicts_with = "take_over")]
    pub superuser_password_file: Option<PathBuf>,
    /// Follow a leader until `quorate lead`. The source is one of these:
    ///   HOST:6433             a node of another cluster; asks for the token of
    ///                         `quorate token --follower`, or reads QUORATE_TOKEN
    ///   "host=A,B user=NAME"  any PostgreSQL, with the password in PGPASSWORD
    ///   /mnt/backups, s3://…  a cluster's archive
    #[arg(long, value_name = "SOURCE", verbatim_doc_comment, group = "continues")]
    #[arg(conflicts_with_all = ["take_over", "timing", "superuser_password_file", "Recovery", "key_file", "yes"])]
    pub follow: Option<String>,
    #[command(flatten, next_help_heading = "From a running server")]
    pub existing: take_over::TakeOver,
    #[command(flatten, next_help_heading = "From an archive")]
    pub source: from_archive::FromArchive,
}

/// `quorate join`.
#[derive(Debug, Clone, Args)]
pub struct JoinArgs {
    /// The link port of any node of the cluster: host:6433
    pub address: String,
    /// The join token from `quorate token`. Without this option, `join` reads the join token from
    /// standard input, because other users of this host can see a command's arguments.
    #[arg(long, env = "QUORATE_TOKEN", hide_env_values = true)]
    pub token: Option<String>,
    #[command(flatten)]
    pub node: NodeArgs,
    /// Join as a witness, which votes and holds no data.
    #[arg(long, conflicts_with = "take_over")]
    pub witness: bool,
    /// Join even if the cluster and this host cannot reach each other's advertised addresses yet.
    /// Use this option if you will open a firewall later, or use `routes` in quorate.toml.
    #[arg(long)]
    pub no_check: bool,
    #[command(flatten, next_help_heading = "With a running standby")]
    pub existing: take_over::TakeOver,
}
