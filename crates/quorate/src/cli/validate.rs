//! `quorate validate`: runs the validation queries of the cluster document on the writer.

use anyhow::{Result, bail};
use quorate_api::validation::{Ran, Validate, ValidateRequest};
use quorate_core::visible;
use quorate_server::web::client::read;

use super::{Global, api_client};

/// `quorate validate`.
pub(crate) async fn validate(global: &Global, name: Option<String>) -> Result<()> {
    let value = api_client::call_json::<Validate>(global, ValidateRequest { name }).await?;
    let ran = read::<Validate>(&value)?.ran;
    if global.json {
        println!("{}", serde_json::to_string_pretty(&value)?);
    } else {
        print!("{}", visible::lines(&picture(&ran)));
    }
    let failed = ran.iter().filter(|r| !r.ran.judged.passed).count();
    match failed {
        0 => Ok(()),
        n => bail!(
            "{n} of {} validation queries failed: see `quorate alerts runbook validation-failed`",
            ran.len()
        ),
    }
}

fn picture(all: &[Ran]) -> String {
    if all.is_empty() {
        return "there is no validation query: add [validation.NAME] to the cluster document with \
                `quorate config edit`\n"
            .to_owned();
    }
    let line = |Ran { name, ran }: &Ran| {
        let word = if ran.judged.passed { "passed" } else { "FAILED" };
        let (ms, node, sentence) = (ran.took_ms, ran.node, &ran.judged.because.sentence);
        format!("{word}  {name} on {node} in term {}, after {ms} ms: {sentence}\n", ran.term)
    };
    all.iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use quorate_core::Term;
    use quorate_core::validation::{Finding, Validated, ValidationSpec, judge};
    use quorate_fixture::node;

    use super::*;

    #[test]
    fn each_query_has_a_line() {
        let ran = |name: &str, finding: &Finding| {
            let judged = judge(&ValidationSpec::default(), finding);
            let (term, node) = (Term(4), node("n2"));
            Ran { name: name.to_owned(), ran: Validated { term, node, at: 1, took_ms: 7, judged } }
        };
        assert_eq!(
            picture(&[ran("orders", &Finding::True), ran("stock", &Finding::NoRow)]),
            "passed  orders on n2 in term 4, after 7 ms: the query returned true\n\
             FAILED  stock on n2 in term 4, after 7 ms: the query returned no row, and must \
             return one\n"
        );
        assert!(picture(&[]).starts_with("there is no validation query"));
    }
}
