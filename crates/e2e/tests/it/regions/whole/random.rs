//! Random schema changes of each class, under writes in three regions.

use anyhow::Result;
use quorate_e2e::Scenario;
use quorate_e2e::random::Random;

use super::{lose_slot, trio};

const ROUNDS: u64 = 24;
const SCHEMA: &str = "CREATE TABLE t (id int PRIMARY KEY, a text, n int NOT NULL DEFAULT 0)";

/// `#` is the round.
const ADDITIVE: [&str; 4] = [
    "ALTER TABLE t ADD c# int NOT NULL DEFAULT #; UPDATE t SET c# = id WHERE id % 3 = 0",
    "ALTER TABLE t ADD d# text; ALTER TABLE t RENAME d# TO e#; CREATE INDEX ON t (e#)",
    "CREATE TABLE t# (id serial PRIMARY KEY, n int UNIQUE); INSERT INTO t# (n) SELECT id FROM t",
    "ALTER TABLE t RENAME a TO a#; ALTER TABLE t ADD gone# int; ALTER TABLE t DROP gone#",
];

const QUIET: [&str; 5] = [
    "ALTER TABLE t ALTER n TYPE bigint, ALTER id TYPE bigint",
    "ALTER TABLE t ALTER n TYPE int USING (n + random() * 9)::int % 1000, ALTER id TYPE int",
    "ALTER TABLE t ADD u# uuid NOT NULL DEFAULT gen_random_uuid() UNIQUE; ALTER TABLE t DROP CONSTRAINT t_u#_key",
    "DELETE FROM t WHERE n % 2 = 1; ALTER TABLE t ADD CONSTRAINT even CHECK (n % 2 = 0); ALTER TABLE t DROP CONSTRAINT even",
    "TRUNCATE t; INSERT INTO t (id) SELECT generate_series(0, 9)",
];

const IMPOSSIBLE: &str = "ALTER TABLE t ALTER id TYPE bigint USING id + 100";

#[test]
#[ignore = "long, alone"]
fn regions_converge_under_random_schema_changes() -> Result<()> {
    let scenario = Scenario::new(
        "each round has writes to the same rows, a partition or a lost slot, and a change",
    );
    let (regions, mut random) = (trio(SCHEMA, &[])?, Random::new(2));
    let us = &regions["us"];
    let write = |random: &mut Random| {
        for _ in 0..9 {
            let (region, id) = (&regions.all[random.below(3)], random.below(12));
            region.run(&match random.below(4) {
                0 => format!("DELETE FROM t WHERE id = {id}"),
                _ => format!(
                    "INSERT INTO t VALUES ({id}, '{}') ON CONFLICT (id) DO UPDATE SET n = t.n + 1",
                    region.name
                ),
            })?;
        }
        anyhow::Ok(())
    };
    let mut renamed = "a".to_owned();
    for round in 0..ROUNDS {
        let [reader, source] = [(); 2].map(|()| &regions.all[random.below(3)]);
        regions.cut(&reader.name, &source.name);
        write(&mut random)?;
        let additive =
            ADDITIVE[random.below(4)].replace("RENAME a ", &format!("RENAME {renamed} "));
        if additive.contains("TO a#") {
            renamed = format!("a{round}");
        }
        us.run(&additive.replace('#', &round.to_string()))?;
        write(&mut random)?;
        if random.below(3) == 0 {
            lose_slot(source, &reader.name)?;
        }
        regions.heal();
        match random.below(8) {
            quiet @ 0..5 => {
                scenario.step(QUIET[quiet]);
                us.migrate(&QUIET[quiet].replace('#', &round.to_string()))?;
            }
            5 => anyhow::ensure!(us.migrate(IMPOSSIBLE).is_err(), "the keys have new values"),
            _ => regions.wait_streams()?,
        }
    }
    regions.check_whole()
}
