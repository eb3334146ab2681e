//! Discards the parked twins that the horizon has passed. See [`crate::apply::twins`].

use tokio::time::sleep;

use crate::apply::keys::Locked;
use crate::apply::{begin_turn, twins};
use crate::home::json;
use crate::limits::{KEYS_AT_ONCE, LOCK_WAIT, TICK};
use crate::schema::{Key, Table, key_json};
use crate::{Error, Region};

pub(super) const TASK: &str = "discard duplicate rows";

const WHY: &str = "another row states the same fact, and differs only in its generated key";

/// Runs until the database fails.
pub(super) async fn run(region: &Region) -> Result<!, Error> {
    let mut db = region.home.session("twins").await?;
    let due = format!(
        "SELECT coalesce(json_agg(json_build_array(table_name, key)), '[]') FROM (
             SELECT * FROM quorate.twin WHERE at < (SELECT horizon FROM quorate.heartbeat) LIMIT {KEYS_AT_ONCE}) due"
    );
    let unmark = "DELETE FROM quorate.twin WHERE table_name = $1 AND key = $2";
    loop {
        let keys: Vec<(String, Key)> = json(&mut db, &due, &[]).await?;
        region.note(TASK, None);
        if keys.is_empty() {
            sleep(TICK).await;
            continue;
        }
        begin_turn(&mut db, LOCK_WAIT).await?;
        // An applier may have released or changed a twin before this session got the turn.
        for (name, key) in json::<Vec<(String, Key)>>(&mut db, &due, &[]).await? {
            let text = key_json(&key);
            if let Some(table) = Table::find(&mut db, &name).await? {
                let locked = Locked::new(&mut db, &table, key).await?;
                match locked.is_only_parked() && twins::is_marked(&mut db, &locked).await? {
                    true => twins::discard(&mut db, locked, WHY).await?,
                    false => locked.leave(&mut db).await?,
                }
            }
            db.defer(unmark, &[Some(&name), Some(&text)]).await?;
        }
        db.batch("COMMIT").await?;
    }
}
