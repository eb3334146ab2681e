//! The limits of the harness.

use std::time::Duration;

/// Clusters in one test process at the same time: the machines have two cores.
pub const CLUSTERS_AT_ONCE: usize = 2;
/// Clusters use memory instead of a disk if at least this much is free.
pub const MEMORY_FREE: u64 = 4 * 1024 * 1024 * 1024;
/// Interval between two checks of a condition. Each check costs a node some milliseconds.
pub const POLL: Duration = Duration::from_millis(60);
/// Interval between two checks whether a cluster is healthy. Health lasts, so no check can miss it.
pub const HEALTH_POLL: Duration = Duration::from_millis(200);
/// How long a new cluster may take from nothing to healthy.
pub const START: Duration = Duration::from_secs(90);
/// How long a cluster may take to serve writes again after a single fault.
pub const RECOVER: Duration = Duration::from_secs(30);
/// How long a node may take to be a full member again, a clone included.
pub const REJOIN: Duration = Duration::from_secs(90);
/// How long a region may take to apply another one's changes, on a busy host.
pub const CONVERGE: Duration = Duration::from_secs(90);
/// How long a command of the command line may take.
pub const COMMAND: Duration = Duration::from_secs(180);
/// How long the status page may take to answer.
pub const STATUS: Duration = Duration::from_secs(1);
/// How long a page may take if the node is expected to answer.
pub const PAGE: Duration = Duration::from_secs(15);
/// How long a query through a private socket may take.
pub const LOCAL_QUERY: Duration = Duration::from_secs(10);
/// How long a query with elevated rights through a gateway may take.
pub const ADMIN_QUERY: Duration = Duration::from_secs(15);
/// Last lines of each node's log that a failure prints.
pub const LOG_TAIL: usize = 40;
/// Bytes a cable carries at once.
pub const CABLE_CHUNK: usize = 64 * 1024;
/// First port for nodes. It is below the range that the kernel assigns by itself.
pub const PORT_FIRST: u16 = 12_000;
/// Number of ports to try, from the first on.
pub const PORT_COUNT: u16 = 18_000;
/// Time between two writes of a workload client.
pub const WRITE_INTERVAL: Duration = Duration::from_millis(10);
/// How long a workload client waits for a login.
pub const CONNECT_LIMIT: Duration = Duration::from_millis(500);
/// How long a workload client waits for a statement.
pub const STATEMENT_LIMIT: Duration = Duration::from_secs(1);
/// Pause after a failed login, so that clients do not flood a cluster that rejects them.
pub const LOGIN_PAUSE: Duration = Duration::from_millis(10);
/// Size of an HTTP answer that is read.
pub const ANSWER_MAX: u64 = 4 * 1024 * 1024;
/// Most sessions that a crowd opens to find a server's limit.
pub const CROWD_MAX: usize = 300;
/// Attempts of a crowd to take all connections of an application.
pub const CROWD_TRIES: usize = 20;
/// Most ids in the message of a failed check.
pub const NAMED_MAX: usize = 10;
/// How long a session waits for the next bytes of an answer.
pub const ANSWER: Duration = Duration::from_secs(20);
/// How long a client of an attack waits for an answer: one of these at random. The gateway holds
/// clients for 10 s.
pub const PATIENCE: [Duration; 3] =
    [Duration::from_secs(2), Duration::from_secs(5), Duration::from_secs(15)];
/// The longest pause of a client of an attack between two operations.
pub const PACE: Duration = Duration::from_millis(40);
/// Size of a node's disk that can be filled.
pub const DISK_MIB: u32 = 1024;
/// How long a client of a ready node waits for each answer.
pub const READY_ANSWER: Duration = Duration::from_secs(3);
/// How long a node may say that it is ready without serving, while another node serves.
pub const NOTICED: Duration = Duration::from_secs(6);
/// The same while no node serves. Gateways hold clients for 10 s.
pub const HELD_IN_VAIN: Duration = Duration::from_secs(16);
/// Busy loops with which PostgreSQL needs seconds for an answer.
pub const STARVING_LOOPS: usize = 100;
/// Attempts to resume replay.
pub const RESUMES: usize = 20;
/// Connections that fill a quorum table.
pub const FILLERS: usize = 12;
/// Attempts to write one batch of items.
pub const BATCH_TRIES: usize = 5;

/// Idle time after which a cable asks whether the dialling side lives: as long as a node waits.
pub const CABLE_KEEPALIVE: Duration = Duration::from_secs(5);
