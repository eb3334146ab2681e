//! The item about PostgreSQL's memory: whether it fits the hosts.

use quorate_core::because::list;
use quorate_core::human_readable::bytes;
use quorate_core::shards::setting;
use quorate_core::sizing::{BUFFERS_OF_POSTGRES, buffer_bytes};

use super::{Facts, Found, Item, Items, data, proved, refuted, unknown};

/// `shared_buffers` is too small if so many times as much would fit.
const TOO_SMALL_TIMES: u64 = 3;

pub(super) fn add(facts: &Facts<'_>, items: &mut Vec<Item>) {
    items.add("sizing", "PostgreSQL's memory fits the hosts", fit(facts));
}

/// Judges by the smallest host, because a value in the document applies to all.
fn fit(facts: &Facts<'_>) -> Found {
    let document = facts.document;
    let chosen = setting(&document.postgresql, "shared_buffers");
    if document.defaults.sized && chosen.is_none() {
        return proved("each node sizes PostgreSQL for its host: see `quorate config show`");
    }
    let hosts =
        data(facts).filter_map(|(name, it)| Some((name, it.status.as_ref()?.vitals.size()?)));
    let Some((name, host)) = hosts.min_by_key(|(_, host)| host.memory) else {
        return unknown("no data node reported its memory", "`quorate status` shows silent nodes");
    };
    let Some(buffers) = chosen.map_or(Some(BUFFERS_OF_POSTGRES), buffer_bytes) else {
        let todo = "write postgresql.shared_buffers as a whole number of MB or GB";
        return unknown("Quorate cannot read the value of shared_buffers", todo);
    };
    let evidence = format!(
        "shared_buffers is {}, and {name} has {} of memory",
        bytes(buffers),
        bytes(host.memory)
    );
    if buffers.saturating_mul(TOO_SMALL_TIMES) > host.buffers() && buffers <= host.memory / 2 {
        return proved(evidence);
    }
    let choices = host.choices(&document.parameters());
    let better = choices.iter().map(|it| format!("{} = {}", it.name, it.value));
    let overridden = choices.iter().filter(|it| setting(&document.postgresql, it.name).is_some());
    let mut steps = Vec::new();
    if !document.defaults.sized {
        steps.push("`quorate config set defaults.sized true`".to_owned());
    }
    steps.extend(overridden.map(|it| format!("`quorate config unset postgresql.{}`", it.name)));
    steps.push("`quorate restart --rolling`".to_owned());
    let better = better.collect::<Vec<_>>().join(", ");
    refuted(evidence, format!("run {}. {name} then has {better}", list(&steps)))
}
