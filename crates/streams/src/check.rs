//! Finds every obstacle to a new stream or to further tables, and changes nothing.

use quorate_agent::Database;
use quorate_api::streams::{CreateStreamRequest, StreamTable};
use quorate_core::because::list;
use quorate_core::combinations::{self, Checked, Operation};
use quorate_core::human_readable::bytes;
use quorate_core::limits::{SLOT_BUDGET_MIN, SLOT_WORDS_MAX};
use quorate_core::state::State;
use quorate_core::streams::{STREAMS_MAX, Stream, Table};
use quorate_sql::{Error, ListedTables, Session};
use serde_json::json;

use crate::catalog::{self, STRAYS};
use crate::feed::local_server;
use crate::layout::{self, Layout};
use crate::limits::{DEFINITION_MAX, NAME_MAX, TABLES_MAX};
use crate::snapshot::source;

/// A publication that is never committed.
const TRIAL: &str = "quorate_trial_of_stream";

/// The way that works for a table of an extension's catalog.
const THROUGH_A_TABLE: &str =
    "Let a trigger copy the changes into an ordinary table, and name that one";

/// The types that print the name of an object: `regclass` and its kin, and `aclitem`.
const NAMING_TYPES: [u32; 13] =
    [24, 1033, 1034, 2202, 2203, 2204, 2205, 2206, 3734, 3769, 4089, 4096, 4191];

/// The class of SQLSTATEs for a name that PostgreSQL does not find.
const NAME_ERRORS: &str = "42";

/// A stream needs two slots, and so does the anchor.
const HAS_FREE_SLOTS: &str = "SELECT count(*) FILTER (WHERE slot_name !~ '^quorate_anchor') + 4 <= current_setting('max_replication_slots')::int FROM pg_replication_slots";

/// Returns the obstacles and notes, and the tables as the stream would record them.
///
/// # Errors
/// If the server cannot be asked.
pub async fn check(
    database: &Database,
    state: &State,
    ask: &CreateStreamRequest,
) -> Result<(Checked, Vec<Table>), crate::Error> {
    let uses = combinations::in_use(state);
    let mut checked = combinations::check(Operation::CreateStream, Some(&ask.database), &uses);
    checked.obstacles.extend(of_request(state, ask));
    let db = match catalog::open(&local_server(database, &ask.database)).await {
        Ok(db) => db,
        Err(error) => {
            checked.obstacles.push(error.to_string());
            return Ok((checked, Vec::new()));
        }
    };
    let tables = of_tables(&db, &[], &ask.tables, &mut checked).await?;
    if !ask.no_snapshot {
        checked.obstacles.extend(try_reading(&db, &tables).await?);
    }
    if !db.value::<bool>(HAS_FREE_SLOTS, &[]).await? {
        checked
            .obstacles
            .push("fewer than 2 replication slots are free: see `quorate slots`".to_owned());
    }
    let version = db.value("current_setting('server_version_num')::int", &[]).await?;
    if let Err(why) = quorate_core::slots::anchor::check_version(version) {
        checked
            .notes
            .push(format!("each change of writer ends the stream with a gap, because {why}"));
    }
    Ok((checked, tables))
}

/// The same for further tables of a stream. Returns all its tables, with the new ones last.
///
/// # Errors
/// If the server cannot be asked.
pub async fn check_added(
    database: &Database,
    stream: &Stream,
    chosen: &[StreamTable],
) -> Result<(Checked, Vec<Table>), crate::Error> {
    let mut checked = Checked { obstacles: Vec::new(), notes: Vec::new() };
    let db = catalog::open(&local_server(database, &stream.database)).await?;
    let tables = of_tables(&db, &stream.tables, chosen, &mut checked).await?;
    if stream.has_snapshots {
        checked.obstacles.extend(try_reading(&db, &tables[stream.tables.len()..]).await?);
    }
    if chosen.is_empty() {
        checked.obstacles.push("name a table".to_owned());
    } else if tables.len() > TABLES_MAX || chosen.len() > TABLES_MAX {
        checked.obstacles.push(format!("a stream has at most {TABLES_MAX} tables: create another"));
    } else if json!(tables).to_string().len() > DEFINITION_MAX {
        let why = format!("the definition exceeds {DEFINITION_MAX} bytes: create another stream");
        checked.obstacles.push(why);
    }
    Ok((checked, tables))
}

