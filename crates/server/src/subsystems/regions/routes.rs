//! Routes for regions.

use futures_util::TryFutureExt;
use quorate_agent::features::regions;
use quorate_api::cluster::TOKEN_MINUTES_MAX;
use quorate_api::regions::{
    CheckRegionRules, CompareRegions, ConflictFilter, CreateRegion, DiscardParkedRow, JoinRegion,
    ListParkedRows, Region, RegionCheckRequest, RegionComparison, RegionConflicts,
    RegionCreateRequest, RegionDiscardRequest, RegionDiscarded, RegionEntered, RegionJoinRequest,
    RegionJoinToken, RegionLeaving, RegionParkedRequest, RegionRemoveRequest, RegionResolveRequest,
    RegionResolved, RegionRulesChecked, RegionToken, RegionTokenRequest, RemoveRegion,
    ResolveRegionConflict,
};
use quorate_core::document::Document;

use crate::context::{Api, Reply, Routes, on_writer};
use crate::web::problem::{Problem, refused, unavailable};

impl From<quorate_regions::Error> for Problem {
    fn from(error: quorate_regions::Error) -> Self {
        match error.is_final() {
            true => refused(error.to_string()),
            false => unavailable(format!("{error}: try again")),
        }
    }
}

/// The routes.
pub(crate) fn routes() -> Routes {
    super::schemas::routes()
        .on::<Region>(status)
        .on::<CreateRegion>(create)
        .on::<RegionToken>(token)
        .on::<JoinRegion>(join)
        .on::<CheckRegionRules>(check)
        .on::<RegionConflicts>(conflicts)
        .on::<ResolveRegionConflict>(resolve)
        .on::<ListParkedRows>(parked)
        .on::<DiscardParkedRow>(discard)
        .on::<CompareRegions>(compare)
        .on::<RemoveRegion>(remove)
}

async fn status(api: Api, (): ()) -> Reply<Region> {
    on_writer::<Region, _>(&api, &(), |_| regions::report(&api.agent.regions).err_into()).await
}

async fn create(api: Api, ask: RegionCreateRequest) -> Reply<CreateRegion> {
    let work = async {
        let restart = Box::pin(regions::create(&api.node, &ask)).await?;
        Ok(RegionEntered { region: ask.name.clone(), restart })
    };
    on_writer::<CreateRegion, _>(&api, &ask, |_| work).await
}

async fn token(api: Api, ask: RegionTokenRequest) -> Reply<RegionToken> {
    if !(1..=TOKEN_MINUTES_MAX).contains(&u64::from(ask.minutes)) {
        return Err(refused(format!("minutes: use 1 to {TOKEN_MINUTES_MAX} (a week)")));
    }
    let work =
        async { Ok(RegionJoinToken { token: regions::token(&api.node, ask.minutes).await? }) };
    on_writer::<RegionToken, _>(&api, &ask, |_| work).await
}

async fn join(api: Api, ask: RegionJoinRequest) -> Reply<JoinRegion> {
    let work = async {
        let has_joined =
            Box::pin(regions::join(&api.node, &ask.name, &ask.address, &ask.token)).await?;
        Ok(RegionEntered { region: ask.name.clone(), restart: !has_joined })
    };
    on_writer::<JoinRegion, _>(&api, &ask, |_| work).await
}

async fn check(api: Api, ask: RegionCheckRequest) -> Reply<CheckRegionRules> {
    let work = async {
        regions::check_tables(&api.node, &ask.database, &ask.tables).await?;
        Ok(RegionRulesChecked { fits: true })
    };
    on_writer::<CheckRegionRules, _>(&api, &ask, |_| work).await
}

/// Checks that changed rules of a new document fit their tables. Returns notes for the operator.
pub(crate) async fn check_tables(
    api: &Api,
    before: &Document,
    after: &Document,
) -> Result<Vec<String>, Problem> {
    let (before, after) = (&before.regions, &after.regions);
    if let (Some(database), None) = (&before.database, &after.database) {
        return Ok(vec![format!(
            "database {database} keeps Quorate's triggers until you run DROP SCHEMA quorate CASCADE \
             in it"
        )]);
    }
    let Some(database) = after.database.clone().filter(|_| before.tables != after.tables) else {
        return Ok(Vec::new());
    };
    let ask = RegionCheckRequest { database, tables: after.tables.clone() };
    let checked = Box::pin(check(api.clone(), ask)).await;
    let _fits = checked
        .map_err(|Problem(status, why)| Problem(status, format!("regions.tables: {why}")))?;
    let note = "the streams between regions wait until all regions have the same [regions.tables]";
    Ok(before.peers.iter().take(1).map(|_| note.to_owned()).collect())
}

async fn conflicts(api: Api, ask: ConflictFilter) -> Reply<RegionConflicts> {
    let work = async { Ok(regions::admin(&api.node).await?.conflicts(&ask).await?) };
    on_writer::<RegionConflicts, _>(&api, &ask, |_| work).await
}

async fn resolve(api: Api, ask: RegionResolveRequest) -> Reply<ResolveRegionConflict> {
    let work = async {
        regions::resolve(&api.node, ask.id, ask.keep).await?;
        Ok(RegionResolved { id: ask.id })
    };
    on_writer::<ResolveRegionConflict, _>(&api, &ask, |_| work).await
}

async fn parked(api: Api, ask: RegionParkedRequest) -> Reply<ListParkedRows> {
    let work = regions::parked(&api.agent.regions, ask.table.as_deref(), ask.retry).err_into();
    on_writer::<ListParkedRows, _>(&api, &ask, |_| work).await
}

async fn discard(api: Api, ask: RegionDiscardRequest) -> Reply<DiscardParkedRow> {
    let work = async {
        regions::discard(&api.node, &ask.table, &ask.key).await?;
        Ok(RegionDiscarded { discarded: true })
    };
    on_writer::<DiscardParkedRow, _>(&api, &ask, |_| work).await
}

async fn compare(api: Api, (): ()) -> Reply<CompareRegions> {
    let work = async {
        Ok(RegionComparison { at: regions::admin(&api.node).await?.compare_now().await? })
    };
    on_writer::<CompareRegions, _>(&api, &(), |_| work).await
}

async fn remove(api: Api, ask: RegionRemoveRequest) -> Reply<RemoveRegion> {
    let work = async {
        regions::admin(&api.node).await?.remove(&ask.name, &ask.heir).await?;
        Ok(RegionLeaving { region: ask.name.clone() })
    };
    on_writer::<RemoveRegion, _>(&api, &ask, |_| work).await
}
