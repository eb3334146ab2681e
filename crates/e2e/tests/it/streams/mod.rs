//! Change streams, as their consumers see them.

mod alterations;
mod combined;
mod edits;
mod events;
mod failovers;
pub(crate) mod follower;
mod isolation;
pub(crate) mod readers;
mod released;
mod replica;
mod schemas;
mod webhook;

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;

use anyhow::{Context, Result, ensure};
use quorate_e2e::{Cluster, limits};
use serde_json::Value;

use crate::slots::session;

fn sql(cluster: &Cluster, statements: &str) -> Result<()> {
    let answer = session(cluster, &cluster.wait_writer()?)?.simple(statements)?;
    answer.ok().map(drop).with_context(|| statements.to_owned())
}

fn create_args<'a>(name: &'a str, tables: &'a str, more: &[&'a str]) -> Vec<&'a str> {
    [
        &[
            "stream",
            "create",
            name,
            "--database",
            "postgres",
            "--owner",
            "search team",
            "--tables",
            tables,
        ],
        more,
    ]
    .concat()
}

fn report(cluster: &Cluster, name: &str) -> Option<Value> {
    let all = cluster.command(&cluster.writer()?, &["stream", "list"]).ok()?;
    all.as_array()?.iter().find(|it| it["name"] == name).cloned()
}

fn wait_finding(cluster: &Cluster, id: &str) -> Result<()> {
    cluster.wait_until(limits::RECOVER, id, || {
        let status = crate::common::ask(cluster, &cluster.writer()?, "/api/status")?;
        status["findings"].as_array()?.iter().any(|it| it["id"] == id).then_some(())
    })
}

fn last_token(events: &[Value]) -> Result<String> {
    Ok(events.iter().rev().find_map(|it| it["resume"].as_str()).context("no token")?.to_owned())
}

/// A consumer of a web port.
struct Consumer {
    name: &'static str,
    secret: String,
    node: String,
}

impl Consumer {
    /// Creates a stream, and reads it at a standby's node if there is one.
    fn create(cluster: &Cluster, name: &'static str, tables: &str, more: &[&str]) -> Result<Self> {
        let writer = cluster.wait_writer()?;
        let node = cluster.others(&writer).pop().unwrap_or(writer);
        let made = cluster.command(&node, &create_args(name, tables, more))?;
        let secret = made["access_token"].as_str().or(made["webhook_secret"].as_str());
        Ok(Self { name, secret: secret.context("no secret")?.to_owned(), node })
    }

    /// Returns the status and the body. A request with a body is a POST.
    fn request(
        &self,
        cluster: &Cluster,
        rest: &str,
        headers: &str,
        body: &str,
    ) -> Result<(u16, BufReader<TcpStream>)> {
        let mut tcp = TcpStream::connect(cluster.node(&self.node)?.web())?;
        tcp.set_read_timeout(Some(limits::RECOVER))?;
        let (Self { name, secret, .. }, bytes) = (self, body.len());
        let method = if body.is_empty() { "GET" } else { "POST" };
        let head = format!(
            "{method} /streams/{name}{rest} HTTP/1.0\r\nauthorization: Bearer {secret}\r\n{headers}"
        );
        tcp.write_all(format!("{head}content-length: {bytes}\r\n\r\n{body}").as_bytes())?;
        let mut answer = BufReader::new(tcp);
        let head: Vec<_> =
            (&mut answer).lines().map_while(Result::ok).take_while(|it| !it.is_empty()).collect();
        Ok((
            head.first().and_then(|it| it.split(' ').nth(1)).context("no answer")?.parse()?,
            answer,
        ))
    }

    fn open(&self, cluster: &Cluster, query: &str) -> Result<impl Iterator<Item = Value> + use<>> {
        let lines =
            self.request(cluster, &format!("?{query}"), "", "")?.1.lines().map_while(Result::ok);
        Ok(lines.map(|line| line.parse().unwrap_or(Value::String(line))))
    }

    /// The events up to now.
    fn read(&self, cluster: &Cluster, query: &str) -> Result<Vec<Value>> {
        let events: Vec<_> = self.open(cluster, &format!("follow=false&{query}"))?.collect();
        ensure!(
            events.last().is_some_and(|it| it["op"] == "end"),
            "it ends with {:?}",
            events.last()
        );
        Ok(events)
    }

    fn is_rejected(&self, cluster: &Cluster, query: &str, status: u16, words: &str) -> Result<()> {
        let (found, body) = self.request(cluster, &format!("?follow=false&{query}"), "", "")?;
        let body = std::io::read_to_string(body)?;
        ensure!(found == status && body.contains(words), "{query}: {found} {body}");
        Ok(())
    }
}
