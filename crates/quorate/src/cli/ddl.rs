//! `quorate ddl check`: reports the locks and the work of a migration.

use std::fmt::Write as _;

use anyhow::Result;
use quorate_advisor::ddl::{self, Finding, Weight};
use quorate_core::visible;
use quorate_server::text_file;

use super::api_client::Failure;
use super::{Global, config};

/// `quorate ddl check`.
pub(crate) async fn check(global: &Global, file: &str) -> Result<()> {
    let text = text_file::read(file.as_ref())?;
    // Without a cluster the answer is only less exact.
    let document = config::current(global).await.ok().map(|v| v.document);
    let findings = ddl::check(&text, document.as_deref())?;
    if global.json {
        println!("{}", serde_json::to_string_pretty(&findings)?);
    } else {
        print!("{}", picture(&findings));
    }
    let worst = findings.iter().map(|f| f.weight).max();
    if worst >= Some(Weight::Unknown) {
        let text = "some statements block other sessions for a long time, or are unknown to \
                    Quorate: see above";
        return Err(Failure::Refused(text.to_owned()).into());
    }
    Ok(())
}

/// Findings as text, with one line for each harmless statement.
fn picture(findings: &[Finding]) -> String {
    let mut out = String::new();
    for finding in findings {
        let weight = match finding.weight {
            Weight::Harmless => "ok     ",
            Weight::Moment => "moment ",
            Weight::Unknown => "UNKNOWN",
            Weight::Heavy => "HEAVY  ",
        };
        let statement = visible::line(&finding.statement);
        let _ = writeln!(out, "{weight}  line {}: {statement}", finding.line);
        if finding.weight == Weight::Harmless {
            continue;
        }
        let _ = writeln!(out, "         {}", finding.locks);
        for (name, words) in [
            ("meanwhile", &finding.work),
            ("replicas", &finding.replicas),
            ("subscribers", &finding.subscribers),
            ("instead", &finding.instead),
        ] {
            if !words.is_empty() {
                let _ = writeln!(out, "         {name}: {words}");
            }
        }
    }
    out
}
