//! `quorate address`.

use anyhow::{Context, Result, bail};
use quorate_api::cluster::{Address, AddressRequest, NewAddress};
use quorate_core::NodeId;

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
    let ask = |(node, host): &(NodeId, String), local: bool| AddressRequest {
        node: *node,
        host: host.clone(),
        link_port,
        local,
    };
    // Recording the first address needs a majority, which may need the other addresses.
    for moved in &moves[1..] {
        api_client::call::<Address>(global, ask(moved, true)).await?;
    }
    for moved in &moves {
        let text =
            |new: NewAddress| format!("the other nodes connect to {} at {}", new.node, new.link);
        api_client::print::<Address>(global, ask(moved, false), text).await?;
    }
    Ok(())
}
