//! The areas of the product. The words in a path decide the area of a source file or a test, so a
//! new module needs no entry here.

use clap::ValueEnum;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Area {
    Backup,
    Gateway,
    Regions,
    Slots,
    Tables,
    // All else: failover, consensus, operations, the models and the simulator.
    Cluster,
}

/// The words of each area, in the singular.
const WORDS: [(Area, &[&str]); 5] = [
    (Area::Backup, &["archive", "backup", "restore", "wal"]),
    (Area::Gateway, &["gateway", "login", "move", "reach", "read", "token", "wire"]),
    (Area::Regions, &["logical", "region"]),
    (Area::Slots, &["anchor", "carried", "disk", "slot", "stream"]),
    (Area::Tables, &["dynamodb", "table"]),
];

impl Area {
    /// The area of a path such as `core/src/backup/plan.rs` or `e2e::it::restore_drill`. The first
    /// word that belongs to an area decides.
    pub fn of(path: &str) -> Self {
        let of_word = |word: &str| {
            let word = word.strip_suffix('s').unwrap_or(word);
            WORDS.iter().find(|(_, words)| words.contains(&word)).map(|(area, _)| *area)
        };
        path.split(|c: char| !c.is_alphanumeric()).find_map(of_word).unwrap_or(Self::Cluster)
    }

    /// The name for `--soak`.
    pub fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nightly_workflow_runs_every_area() {
        let file = crate::setup::root().unwrap().join(".github/workflows/nightly.yml");
        let names: Vec<_> = Area::value_variants().iter().map(|area| area.name()).collect();
        let matrix = format!("area: [{}]", names.join(", "));
        assert!(std::fs::read_to_string(file).unwrap().contains(&matrix), "write `{matrix}`");
    }

    #[test]
    fn the_first_known_word_decides() {
        for (path, area) in [
            ("e2e::it::from_archive", Area::Backup),
            ("e2e::it::restore_anything_new", Area::Backup),
            ("core/src/backup/plan.rs", Area::Backup),
            ("regions/src/schema/tables.sql", Area::Regions),
            ("gateway::it::backups::local", Area::Gateway),
            ("e2e::it::tables::nodes", Area::Tables),
            ("e2e::it::tablespaces", Area::Cluster),
            ("consensus/src/store.rs", Area::Cluster),
        ] {
            assert_eq!(Area::of(path), area, "{path}");
        }
    }
}
