//! Routes for regions that exchange whole schemas.

use futures_util::TryFutureExt;
use quorate_agent::features::regions::{self, running};
use quorate_api::regions::{
    AddRegionSchemas, CheckRegionSchemas, MoveRegionSchemas, RegionMigrate, RegionMigrationRequest,
    RegionMoveRequest, RegionRuleRequest, RegionRuleSet, RegionSchemasChanged,
    RegionSchemasCheckRequest, RegionSchemasRequest, ResumeRegionWrites, SetRegionRule,
};
use quorate_regions::Error;

use crate::context::{Api, Reply, Routes, on_writer};

/// The routes.
pub(super) fn routes() -> Routes {
    Routes::default()
        .on::<CheckRegionSchemas>(check)
        .on::<AddRegionSchemas>(add)
        .on::<SetRegionRule>(rule)
        .on::<MoveRegionSchemas>(move_duty)
        .on::<RegionMigrate>(migrate)
        .on::<ResumeRegionWrites>(resume)
}

async fn check(api: Api, ask: RegionSchemasCheckRequest) -> Reply<CheckRegionSchemas> {
    let work = Box::pin(regions::check_schemas(&api.node, &ask)).err_into();
    on_writer::<CheckRegionSchemas, _>(&api, &ask, |_| work).await
}

async fn add(api: Api, ask: RegionSchemasRequest) -> Reply<AddRegionSchemas> {
    let work = async {
        Ok(RegionSchemasChanged {
            changes: Box::pin(regions::add_schemas(&api.agent.regions, &ask)).await?,
        })
    };
    on_writer::<AddRegionSchemas, _>(&api, &ask, |_| work).await
}

async fn rule(api: Api, ask: RegionRuleRequest) -> Reply<SetRegionRule> {
    let work = async {
        match Box::pin(running(&api.agent.regions)?.set_rule(&ask)).await {
            Err(Error::NeedsMigration(_)) => Ok(RegionRuleSet { needs_migration: true }),
            done => Ok(done.map(|()| RegionRuleSet { needs_migration: false })?),
        }
    };
    on_writer::<SetRegionRule, _>(&api, &ask, |_| work).await
}

async fn move_duty(api: Api, ask: RegionMoveRequest) -> Reply<MoveRegionSchemas> {
    let work = async {
        Ok(RegionSchemasChanged {
            changes: Box::pin(running(&api.agent.regions)?.move_schemas(&ask.to)).await?,
        })
    };
    on_writer::<MoveRegionSchemas, _>(&api, &ask, |_| work).await
}

async fn migrate(api: Api, ask: RegionMigrationRequest) -> Reply<RegionMigrate> {
    let work =
        async { Ok(Box::pin(running(&api.agent.regions)?.migrate(&ask.id, ask.step)).await?) };
    on_writer::<RegionMigrate, _>(&api, &ask, |_| work).await
}

async fn resume(api: Api, (): ()) -> Reply<ResumeRegionWrites> {
    let work = async {
        Ok(RegionSchemasChanged { changes: Box::pin(running(&api.agent.regions)?.resume()).await? })
    };
    on_writer::<ResumeRegionWrites, _>(&api, &(), |_| work).await
}
