//! Takes this region's steps in a migration, and those of an operator's commands. See
//! [`crate::rules::migration`].

use quorate_api::regions::{MigrationStage, MigrationStep, RegionMigration};
use tokio::time::timeout;

use crate::home::Admin;
use crate::limits::{DEFINITIONS_WAIT, MIGRATION_LEASE, MIGRATION_LOOK, TICK};
use crate::rules::migration::{self, Action, View};
use crate::{Error, Region};

pub(super) const TASK: &str = "follow migrations";
const HOLD: &str = "take writes";

/// An expired migration is not renewed: its end may be under way.
const RENEW: &str = "
    UPDATE quorate.lease SET until = clock_timestamp() + make_interval(secs => $2)
    WHERE id = $1 AND until > clock_timestamp()";

/// Runs until the database fails.
pub(super) async fn run(region: &Region) -> Result<!, Error> {
    let admin = region.home.admin().await?;
    loop {
        let view = admin.view().await?.unwrap_or_default();
        let has_acted = match migration::next(&view) {
            Some(action) => perform(region, &admin, action).await?,
            None => false,
        };
        region.note(TASK, None);
        region.note(HOLD, stuck_hold(region, &view).as_ref());
        if has_acted {
            let schemas = admin.schema_report().await?;
            region.shared().report.schemas = schemas;
            continue;
        }
        let is_under_way = view.open.is_some() && !view.is_running || view.is_holding;
        // The applier signals the end of a migration, which may take long.
        let is_drained = view.open == Some(view.drained);
        let pause = if is_under_way && !is_drained { MIGRATION_LOOK } else { TICK };
        let _woken = timeout(pause, region.migration_step.notified()).await;
    }
}

/// Returns `false` if the step must wait for other transactions.
async fn perform(region: &Region, admin: &Admin, action: Action) -> Result<bool, Error> {
    let mut repairs = None;
    let sql = match action {
        Action::Hold => "SELECT setval('quorate.hold', 1)".to_owned(),
        Action::ReportHeld(open) => format!(
            "UPDATE quorate.heartbeat SET held = {open} WHERE pg_try_advisory_xact_lock(quorate.writers_lock())"
        ),
        Action::ReportDrained(open) => format!("UPDATE quorate.heartbeat SET drained = {open}"),
        Action::Run(open) => {
            // No repair may write rows that it has read before the migration's changes.
            repairs.insert(region.repairs.lock().await).take();
            format!("UPDATE quorate.lease SET is_running = true WHERE migration = {open}")
        }
        Action::Release => {
            // The regular task reports a failure. It must not keep other regions from writing.
            let _reported = admin.drop_failed_indexes().await;
            "SELECT quorate.end_migration()".to_owned()
        }
        Action::Resume => {
            "UPDATE quorate.heartbeat SET held = setval('quorate.hold', 0), drained = 0".to_owned()
        }
    };
    let is_done = match admin.0.execute(&sql, &[]).await.map_err(Error::from) {
        Err(Error::Busy) => false,
        done => done? > 0,
    };
    if is_done {
        tracing::info!(?action, "a step of a migration");
    }
    Ok(is_done)
}

/// Why this region's hold cannot end by itself.
fn stuck_hold(region: &Region, view: &View) -> Option<Error> {
    let leader = &view.peers.iter().find(|peer| peer.leads && view.is_holding)?.name;
    region.report().peers.get(leader)?.problem.as_ref()?;
    Some(Error::Refused(format!(
        "it holds them for a migration of {leader}, whose stream is stopped. Repair the stream, or \
         run `quorate region resume`"
    )))
}

impl Admin {
    async fn view(&self) -> Result<Option<View>, Error> {
        self.json("SELECT quorate.migration_view()", &[]).await
    }

    /// The view of a region with whole schemas.
    pub(crate) async fn whole_view(&self) -> Result<View, Error> {
        let why = "these regions exchange single tables, and each runs its own schema changes: \
                   `quorate region convert` makes them exchange whole schemas";
        self.view().await?.ok_or_else(|| Error::Refused(why.to_owned()))
    }
}

