//! Compares the verdicts on pages with those of a real server.

use std::path::Path;

use quorate_core::Lsn;
use quorate_core::damage::BadPage;
use quorate_postgres::{Mode, PageFiles};
use quorate_wal::ControlFile;
use quorate_wal::page::{self, RelationFile, Verdict};

use crate::harness::{directory, node};

#[tokio::test]
async fn each_page_of_a_real_server_is_intact_until_the_server_rejects_it() {
    let root = directory();
    let server = node(root.path(), "a").await;
    let data = &server.options.data_dir;
    server.start().await;
    server.promote(2).await;
    let position = async || server.sql("SELECT pg_current_wal_insert_lsn()").await.parse::<Lsn>();
    let before = position().await.unwrap();
    server.sql("CREATE TABLE t AS SELECT generate_series(1, 5000) AS id").await;
    server.sql("VACUUM FREEZE t").await;
    let written = before..=position().await.unwrap();
    let file = server.sql("SELECT pg_relation_filepath('t')").await;
    let table = data.join(&file);
    server.server.stop(Mode::Fast).await;
    let control = ControlFile::parse(&std::fs::read(data.join(ControlFile::PATH)).unwrap());
    assert!(control.unwrap().has_checksums());
    let intact: usize = ["global", "base/5"].map(|dir| intact_pages(data, dir)).iter().sum();
    assert!(intact > 500, "{intact}");

    let mut bytes = std::fs::read(&table).unwrap();
    let (pages, _) = bytes.as_chunks_mut();
    assert!(written.contains(&page::lsn(&pages[0])));
    pages[1][5000] ^= 1;
    pages[2] = pages[0];
    pages[3].fill(0);
    pages[4][..512].fill(0);
    let verdicts = [0, 1, 2, 3, 4].map(|block| page::verify(&pages[block], block as u32, true));
    let [intact, damaged] = [Verdict::Intact, Verdict::Damaged];
    assert_eq!(verdicts, [intact, damaged, damaged, Verdict::Zeros, damaged]);
    std::fs::write(&table, bytes).unwrap();
    server.start().await;
    for (block, verdict) in verdicts.into_iter().enumerate() {
        let read = server.try_sql(&format!("SELECT id FROM t WHERE ctid = '({block},1)'")).await;
        let code = read.err().map(|error| error.code().unwrap().code().to_owned());
        assert_eq!(code.as_deref(), (verdict == damaged).then_some("XX001"), "block {block}");
    }

    let forged = format!("invalid page in block 0 of relation {file}");
    let raise = format!("DO $$BEGIN RAISE '{forged}' USING ERRCODE = 'XX001'; END$$");
    server.try_sql(&raise).await.unwrap_err();
    server.server.log_mark();
    let suspects = server.server.take_suspect_pages();
    let at = |block| BadPage { file: file.clone(), block };
    assert!(suspects.contains(&at(0)), "{suspects:?}");
    assert_eq!(PageFiles::open(&server.options).unwrap().damaged(&suspects), [1, 2, 4].map(at));
}

#[tokio::test]
async fn a_file_is_named_by_its_relation_and_a_block_is_found_in_a_later_file() {
    let root = directory();
    let server = node(root.path(), "a").await;
    server.start().await;
    server.promote(2).await;
    server.sql("CREATE DATABASE shop").await;
    let create = "CREATE TABLE \"`t`\" (id int CONSTRAINT key PRIMARY KEY, body text)";
    server.sql_in("shop", create).await;
    let toast = "(SELECT reltoastrelid FROM pg_class WHERE relname = '`t`')";
    for (relation, fork, expected) in [
        ("'key'", "", "index public.key in database shop"),
        (toast, "", "TOAST table of public.\"'t'\" in database shop"),
        ("'pg_authid'", "_vm", "visibility map of table pg_catalog.pg_authid"),
    ] {
        let file = server.sql_in("shop", &format!("SELECT pg_relation_filepath({relation})")).await;
        assert_eq!(server.admin.relation_of(&(file + fork)).await.unwrap().unwrap(), expected);
    }
    assert_eq!(server.admin.relation_of("base/5/99999").await.unwrap(), None);

    // A first page of a relation is a misplaced one at the beginning of its second gigabyte.
    let data = &server.options.data_dir;
    std::fs::copy(data.join("base/1/1247"), data.join("base/5/99999.1")).unwrap();
    let at = |file: &str, block| BadPage { file: file.to_owned(), block };
    let damaged = PageFiles::open(&server.options).unwrap().damaged(&[at("base/5/99999", 131_072)]);
    assert_eq!(damaged, [at("base/5/99999.1", 0)]);
}

/// Counts them in one directory, which must have no damaged page.
fn intact_pages(data: &Path, dir: &str) -> usize {
    let mut count = 0;
    for entry in std::fs::read_dir(data.join(dir)).unwrap().map(Result::unwrap) {
        let path = format!("{dir}/{}", entry.file_name().to_string_lossy());
        if RelationFile::parse(&path).is_some() {
            let bytes = std::fs::read(entry.path()).unwrap();
            for (block, page) in (0..).zip(bytes.as_chunks().0) {
                let verdict = page::verify(page, block, true);
                assert_ne!(verdict, Verdict::Damaged, "block {block} of {path}");
                count += usize::from(verdict == Verdict::Intact);
            }
        }
    }
    count
}
