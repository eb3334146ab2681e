//! Which server answered a transaction, and why.

/// Where a transaction went, and why there.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Route {
    Replica,
    Writer(Because),
}

impl Route {
    pub(super) fn index(self) -> usize {
        match self {
            Route::Replica => 0,
            Route::Writer(because) => because as usize + 1,
        }
    }

    pub(crate) fn labels(self) -> (&'static str, &'static str) {
        match self {
            Route::Replica => ("replica", ""),
            Route::Writer(because) => ("writer", because.label()),
        }
    }

    pub(super) fn all() -> impl Iterator<Item = Self> {
        std::iter::once(Route::Replica).chain(Because::ALL.into_iter().map(Route::Writer))
    }
}

/// Why the writer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Because {
    /// It may write.
    Writes,
    /// Reads are not split off, or the session asked for the writer.
    Asked,
    /// The level can only be had from the writer.
    Strong,
    /// No replica is known.
    NoReplica,
    /// No replica is known to have replayed what the session wrote or saw.
    NotReplayed,
    /// Every replica is further behind than allowed.
    Lag,
    /// A standby rejected this statement before.
    Refused,
    /// The session's transactions are serializable, which standbys do not support.
    Serializable,
    /// At `fresh`: several statements, or a statement that is no query.
    NotOneQuery,
    /// At `fresh`: the statement is very long, or was slow or had a large result on a replica.
    LargeOrSlow,
    /// At `fresh`: the writer may show commits of this database before standbys have them.
    AsyncCommits,
    /// At `fresh`: the writer's node granted no floor in time.
    NoFloor,
    /// At `fresh`: a replica answered, but the writer was not known to show the same commits.
    NotVisible,
    /// At `fresh`: no replica had less to do.
    LeastBusy,
    /// At `fresh`: a view, a policy or the like may run code that only the writer may run.
    VolatileCode,
    /// At `fresh`: DDL has committed, and the gateway has not read the new definitions yet.
    NewDefinitions,
    /// At `fresh`: the query may read the clock, and a replica's may be behind the writer's.
    Clock,
}

impl Because {
    /// All of them, for counters.
    pub(crate) const ALL: [Because; 17] = [
        Because::Writes,
        Because::Asked,
        Because::Strong,
        Because::NoReplica,
        Because::NotReplayed,
        Because::Lag,
        Because::Refused,
        Because::Serializable,
        Because::NotOneQuery,
        Because::LargeOrSlow,
        Because::AsyncCommits,
        Because::NoFloor,
        Because::NotVisible,
        Because::LeastBusy,
        Because::VolatileCode,
        Because::NewDefinitions,
        Because::Clock,
    ];

    /// As a label.
    pub(crate) fn label(self) -> &'static str {
        match self {
            Because::Writes => "writes",
            Because::Asked => "asked",
            Because::Strong => "strong",
            Because::NoReplica => "no_replica",
            Because::NotReplayed => "not_replayed",
            Because::Lag => "lag",
            Because::Refused => "refused",
            Because::Serializable => "serializable",
            Because::NotOneQuery => "not_one_query",
            Because::LargeOrSlow => "large_or_slow",
            Because::AsyncCommits => "async_commits",
            Because::NoFloor => "no_floor",
            Because::NotVisible => "not_visible",
            Because::LeastBusy => "least_busy",
            Because::VolatileCode => "volatile_code",
            Because::NewDefinitions => "new_definitions",
            Because::Clock => "clock",
        }
    }
}
