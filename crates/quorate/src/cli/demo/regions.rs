//! `quorate demo --regions`: regions of one node each write the same rows during a network
//! partition, and end equal.

use std::fs;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use quorate_api::regions::{ConflictFilter, RegionConflicts};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio_postgres::Client;

use super::workload::connect;
use super::{Demo, LOOK, START_WAIT, print_now};
use crate::cli::{api_client, region};

/// Names of the regions, and of their nodes.
pub(super) const NAMES: [&str; 4] = ["us", "eu", "ap", "sa"];
const DATABASE: &str = "shop";
const TABLE: &str = "CREATE TABLE stock (item text PRIMARY KEY, price int, sold int NOT NULL)";
const RULE: &str =
    r#""public.stock" = { writes = "anywhere", conflict = "merge", merge = { sold = "counter" } }"#;
const ROWS: &str = "
    SELECT string_agg(format('%s: price %s, sold %s', item, price, sold), '; ' ORDER BY item)
    FROM stock";
/// The kind of a relay's port, for [`Demo::address`].
const RELAY: usize = 3;

/// Runs the demo. Fails if the regions end with different rows.
pub(super) async fn run(demo: &mut Demo) -> Result<()> {
    let (count, dir) = (demo.nodes.len(), demo.dir.display().to_string());
    let is_used = (0..count).any(|i| demo.node_dir(i).exists());
    ensure!(!is_used, "{dir} holds an earlier demo of regions: choose another --dir");
    print_now(&format!("starting {count} regions of one node each on this host, in {dir}"));
    let network = watch::Sender::new(true);
    for i in 0..count {
        demo.init(i).await?;
        demo.start(i)?;
        let listener = TcpListener::bind(demo.address(RELAY, i)).await?;
        tokio::spawn(relay(listener, demo.address(0, i), network.subscribe()));
    }
    for i in 0..count {
        add_region(demo, i).await?;
    }
    let mut clients = Vec::new();
    for i in 0..count {
        clients.push((demo.nodes[i], client(demo, i, DATABASE).await?));
    }
    print_now(&format!("\nall regions have this table and table rule:\n  {TABLE}\n  {RULE}\n"));
    write(&clients[0], "INSERT INTO stock VALUES ('cake', 6, 0), ('tea', 4, 0)").await?;
    wait_for_streams(&clients).await?;
    show_rows(&clients).await?;

    print_now("\n--- the demo starts a network partition, and every region keeps writing");
    network.send_replace(false);
    write_conflicts(&clients).await?;
    show_rows(&clients).await?;

    print_now("\n--- the demo ends the network partition");
    network.send_replace(true);
    let healed = Instant::now();
    wait_for_streams(&clients).await?;
    let seconds = healed.elapsed().as_secs_f64();
    show_conflicts(demo).await?;
    let rows = show_rows(&clients).await?;
    ensure!(rows.iter().all(|row| *row == rows[0]), "the regions have different rows");
    print_now(&format!(
        "\nall {count} regions have the same rows, {seconds:.1} s after the network partition ended"
    ));
    Ok(())
}

/// Makes a cluster the first region, or joins it to the first one.
async fn add_region(demo: &Demo, i: usize) -> Result<()> {
    let name = demo.nodes[i];
    client(demo, i, "postgres")
        .await?
        .batch_execute(&format!("CREATE DATABASE {DATABASE}"))
        .await?;
    client(demo, i, DATABASE).await?.batch_execute(TABLE).await?;
    let peers = (0..demo.nodes.len()).filter(|peer| *peer != i);
    let addresses: String = peers
        .map(|peer| format!("{} = ['{}']\n", demo.nodes[peer], demo.address(RELAY, peer)))
        .collect();
    let file = demo.dir.join(format!("{name}.toml")).display().to_string();
    let head = format!("[regions]\nname = '{name}'\ndatabase = '{DATABASE}'");
    fs::write(
        &file,
        format!("{head}\n[regions.addresses]\n{addresses}[regions.tables]\n{RULE}\n"),
    )?;

    let [first, dir] = [0, i].map(|i| demo.node_dir(i).display().to_string());
    if i == 0 {
        print_now(&format!("{name}: quorate region create {name} --database {DATABASE}"));
        demo.quorate(&["region", "create", name, "--database", DATABASE, "--dir", &dir]).await?;
    }
    demo.quorate(&["config", "apply", &file, "--dir", &dir]).await?;
    if i > 0 {
        let token = demo.quorate(&["region", "token", "--dir", &first]).await?;
        let address = demo.address(RELAY, 0);
        print_now(&format!("{name}: quorate region join {address} --name {name}"));
        demo.quorate(&[
            "region", "join", &address, "--name", name, "--token", &token, "--dir", &dir,
        ])
        .await?;
    }
    Ok(())
}

