//! Findings about who can log in, and through which nodes.

use std::collections::BTreeMap;

use super::Scene;
use crate::NodeId;
use crate::because::list;
use crate::finding::Finding;
use crate::gateway::access::{AccessRule, Action, TlsNeed};
use crate::vitals::TlsFiles;

const AREA: &str = "logins";

pub(super) fn find(scene: &Scene<'_>, all: &mut Vec<Finding>) {
    all.extend(certificate_not_required(&scene.document.gateway.access));
    let files = scene.statuses().filter_map(|(node, it)| Some((node, it.vitals.tls.as_ref()?)));
    all.extend(different_files(&files.collect::<Vec<_>>()));
}

/// A take-over by release 0.3.0 has made `clientcert` a condition, so a client without a certificate
/// goes on to later rules.
fn certificate_not_required(rules: &[AccessRule]) -> Option<Finding> {
    let is_carried = |rule: &AccessRule| {
        let because = rule.because.as_deref().unwrap_or_default();
        rule.tls == TlsNeed::Certificate && because.ends_with(" of pg_hba.conf")
    };
    let needs_none = |rule: &AccessRule| {
        let needs_one = rule.tls == TlsNeed::Certificate || rule.certificate().is_some();
        rule.action != Action::Reject && !needs_one
    };
    let before_last = &rules[..rules.iter().rposition(needs_none)?];
    let open = before_last.iter().enumerate().filter(|(_, rule)| is_carried(rule));
    let open: Vec<String> = open.map(|(at, _)| format!("gateway.access[{at}]")).collect();
    let sentence = format!(
        "pg_hba.conf required a client certificate, but later rules can admit clients that lack it: {}",
        list(&open)
    );
    let remedy = "With `quorate config edit`, replace tls = \"certificate\" there by tls = \"required\" \
                  and client_certificate = \"verify-full\"";
    (!open.is_empty())
        .then(|| Finding::new(AREA, "certificate-not-required", sentence).remedy(remedy))
}

fn different_files(files: &[(NodeId, &TlsFiles)]) -> Vec<Finding> {
    let mut all = Vec::new();
    let trusts = by_value(files, |it| Some(it.client_trust.as_str()));
    if trusts.len() > 1 {
        let with_own = files.iter().filter(|(_, it)| !it.client_trust.is_empty());
        let sentence = format!(
            "the nodes accept different client certificates, because of tls.client_ca or \
             tls.client_crl on {}",
            list(with_own.map(|(node, _)| node))
        );
        let remedy = "Put the files' content into gateway.client_ca and gateway.client_crl of the \
                      cluster document, or give all nodes the same files";
        all.push(Finding::new(AREA, "client-trust-differs", sentence).remedy(remedy));
    }
    let issuers = by_value(files, |it| it.issuer.as_deref());
    if issuers.len() > 1 {
        let each = issuers.iter().map(|(issuer, nodes)| format!("{issuer} on {}", list(nodes)));
        let sentence = format!(
            "clients that verify one node's certificate may reject another's, because the issuers \
             differ: {}",
            each.collect::<Vec<_>>().join("; ")
        );
        let remedy = "Give every node a certificate of the same CA, in [tls] of its quorate.toml";
        all.push(Finding::new(AREA, "certificate-issuers-differ", sentence).remedy(remedy));
    }
    all
}

fn by_value<'a>(
    files: &[(NodeId, &'a TlsFiles)],
    value: impl Fn(&'a TlsFiles) -> Option<&'a str>,
) -> BTreeMap<&'a str, Vec<NodeId>> {
    let mut nodes: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (value, node) in files.iter().filter_map(|(node, it)| Some((value(it)?, *node))) {
        nodes.entry(value).or_default().push(node);
    }
    nodes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_carried_certificate_rule_before_an_open_one_is_reported() {
        let own = AccessRule { tls: TlsNeed::Certificate, ..AccessRule::for_all(Action::Password) };
        let carried = AccessRule { because: Some("line 2 of pg_hba.conf".into()), ..own.clone() };
        let [open, closed] = [Action::Password, Action::Reject].map(AccessRule::for_all);
        let found = certificate_not_required(&[closed.clone(), carried.clone(), open.clone()]);
        assert!(found.unwrap().sentence.ends_with(": gateway.access[1]"));
        assert_eq!(certificate_not_required(&[open.clone(), carried, closed]), None);
        assert_eq!(certificate_not_required(&[own, open]), None);
    }

    #[test]
    fn nodes_differ_by_issuers_and_by_what_their_files_add() {
        let ids = |each: [(Option<&str>, &str); 2]| {
            let files = each.map(|(issuer, trust)| TlsFiles {
                issuer: issuer.map(str::to_owned),
                client_trust: trust.to_owned(),
            });
            let nodes = ["n1", "n2"].map(|name| NodeId::new(name).unwrap());
            let found = different_files(&nodes.into_iter().zip(&files).collect::<Vec<_>>());
            found.into_iter().map(|finding| finding.id).collect::<Vec<_>>()
        };
        assert!(ids([(Some("a"), "x"), (None, "x")]).is_empty());
        assert_eq!(ids([(Some("a"), "x"), (Some("a"), "")]), ["client-trust-differs"]);
        assert_eq!(ids([(Some("a"), ""), (Some("b"), "")]), ["certificate-issuers-differ"]);
    }
}