impl Region {
    /// Takes a step of the migration of the command `id`, and returns its state.
    ///
    /// # Errors
    /// [`Error::Refused`] in another region than the schema region, or during another migration.
    pub async fn migrate(&self, id: &str, step: MigrationStep) -> Result<RegionMigration, Error> {
        let admin = self.home.admin().await?;
        let lease = if step == MigrationStep::End { 0.0 } else { MIGRATION_LEASE.as_secs_f64() };
        admin.whole_view().await?;
        admin.0.execute(RENEW, &[&id, &lease]).await?;
        let has_begun = "SELECT to_json(id IS NOT DISTINCT FROM $1) FROM quorate.lease";
        if step == MigrationStep::Begin && !admin.json::<bool>(has_begun, &[&id]).await? {
            admin.0.batch_execute("SELECT quorate.check_schema_region()").await?;
            let mut waits_for = self.obstacles(&admin).await?;
            if waits_for.is_empty() {
                waits_for = self.uncompared(id, step);
            }
            if !waits_for.is_empty() {
                return Ok(self.migration_state(MigrationStage::Blocked, waits_for));
            }
            admin.0.execute("SELECT quorate.begin_migration($1, $2)", &[&id, &lease]).await?;
        }
        self.migration_step.notify_one();
        let (is_own, view) = (admin.json(has_begun, &[&id]).await?, admin.whole_view().await?);
        let (stage, mut waits_for) = match (is_own, view.open) {
            (false, _) => (MigrationStage::Ended, Vec::new()),
            (true, None) => (MigrationStage::Ended, migration::waits_for(&view)),
            (true, Some(_)) if view.has_expired => {
                let why = "a transaction of the migration is still open in this region";
                (MigrationStage::Ended, vec![why.to_owned()])
            }
            (true, Some(_)) if view.is_running => (MigrationStage::Running, Vec::new()),
            (true, Some(_)) => (MigrationStage::Draining, migration::waits_for(&view)),
        };
        if is_own && step == MigrationStep::End && view.open.is_none() && waits_for.is_empty() {
            waits_for = self.uncompared(id, step);
        }
        Ok(self.migration_state(stage, waits_for))
    }

    /// Compares the definitions once for a step of a command. Returns what is missing for that.
    fn uncompared(&self, id: &str, step: MigrationStep) -> Vec<String> {
        let (peers, waited) = self.ask_for_definitions(format!("{step:?} {id}"));
        if step == MigrationStep::Begin && waited > DEFINITIONS_WAIT {
            return Vec::new();
        }
        peers.iter().map(|peer| format!("the definitions of {peer} are not compared yet")).collect()
    }

    fn migration_state(&self, stage: MigrationStage, waits_for: Vec<String>) -> RegionMigration {
        let differences = self.shared().report.differences.values().flatten().cloned().collect();
        RegionMigration { stage, waits_for, differences }
    }

    /// What would make the other regions hold their writes in vain.
    async fn obstacles(&self, admin: &Admin) -> Result<Vec<String>, Error> {
        self.count(admin).await?;
        let (report, view) = (self.report(), admin.whole_view().await?);
        let mut obstacles = Vec::new();
        for peer in &view.peers {
            let (name, stream) = (&peer.name, report.peers.get(&peer.name));
            let is_joining = self.shared().joining.contains(name);
            obstacles.extend(match stream.map(|stream| (&stream.problem, stream.lag_ms)) {
                Some((Some(problem), _)) => {
                    Some(format!("the stream from {name} is stopped: {problem}"))
                }
                None | Some((_, None)) => Some(format!("no heartbeat has arrived from {name}")),
                _ if peer.is_copying || is_joining => {
                    Some(format!("a copy with {name} is under way"))
                }
                _ if peer.changes < view.changes => {
                    Some(format!("{name} lacks earlier schema changes"))
                }
                _ if self.shared().parking.contains(name) => {
                    Some(format!("{name} has parked rows: see `quorate region parked` there"))
                }
                _ => None,
            });
        }
        let parked = "a migration cannot see the parked rows: `quorate region parked` lists them, and \
                      says how to make them visible";
        obstacles.extend((report.parked > 0).then(|| parked.to_owned()));
        obstacles.extend(view.open.map(|_| "another migration is under way".to_owned()));
        Ok(obstacles)
    }

    /// Ends this region's hold, although the migration may still run. Returns the number of this
    /// region's last schema change.
    ///
    /// # Errors
    /// [`Error::Refused`] unless a migration's end is missing here.
    pub async fn resume(&self) -> Result<u64, Error> {
        let admin = self.home.admin().await?;
        let view = admin.whole_view().await?;
        if !view.is_holding {
            return Err(Error::Refused("this region holds no writes".to_owned()));
        }
        let resume = "UPDATE quorate.lease SET resumed = (SELECT migration FROM quorate.plan);
                      UPDATE quorate.heartbeat SET held = setval('quorate.hold', 0), drained = 0";
        admin.0.batch_execute(resume).await?;
        tracing::warn!("an operator has ended this region's hold of writes");
        self.migration_step.notify_one();
        Ok(view.changes)
    }
}
