//! `quorate address`.

use anyhow::{Context, Result, bail};
use quorate_core::NodeId;
use quorate_server::web::client::Ask;
use serde_json::json;

use super::operate::print_result;
use super::{Global, api_client};

/// Corrects the address of each named node.
pub(crate) async fn address(
    global: &Global,
    first: (NodeId, String),
    more: &[String],
    link_port: Option<u16>,
) -> Result<()> {
    let mut moves = vec![first];
    for pair in more.chunks(2) {
        let [node, host] = pair else {
            bail!("{} lacks its host: quorate address n2 10.0.0.2 n3 10.0.0.3", pair[0]);
        };
        let name = NodeId::new(node).with_context(|| format!("{node} is no name of a node"))?;
        moves.push((name, host.clone()));
    }
    let ask = |(node, host): &(NodeId, String), local: bool| {
        let mut body = json!({ "node": node, "host": host, "link_port": link_port });
        if local {
            body["local"] = true.into();
        }
        api_client::call(global, Ask::post("/api/address", body))
    };
    // Recording the first address needs a majority, which may need the other addresses.
    for moved in &moves[1..] {
        ask(moved, true).await?;
    }
    for moved in &moves {
        let answer = ask(moved, false).await?;
        let (node, link) = (moved.0, answer["link"].as_str().unwrap_or_default().to_owned());
        print_result(global, &format!("the other nodes connect to {node} at {link}"), answer);
    }
    Ok(())
}