/// Connects to a region as soon as it has a writer.
async fn client(demo: &Demo, i: usize, database: &str) -> Result<Client> {
    let password = fs::read_to_string(demo.node_dir(i).join("superuser.password"))?;
    let deadline = Instant::now() + START_WAIT;
    loop {
        match connect(demo.port + i as u16, password.trim(), database).await {
            Err(_) if Instant::now() < deadline => tokio::time::sleep(LOOK).await,
            other => return other.with_context(|| format!("cannot connect to {}", demo.nodes[i])),
        }
    }
}

/// Updates one row everywhere, updates a deleted row, and inserts one key twice.
async fn write_conflicts(clients: &[(&str, Client)]) -> Result<()> {
    for (n, client) in (1..).zip(clients) {
        let (price, sold) = (4 + n, 10 * n);
        let sale =
            format!("UPDATE stock SET price = {price}, sold = sold + {sold} WHERE item = 'tea'");
        write(client, &sale).await?;
    }
    let (first, second, last) = (&clients[0], &clients[1], &clients[clients.len() - 1]);
    write(first, "DELETE FROM stock WHERE item = 'cake'").await?;
    write(second, "UPDATE stock SET price = 9 WHERE item = 'cake'").await?;
    write(last, "INSERT INTO stock VALUES ('jam', 2, 1)").await?;
    write(first, "INSERT INTO stock VALUES ('jam', 3, 4)").await
}

async fn write((name, client): &(&str, Client), sql: &str) -> Result<()> {
    print_now(&format!("{name}: {sql}"));
    Ok(client.batch_execute(sql).await?)
}

/// Waits until each region has applied everything that the others have committed so far.
async fn wait_for_streams(clients: &[(&str, Client)]) -> Result<()> {
    // All regions share this machine's clock.
    let now: i64 = clients[0].1.query_one("SELECT quorate.micros(now())", &[]).await?.get(0);
    let deadline = Instant::now() + START_WAIT;
    for (name, client) in clients {
        let sql = "SELECT FROM quorate.progress WHERE complete > $1";
        while client.query(sql, &[&now]).await?.len() < clients.len() - 1 {
            ensure!(
                Instant::now() < deadline,
                "{name} has not received the other regions' changes"
            );
            tokio::time::sleep(LOOK).await;
        }
    }
    Ok(())
}

/// Prints and returns each region's rows.
async fn show_rows(clients: &[(&str, Client)]) -> Result<Vec<String>> {
    print_now("");
    let mut all = Vec::new();
    for (name, client) in clients {
        let rows: Option<String> = client.query_one(ROWS, &[]).await?.get(0);
        let rows = rows.unwrap_or_default();
        print_now(&format!("  {name} has  {rows}"));
        all.push(rows);
    }
    Ok(all)
}

/// Prints the conflicts of the first region, which takes part in all of them.
async fn show_conflicts(demo: &Demo) -> Result<()> {
    let filter = ConflictFilter { table: None, open: false, most: 20 };
    let conflicts = api_client::call::<RegionConflicts>(&demo.global(0), filter).await?;
    print_now(&format!("{}: quorate region conflicts", demo.nodes[0]));
    print_now(&region::text::conflicts(&conflicts));
    Ok(())
}

/// Forwards other regions' connections to a gateway, and closes them while the network is cut.
async fn relay(listener: TcpListener, gateway: String, is_up: watch::Receiver<bool>) {
    while let Ok((mut peer, _)) = listener.accept().await {
        let (gateway, mut is_up) = (gateway.clone(), is_up.clone());
        let forward = async move {
            let mut gateway = TcpStream::connect(gateway).await?;
            peer.set_nodelay(true).and(gateway.set_nodelay(true))?;
            tokio::io::copy_bidirectional(&mut peer, &mut gateway).await
        };
        tokio::spawn(async move {
            tokio::select! {
                biased;
                _ = is_up.wait_for(|is_up| !is_up) => {}
                _ = forward => {}
            }
        });
    }
}