/// Returns the present tables, and then the chosen ones. A present table's obstacle counts only if a
/// chosen one causes it.
async fn of_tables(
    db: &Session,
    present: &[Table],
    chosen: &[StreamTable],
    checked: &mut Checked,
) -> Result<Vec<Table>, Error> {
    let mut tables = present.to_vec();
    for chosen in chosen.iter().take(TABLES_MAX) {
        match resolve(db, chosen).await {
            Ok(table) if present.iter().any(|it| it.label() == table.label()) => {
                checked.obstacles.push(format!("the stream has table {} already", table.label()));
            }
            Ok(table) if tables.iter().any(|it| it.label() == table.label()) => {
                checked.obstacles.push(format!("table {} is named twice", table.label()));
            }
            Ok(table) => tables.push(table),
            Err(error @ Error::Connection { .. }) => return Err(error),
            Err(error) => checked.obstacles.push(format!("table {}: {error}", chosen.name)),
        }
    }
    for table in tables.iter_mut().skip(present.len()).filter(|it| it.filter.is_some()) {
        match try_filter(db, table).await {
            Ok(columns) => table.filter_columns = columns,
            Err(error) => checked.obstacles.push(format!(
                "the condition for {}: {error}. Use its columns, and built-in immutable functions",
                table.label()
            )),
        }
        db.batch("ROLLBACK").await?;
    }
    let (before, after) = (layouts(db, present).await?, layouts(db, &tables).await?);
    let listed = ListedTables::of(db).await?;
    for (at, (table, layout)) in tables.iter().zip(&after).enumerate() {
        let Some(known) = before.get(at) else {
            if let Some(why) = listed.obstacles(|id, _| layout.id == Some(id)).pop() {
                checked.obstacles.push(format!("{why}. {THROUGH_A_TABLE}"));
                continue;
            }
            of_table(table, layout, checked);
            continue;
        };
        let new = layout.obstacles.iter().filter(|why| !known.obstacles.contains(why));
        checked.obstacles.extend(new.map(|why| format!("table {}: {why}", table.label())));
    }
    Ok(tables)
}

/// Plans each table's snapshot, and returns the obstacles. The planner reads the SQL functions in a
/// table's indexes and statistics, and Quorate's safe `search_path` may not find the names in them.
async fn try_reading(db: &Session, tables: &[Table]) -> Result<Vec<String>, Error> {
    let mut obstacles = Vec::new();
    for (table, layout) in tables.iter().zip(layouts(db, tables).await?) {
        if !layout.obstacles.is_empty() {
            continue;
        }
        let plan = async {
            let owner = db.as_owner_of(&layout::quoted(table)).await?;
            let query = format!("SELECT 1 FROM {} LIMIT 0", source(&owner.table(), &layout));
            owner.list::<u8>(&query, "").await.map(drop)
        };
        match Box::pin(plan).await {
            Err(Error::Sql { message, code, .. }) if code.code().starts_with(NAME_ERRORS) => {
                obstacles.push(format!(
                    "table {}: PostgreSQL cannot plan its snapshot: {message}. If one of its indexes \
                     calls a function, run ALTER FUNCTION … SET search_path for that function",
                    table.label()
                ));
            }
            Err(error @ Error::Connection { .. }) => return Err(error),
            // The table may be locked now.
            Ok(()) | Err(_) => {}
        }
    }
    Ok(obstacles)
}

async fn layouts(db: &Session, tables: &[Table]) -> Result<Vec<Layout>, Error> {
    let found: Option<Vec<Layout>> = db.value(&layout::query(TRIAL, tables), &[]).await?;
    Ok(found.unwrap_or_default())
}

