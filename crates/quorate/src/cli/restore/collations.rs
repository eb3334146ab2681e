//! Finds out whether a restored server sorts text like the one that built its indexes.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quorate_core::fitness::Defect;
use quorate_postgres::{Admin, Past};
use tokio::time::timeout;

/// Longest wait for one database, whose catalogs a prepared transaction may lock.
const DATABASE_WAIT: Duration = Duration::from_secs(10);

/// A note about the collations whose versions have changed, in the databases that can be opened.
pub(super) async fn changed(past: &Past) -> Option<String> {
    let admin = Admin::new(Arc::new(past.options.clone()));
    let mut changed = BTreeSet::new();
    for database in admin.databases_to_check().await.ok()? {
        let Ok(Ok(check)) = timeout(DATABASE_WAIT, admin.check_host(&database, &[])).await else {
            continue;
        };
        changed.extend(check.defects.into_iter().filter(Defect::is_changed_collation));
    }
    let sentences: Vec<_> = changed.iter().map(|defect| defect.sentence("this host")).collect();
    let effect = "Indexes on text may miss rows and admit duplicates until you run REINDEX";
    (!changed.is_empty()).then(|| format!("{}. {effect}", sentences.join("; ")))
}
