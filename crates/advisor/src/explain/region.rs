//! Explains a region's exchanged tables, and the cost of a lost region.

use quorate_core::because::list;
use quorate_core::region::{RegionStage, RegionSummary, RegionsSpec};

use crate::explain::{short_list, time};

pub fn explain(region: &RegionSummary, spec: &RegionsSpec) -> String {
    let name = &region.name;
    if region.stage != RegionStage::Active {
        return format!("This cluster is region {name}, which {}.", region.stage_words());
    }
    if region.peers.is_empty() {
        return format!("This cluster is region {name}. No other region has joined yet.");
    }
    let tables = match (&region.schemas, spec.tables.len()) {
        (Some(schemas), _) => format!(
            "the schema {}, which only {} changes,",
            short_list(schemas.names.iter().cloned().collect()),
            schemas.region
        ),
        (None, 0) => "no table".to_owned(),
        (None, _) => short_list(spec.tables.keys().cloned().collect()),
    };
    // No heartbeat at all is the greatest lag.
    let latest = region.peers.iter().max_by_key(|(_, peer)| peer.lag_ms.unwrap_or(u64::MAX));
    let lacks = latest.map_or_else(String::new, |(peer, stream)| {
        let last = stream.lag_ms.map(|ms| format!("'s commits of the last {}", time(ms)));
        let last = last.unwrap_or_else(|| "'s commits".to_owned());
        format!(" Region {name} may lack {peer}{last} if {peer} is lost now.")
    });
    format!(
        "This cluster is region {name}, and exchanges {tables} with {}. Commits do not wait for \
         other regions. Losing the whole region {name} loses its unsent commits and the tables \
         that it does not exchange.{lacks}",
        list(region.peers.keys())
    )
}

/// The risk of rules that discard one of two concurrent changes. `None` if there is no such rule.
pub fn lost_updates(region: &RegionSummary, spec: &RegionsSpec) -> Option<String> {
    let tables = spec.tables.iter().filter(|(_, rule)| rule.discards());
    let mut tables: Vec<String> = tables.map(|(table, _)| table.clone()).collect();
    let in_schemas = region.schemas.iter().filter(|schemas| schemas.discarding_tables > 0);
    tables.extend(in_schemas.map(|it| format!("{} of its tables", it.discarding_tables)));
    (!tables.is_empty()).then(|| {
        let tables = short_list(tables);
        format!("one change is lost if two regions change the same row of {tables} at once")
    })
}

#[cfg(test)]
mod tests {
    use quorate_core::region::SchemaReport;
    use quorate_fixture::{region, regions_spec};

    use super::*;

    #[test]
    fn a_region_explains_what_its_loss_costs() {
        assert_eq!(
            explain(&region(), &regions_spec()),
            "This cluster is region us, and exchanges public.orders and public.profiles with ap \
             and eu. Commits do not wait for other regions. Losing the whole region us loses its \
             unsent commits and the tables that it does not exchange. Region us may lack ap's \
             commits of the last 1.2 s if ap is lost now."
        );
        assert_eq!(
            lost_updates(&region(), &regions_spec()).unwrap(),
            "one change is lost if two regions change the same row of public.profiles at once"
        );
    }

    #[test]
    fn a_whole_schema_counts_although_the_document_names_no_table() {
        let (names, in_charge) = (["public".to_owned()].into(), "eu".to_owned());
        let schemas =
            SchemaReport { names, region: in_charge, discarding_tables: 3, ..Default::default() };
        let (region, spec) =
            (RegionSummary { schemas: Some(schemas), ..region() }, Default::default());
        assert!(
            explain(&region, &spec).contains("exchanges the schema public, which only eu changes,")
        );
        assert!(lost_updates(&region, &spec).unwrap().contains("row of 3 of its tables"));
    }
}
