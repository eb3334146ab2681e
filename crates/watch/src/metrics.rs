//! Series for Prometheus. Those that `postgres_exporter` has too bear its names.

mod sources;

use std::sync::Arc;

use quorate_api::database::Table;
use quorate_api::queries::greatest;
use sources::{BUSIEST, SOURCES};

use crate::databases::Databases;
use crate::session::{Failure, Session};
use crate::visits::Visits;

/// Series of one metric.
const SERIES_MAX: usize = 500;

/// A metric with its series.
#[derive(Debug, Clone)]
pub struct Family {
    /// Its whole name.
    pub name: &'static str,
    /// What it measures.
    pub help: &'static str,
    /// How it changes.
    pub kind: Kind,
    /// The names of its labels.
    pub labels: &'static [&'static str],
    /// Its values.
    pub series: Vec<Series>,
}

/// The value of each label, and that of the metric.
pub type Series = (Arc<[String]>, f64);

/// How a metric changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// In both directions.
    Gauge,
    /// It grows until a reset.
    Counter,
}

/// All metrics of any version, without series.
pub fn described() -> Vec<Family> {
    let mut all = of_scrape(false, false);
    all.extend(SOURCES.iter().flat_map(sources::Source::families));
    all.extend(of_visits(&Visits::default(), &Databases::new()));
    all.sort_by_key(|it| it.name);
    all.dedup_by_key(|it| it.name);
    all.into_iter().map(|family| Family { series: Vec::new(), ..family }).collect()
}

/// The metrics of the whole server.
pub(crate) async fn read(session: &Session, major: u32) -> Result<Vec<Family>, Failure> {
    let mut all = Vec::new();
    for source in SOURCES.iter().filter(|it| it.versions.contains(&major)) {
        let columns = source.labels.iter().copied().chain(source.columns.iter().map(|it| it.value));
        let (columns, from) = (Vec::from_iter(columns).join(", "), source.from);
        let sql =
            format!("WITH busiest AS ({BUSIEST}) SELECT {columns} FROM {from} LIMIT {SERIES_MAX}");
        let mut families = Vec::from_iter(source.families());
        for row in session.rows(&sql).await? {
            let labels: Arc<[String]> = (0..source.labels.len()).map(|at| row.get(at)).collect();
            for (family, at) in families.iter_mut().zip(labels.len()..) {
                family.series.extend(row.optional(at).map(|value| (Arc::clone(&labels), value)));
            }
        }
        all.extend(families);
    }
    Ok(all)
}

pub(crate) fn of_scrape(is_up: bool, is_read: bool) -> Vec<Family> {
    vec![
        single("pg_up", "Whether PostgreSQL accepts connections", is_up.into()),
        single(
            "pg_exporter_last_scrape_error",
            "Whether its other series are missing",
            (!is_read).into(),
        ),
    ]
}

pub(crate) fn of_visits(visits: &Visits, databases: &Databases) -> Vec<Family> {
    let sizes = databases.iter().filter_map(|(oid, it)| Some((&it.name, visits.bytes(*oid)?)));
    let sizes = greatest(sizes, SERIES_MAX, |it| it.1).into_iter();
    let series = sizes.map(|(name, bytes)| ([name.clone()].into(), bytes as f64)).collect();
    let size = single("pg_database_size_bytes", "Size of the database's files", 0.0);
    let unread = visits.unread(databases) as f64;
    let mut all = vec![
        Family { labels: &["datname"], series, ..size },
        single(
            "quorate_postgres_unread_databases",
            "Databases in use whose tables are missing",
            unread,
        ),
    ];
    let tables = visits.notable_tables();
    all.extend(OF_TABLES.map(|(name, kind, help, value)| {
        let series = tables.iter().map(|it| (it.key().map(str::to_owned).into(), value(it) as f64));
        Family {
            name,
            help,
            kind,
            labels: &["datname", "schemaname", "relname"],
            series: series.collect(),
        }
    }));
    all
}

fn single(name: &'static str, help: &'static str, value: f64) -> Family {
    Family { name, help, kind: Kind::Gauge, labels: &[], series: vec![([].into(), value)] }
}

type TableMetric = (&'static str, Kind, &'static str, fn(&Table) -> u64);

#[rustfmt::skip]
const OF_TABLES: [TableMetric; 9] = [
    ("pg_stat_user_tables_table_size_bytes", Kind::Gauge, "Size without indexes", |it| it.table_bytes),
    ("pg_stat_user_tables_index_size_bytes", Kind::Gauge, "Size of the indexes", |it| it.index_bytes),
    ("pg_stat_user_tables_n_live_tup", Kind::Gauge, "Estimated live rows", |it| it.live_rows),
    ("pg_stat_user_tables_n_dead_tup", Kind::Gauge, "Estimated dead rows", |it| it.dead_rows),
    ("pg_stat_user_tables_seq_scan", Kind::Counter, "Sequential scans", |it| it.scans),
    ("pg_stat_user_tables_seq_tup_read", Kind::Counter, "Rows of sequential scans", |it| it.scanned_rows),
    ("pg_stat_user_tables_idx_scan", Kind::Counter, "Index scans", |it| it.index_scans),
    ("pg_stat_user_tables_last_vacuum", Kind::Gauge, "Time of the last VACUUM, or 0",
        |it| it.vacuumed_at.unwrap_or_default() / 1000),
    ("pg_stat_user_tables_last_autovacuum", Kind::Gauge, "Time of the last autovacuum, or 0",
        |it| it.autovacuumed_at.unwrap_or_default() / 1000),
];
