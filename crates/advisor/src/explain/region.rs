//! Explains a region's exchanged tables, and the cost of a lost region.

use quorate_core::because::list;
use quorate_core::region::{RegionStage, RegionSummary, RegionsSpec, Resolution, TableRule};

use crate::explain::{short_list, time};

pub fn explain(region: &RegionSummary, spec: &RegionsSpec) -> String {
    let name = &region.name;
    if region.stage != RegionStage::Active {
        return format!("This cluster is region {name}, which {}.", region.stage_words());
    }
    if region.peers.is_empty() {
        return format!("This cluster is region {name}. No other region has joined yet.");
    }
    let tables = match spec.tables.len() {
        0 => "no table".to_owned(),
        _ => short_list(spec.tables.keys().cloned().collect()),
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
pub fn lost_updates(spec: &RegionsSpec) -> Option<String> {
    let discards =
        |rule: &TableRule| matches!(rule.conflict, Some(Resolution::Latest | Resolution::Region));
    let tables = spec.tables.iter().filter(|(_, rule)| discards(rule));
    let tables: Vec<String> = tables.map(|(table, _)| table.clone()).collect();
    (!tables.is_empty()).then(|| {
        let tables = short_list(tables);
        format!("one change is lost if two regions change the same row of {tables} at once")
    })
}

#[cfg(test)]
mod tests {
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
            lost_updates(&regions_spec()).unwrap(),
            "one change is lost if two regions change the same row of public.profiles at once"
        );
    }
}
