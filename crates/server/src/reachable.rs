//! Checks that the cluster can reach a joining host at its advertised address.
//!
//! `quorate join` sends a secret to everybody who connects to its link port. The join request
//! contains the same secret, so the cluster notices another program or host at that address.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result};
use quorate_link::Resolver;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::random::random_hex;

/// Longest time for the host's answer.
const ANSWER_WAIT: Duration = Duration::from_secs(3);
/// Longest secret that is compared.
const WORD_BYTES_MAX: usize = 64;
/// Pause after a failed `accept`.
const ACCEPT_RETRY: Duration = Duration::from_millis(200);

/// Sends the secret to everybody who connects to the link port, until this is dropped.
#[derive(Debug)]
pub struct Answering {
    /// The secret.
    pub word: String,
    _task: JoinSet<()>,
}

impl Answering {
    /// Opens the port.
    ///
    /// # Errors
    /// When the port cannot be opened, because then the node could not open it either.
    pub async fn begin(at: SocketAddr) -> Result<Self> {
        let port = TcpListener::bind(at)
            .await
            .with_context(|| crate::config::cannot_listen("other nodes", at))?;
        let word = random_hex(WORD_BYTES_MAX / 4)?;
        let said = word.clone();
        let mut task = JoinSet::new();
        task.spawn(async move {
            loop {
                match port.accept().await {
                    Ok((mut caller, _)) => drop(caller.write_all(said.as_bytes()).await),
                    Err(_) => sleep(ACCEPT_RETRY).await,
                }
            }
        });
        Ok(Self { word, _task: task })
    }
}

/// Checks that the host at `host:port` sends this secret.
///
/// # Errors
/// The reason why it does not.
pub(crate) async fn check(address: &str, word: &str) -> Result<(), String> {
    let resolver = Resolver::system();
    resolver.resolve_anew(address).await.map_err(|e| e.to_string())?;
    let asked = async {
        let mut stream = resolver.connect(address).await.map_err(|e| e.to_string())?;
        let mut heard = vec![0; word.len().min(WORD_BYTES_MAX)];
        match stream.read_exact(&mut heard).await {
            Ok(_) if heard == word.as_bytes() => Ok(()),
            Ok(_) | Err(_) => Err("another program or host answers at that address".to_owned()),
        }
    };
    let late = |_| format!("no answer within {} s", ANSWER_WAIT.as_secs());
    timeout(ANSWER_WAIT, asked).await.map_err(late)?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_the_joining_host_knows_the_secret() {
        let any = SocketAddr::from(([127, 0, 0, 1], 0));
        let free = std::net::TcpListener::bind(any).unwrap().local_addr().unwrap();
        let address = free.to_string();
        assert!(check(&address, "word").await.is_err_and(|e| e.contains("refused")));
        let joins = Answering::begin(free).await.unwrap();
        assert_eq!(check(&address, &joins.word).await, Ok(()));
        let other = check(&address, "0123456789abcdef0123456789abcdef").await;
        assert!(other.is_err_and(|e| e.contains("another program")));
        let taken = Answering::begin(free).await.unwrap_err().to_string();
        assert!(taken.contains("is another node or program using that port"), "{taken}");
    }
}
