//! Finds out whether a restored server sorts text like the one that built its indexes.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_core::fitness::{Defect, Unchecked};
use quorate_postgres::{Admin, Past};

const HOST: &str = "this host";

/// A note for each changed collation, each missing locale, and each database that cannot be checked.
pub(super) async fn doubts(past: &Past) -> Vec<String> {
    let admin = Admin::new(Arc::new(past.options.clone()));
    let databases = match admin.databases_to_check().await {
        Ok(databases) => databases,
        Err(error) => return vec![unchecked(None, error)],
    };
    let mut notes = BTreeSet::new();
    for database in databases {
        match admin.check_host(&database, &[]).await {
            Ok(check) => notes.extend(check.defects.iter().filter_map(of_defect)),
            Err(error) => notes.extend([unchecked(Some(database), error)]),
        }
    }
    notes.into_iter().collect()
}

fn of_defect(defect: &Defect) -> Option<String> {
    let advice = match defect {
        Defect::Collation { .. } if defect.is_changed_collation() => {
            "Indexes on text may miss rows and admit duplicates until you run REINDEX"
        }
        Defect::Locale { .. } => "Install what is missing",
        Defect::Collation { .. } | Defect::Library { .. } | Defect::Archive { .. } => return None,
    };
    Some(format!("{}. {advice}", defect.sentence(HOST)))
}

fn unchecked(database: Option<String>, error: String) -> String {
    let failure = Unchecked { database, error, has_earlier_result: false }.sentence(HOST);
    format!("{failure}. If the data was written with another glibc or ICU, run REINDEX")
}
