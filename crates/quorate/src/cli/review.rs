//! `quorate review`: prints the checklist. The exit code shows whether an item is refuted.

use anyhow::Result;
use quorate_api::review::{Item, Review, Verdict};
use quorate_core::visible;
use quorate_server::web::client::read;

use super::api_client::Failure;
use super::{Global, api_client};

/// `quorate review`.
pub(crate) async fn review(global: &Global, strict: bool) -> Result<()> {
    let value = api_client::call_json::<Review>(global, ()).await?;
    let items = read::<Review>(&value)?;
    if global.json {
        println!("{}", serde_json::to_string_pretty(&value)?);
    } else {
        print!("{}", picture(&items));
    }
    let count = |verdict| items.iter().filter(|i| i.verdict == verdict).count();
    let (refuted, unknown) = (count(Verdict::Refuted), count(Verdict::Unknown));
    if refuted > 0 || strict && unknown > 0 {
        let text = format!("{refuted} refuted, {unknown} unknown");
        return Err(Failure::Refused(text).into());
    }
    Ok(())
}

/// The checklist as text: refuted items first, then unknown ones.
pub fn picture(items: &[Item]) -> String {
    let mut sorted: Vec<&Item> = items.iter().collect();
    sorted.sort_by_key(|item| item.verdict);
    let mut out = String::new();
    for item in sorted {
        let verdict = match item.verdict {
            Verdict::Refuted => "REFUTED",
            Verdict::Unknown => "unknown",
            Verdict::Proved => "proved ",
        };
        out += &format!("{verdict}  {} ({})\n", item.title, item.id);
        out += &format!("         {}\n", visible::line(&item.evidence));
        if !item.todo.is_empty() {
            out += &format!("         -> {}\n", visible::line(&item.todo));
        }
    }
    let count = |verdict| items.iter().filter(|i| i.verdict == verdict).count();
    out += &format!(
        "\n{} proved, {} refuted, {} unknown\n",
        count(Verdict::Proved),
        count(Verdict::Refuted),
        count(Verdict::Unknown)
    );
    out
}
