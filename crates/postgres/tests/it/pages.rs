//! Compares the verdicts on pages with those of a real server.

use std::path::Path;

use quorate_core::Lsn;
use quorate_postgres::Mode;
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
    let table = data.join(server.sql("SELECT pg_relation_filepath('t')").await);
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
