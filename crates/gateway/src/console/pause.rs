//! The wait of `PAUSE`.

use quorate_wire::backend::Report;
use tokio::time::sleep;

use crate::limits;
use crate::net::buffered_socket::End;
use crate::worker::answers::SilentThread;

/// Waits until no server connection of a paused database is in use, or the operator has left.
pub(crate) async fn settled(
    end: &mut End,
    in_use: impl AsyncFn() -> Result<usize, SilentThread>,
) -> Result<(), SilentThread> {
    let mut looks = 0;
    loop {
        let left = in_use().await?;
        if left == 0 {
            return Ok(());
        }
        looks += 1;
        if looks == limits::PAUSE_TOLD {
            let message =
                format!("PAUSE waits until no server connection is in use ({left} still in use)");
            let hint = "SHOW CLIENTS lists the clients that use server connections. A pinned \
                        client keeps its server connection until it drops its session state or \
                        disconnects.";
            end.out.extend_from_slice(&Report::warning("01000", message).hint(hint).encode());
            if end.drain().await.is_err() {
                return Ok(());
            }
        }
        tokio::select! {
            () = sleep(limits::LOOK_AGAIN) => {}
            read = end.fill(), if end.stash.len() < limits::QUERY_SEEN => {
                if !matches!(read, Ok(1..)) {
                    return Ok(());
                }
            }
        }
    }
}
