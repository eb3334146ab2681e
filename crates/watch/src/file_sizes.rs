//! The sizes of a database's files. PostgreSQL's own functions would lock each table.

use std::collections::BTreeMap;
use std::fs::{DirEntry, read_dir};
use std::path::Path;

#[derive(Debug, Default)]
pub(crate) struct FileSizes {
    /// As `pg_database_size`.
    pub total: u64,
    /// All forks and segments, by `relfilenode`.
    pub relations: BTreeMap<u32, u64>,
}

/// `None` if the database has no files, as while a copy replaces the data. Blocks.
pub(crate) fn read(data: &Path, major: u32, database: u32) -> Option<FileSizes> {
    let version = format!("PG_{major}_");
    let tablespaces = entries(&data.join("pg_tblspc")).flat_map(|link| entries(&link.path()));
    let own = tablespaces.filter(|it| it.file_name().to_string_lossy().starts_with(&version));
    let places = own.map(|it| it.path()).chain([data.join("base")]);
    let mut sizes = FileSizes::default();
    for file in places.flat_map(|place| entries(&place.join(database.to_string()))) {
        let bytes = file.metadata().map_or(0, |it| it.len());
        sizes.total += bytes;
        let name = file.file_name();
        if let Some(number) = name.to_str().and_then(|it| it.split(['.', '_']).next()?.parse().ok())
        {
            *sizes.relations.entry(number).or_default() += bytes;
        }
    }
    (sizes.total > 0).then_some(sizes)
}

fn entries(dir: &Path) -> impl Iterator<Item = DirEntry> + use<> {
    read_dir(dir).into_iter().flatten().map_while(Result::ok)
}