fn of_request(state: &State, ask: &CreateStreamRequest) -> Vec<String> {
    let CreateStreamRequest { name, owner, .. } = ask;
    let is_plain = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-' || b == b'_';
    let rules = [
        (
            (1..=NAME_MAX).contains(&name.len()) && name.bytes().all(is_plain),
            format!("use a name of 1 to {NAME_MAX} lower-case letters, digits, '-' and '_'"),
        ),
        (
            !state.streams.contains_key(name),
            format!("stream {name} exists: choose another name, or drop it"),
        ),
        (
            state.streams.len() < STREAMS_MAX,
            format!("the cluster has {STREAMS_MAX} streams: drop one"),
        ),
        (!ask.database.is_empty(), "name a database".to_owned()),
        ((1..=TABLES_MAX).contains(&ask.tables.len()), format!("name 1 to {TABLES_MAX} tables")),
        (
            !owner.trim().is_empty()
                && owner.len() <= SLOT_WORDS_MAX
                && !owner.contains(char::is_control),
            format!("name the owner in one line of at most {SLOT_WORDS_MAX} bytes"),
        ),
        (
            ask.max_bytes >= SLOT_BUDGET_MIN,
            format!("allow {} of WAL or more", bytes(SLOT_BUDGET_MIN)),
        ),
        (
            ask.max_lag_ms.is_none_or(|ms| ms >= 1000),
            "allow a lag of one second or more".to_owned(),
        ),
        (
            json!(ask).to_string().len() <= DEFINITION_MAX,
            format!("the definition exceeds {DEFINITION_MAX} bytes: split the stream"),
        ),
    ];
    rules.into_iter().filter(|(holds, _)| !holds).map(|(_, why)| why).collect()
}

async fn resolve(db: &Session, chosen: &StreamTable) -> Result<Table, Error> {
    let parts: Vec<String> = db.value("parse_ident($1)::name[]", &[&chosen.name]).await?;
    let (schema, name) = match &parts[..] {
        [name] => ("public".to_owned(), name.clone()),
        [schema, name] => (schema.clone(), name.clone()),
        _ => return Err(Error::Refused("write TABLE or SCHEMA.TABLE".to_owned())),
    };
    let (columns, filter) = (chosen.columns.clone(), chosen.filter.clone());
    Ok(Table { schema, name, columns, filter, filter_columns: Vec::new() })
}

/// Lets PostgreSQL judge a condition, and returns its columns. The caller rolls back.
async fn try_filter(db: &Session, table: &Table) -> Result<Vec<String>, Error> {
    db.batch(&format!("BEGIN; {}", catalog::create(db, TRIAL))).await?;
    catalog::add(db, TRIAL, table).await?;
    let query = layout::query(TRIAL, std::slice::from_ref(table));
    let [layout]: [Layout; 1] = db.value(&query, &[]).await?;
    match db.list::<String>(STRAYS, &[TRIAL, &json!([layout.id]).to_string()]).await?.is_empty() {
        true => Ok(layout.filter_columns),
        false => Err(Error::Refused("its parentheses do not match".to_owned())),
    }
}

fn of_table(table: &Table, layout: &Layout, checked: &mut Checked) {
    let label = table.label();
    checked.obstacles.extend(layout.obstacles.iter().map(|why| format!("table {label}: {why}")));
    for name in table.columns.iter().filter(|_| layout.id.is_some()) {
        if layout.columns.iter().all(|it| it.name != *name) {
            checked
                .obstacles
                .push(format!("table {label} has no column {name} that PostgreSQL can publish"));
        }
    }
    if layout.is_partitioned && layout.is_full {
        checked.notes.push(format!(
            "new partitions of {label} need REPLICA IDENTITY FULL. Quorate sets it about a second \
             after their creation, and their updates may fail until then"
        ));
    }
    let naming = layout.columns.iter().filter(|it| NAMING_TYPES.contains(&it.type_id));
    for name in naming.map(|it| &it.name).filter(|name| table.shows(name)) {
        checked.notes.push(format!(
            "column {name} of {label} shows the names of objects. If one is renamed or dropped, the \
             consumer keeps the former name"
        ));
    }
    if table.columns.is_empty() && !layout.unsent.is_empty() {
        checked.notes.push(format!(
            "PostgreSQL does not publish these generated columns of {label}: {}",
            list(&layout.unsent)
        ));
    }
}
