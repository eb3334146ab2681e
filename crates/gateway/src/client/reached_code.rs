//! Records what follows from the code that a client's statement can reach.

use crate::catalog::{Code, Reach};
use crate::client::Client;
use crate::pool::server::{Part, Server};
use crate::transaction::Pin;

/// Pins the client for state that cannot be listed. The clean-up looks for all other state.
pub(crate) fn record(client: &mut Client, server: &mut Server, code: Code) {
    let reach = client.transaction.after_code(code);
    server.lasting |= reach.intersects(Reach::OPAQUE | Reach::SUSPECTED);
    server.has_temp_buffers |= reach.contains(Reach::TEMP);
    if server.part == Part::Replica {
        return;
    }
    client.recent.used_unlogged |= reach.contains(Reach::UNLOGGED);
    for (state, pin) in [(Reach::OPAQUE, Pin::Lasting), (Reach::HIDDEN_SETTING, Pin::Code)] {
        if reach.contains(state) && client.options.only_reads.is_none() {
            client.pin(pin);
        }
    }
}
