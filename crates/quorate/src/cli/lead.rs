//! `quorate lead`, `quorate follow`, and the drill that changes the lead twice.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use quorate_api::follow::{
    Follow, FollowRequest, FollowerName, ForgetFollower, Lead, LeadAnswer, LeadOutcome,
    LeadRequest, RemoveFollower, ReturnLead,
};
use quorate_api::status::{ClusterStatus, writes};
use quorate_core::follow::FollowStatus;
use quorate_core::state::Stance;
use quorate_core::status::Doing;
use quorate_core::visible;
use serde_json::json;

use super::Global;
use super::api_client::{self, Failure};
use super::drill::DrillArgs;
use super::operate::{confirm, fetch_status, print_result};

/// Pause between two attempts, and between two checks of the progress.
const LOOK: Duration = Duration::from_millis(200);
/// Least time for the election after a change of the lead, whatever `--wait` is.
const ELECTION_WAIT_SECONDS: u64 = 60;

/// `quorate lead`.
#[derive(Debug, Clone, clap::Args)]
pub struct LeadArgs {
    /// The other side is lost. Without --allow-loss, only show which commits may be missing.
    #[arg(long)]
    without_the_other: bool,
    /// Accept that loss. It has no upper bound, because the other side may have gone on writing.
    #[arg(long, value_name = "any", value_parser = ["any"], requires = "without_the_other")]
    allow_loss: Option<String>,
    /// Accept a writer whose host is unfit. With other collations, its indexes on text are wrong
    /// until you run REINDEX.
    #[arg(long)]
    allow_unfit: bool,
    /// Only list the obstacles.
    #[arg(long)]
    dry_run: bool,
    /// Seconds to wait for obstacles to pass.
    #[arg(long, default_value_t = 30)]
    wait: u64,
}

/// `quorate follow`.
#[derive(Debug, Clone, clap::Args)]
pub struct FollowArgs {
    /// The link port of a node of the leader, if the two clusters were never linked: host:6433. Asks for
    /// the token of `quorate token --follower`, or reads QUORATE_TOKEN. Or a new connection string for
    /// a foreign source, whose password may be in PGPASSWORD. With --forget, the ID of one of several followers.
    address: Option<String>,
    /// In the cluster that leads: remove a follower that is gone for good.
    #[arg(long)]
    forget: bool,
    /// Do not ask for confirmation.
    #[arg(long)]
    yes: bool,
    /// Seconds to wait until the nodes follow.
    #[arg(long, default_value_t = 600)]
    wait: u64,
}

pub(super) async fn lead(global: &Global, args: &LeadArgs) -> Result<()> {
    let is_unconfirmed = args.without_the_other && args.allow_loss.is_none();
    let request = LeadRequest {
        without_the_other: args.without_the_other,
        dry_run: args.dry_run || is_unconfirmed,
        allow_unfit: args.allow_unfit,
    };
    let mut progress = Progress::new(if args.dry_run { 0 } else { args.wait });
    eprintln!(
        "{}",
        match args.without_the_other {
            true => "looking for the other side, and replaying all WAL that can still be had",
            false => "checking both sides",
        }
    );
    let LeadAnswer { outcome, sentences, loss } = loop {
        let answer = api_client::call::<Lead>(global, request).await.map_err(|error| {
            match error.is::<Failure>() || request.dry_run {
                true => error,
                false => error.context("the outcome is unknown, and perhaps no cluster writes: run `quorate lead` again"),
            }
        })?;
        if answer.outcome != LeadOutcome::Waiting {
            break answer;
        }
        progress.wait("this cluster cannot take the lead now", answer.sentences).await?;
    };
    let text = visible::lines(&sentences.join("\n"));
    let mut answer = json!({ "outcome": outcome, "sentences": sentences, "loss": loss });
    if request.dry_run {
        print_result(global, text.trim_end(), answer);
        let refusal = Failure::Refused(
            "nothing has changed: accept the loss with --allow-loss any".to_owned(),
        );
        return if args.dry_run || outcome == LeadOutcome::Taken {
            Ok(())
        } else {
            Err(refusal.into())
        };
    }
    if !global.json {
        println!("{}", text.trim_end());
    }
    let mut progress = Progress::new(args.wait.max(ELECTION_WAIT_SECONDS));
    let (writer, term) = loop {
        let status = fetch_status(global).await.context("this cluster has taken the lead")?;
        if let Some(writer) = writes(&status) {
            if status.backups.is_some() {
                eprintln!(
                    "note: this cluster takes a backup now. Until it ends, none covers the new commits"
                );
            }
            break (writer, status.term);
        }
        let why = vec![format!("the election: {}", status.because.sentence)];
        progress.wait("this cluster has taken the lead, but has no writer yet", why).await?;
    };
    (answer["writer"], answer["term"]) = (json!(writer), json!(term));
    print_result(global, &format!("{writer} writes now (term {term})"), answer);
    Ok(())
}

pub(super) async fn follow(global: &Global, args: FollowArgs) -> Result<()> {
    if args.forget {
        confirm(
            "The other cluster will get no more WAL by link, and can no longer be fenced by this one.",
            args.yes,
        )?;
        let Some(cluster) = args.address else {
            let text = |_| "no cluster follows this one now".to_owned();
            return api_client::print::<ForgetFollower>(global, (), text).await;
        };
        let text = format!("cluster {cluster} no longer follows this one");
        return api_client::print::<RemoveFollower>(global, FollowerName { cluster }, |_| text)
            .await;
    }
    if args.address.as_ref().is_some_and(|text| text.contains(['=', '/'])) {
        let (server, token) = (args.address, std::env::var("PGPASSWORD").ok());
        api_client::call::<Follow>(global, FollowRequest { address: None, server, token }).await?;
        return until_following(global, args.wait, "this cluster").await;
    }
    let stance = fetch_status(global).await?.follow.map(|follow| follow.stance).unwrap_or_default();
    if stance == Stance::Superseded || stance == Stance::Follows && args.address.is_some() {
        let question = "This cluster will discard the commits that the leader lacks. Each node keeps up to \
                        1 GB of their WAL in pg/lost-log.";
        confirm(question, args.yes)?;
    }
    let needs_token = args.address.is_some() && stance != Stance::Leads;
    let token =
        needs_token.then(super::follower::token).transpose()?.map(|token| token.to_string());
    api_client::call::<Follow>(
        global,
        FollowRequest { address: args.address, server: None, token },
    )
    .await?;
    until_following(global, args.wait, "this cluster").await
}

async fn until_following(global: &Global, wait: u64, subject: &str) -> Result<()> {
    let mut progress = Progress::new(wait);
    loop {
        let status = fetch_status(global).await?;
        let busy = busy_nodes(&status);
        if let Some(follow) = status
            .follow
            .filter(|follow| follow.way.is_some() && follow.lag_ms.is_some() && busy.is_empty())
        {
            print_result(global, &format!("{subject} {}", follow.line()), json!(follow));
            return Ok(());
        }
        let busy = if busy.is_empty() {
            vec!["the nodes replay the leader's WAL".to_owned()]
        } else {
            busy
        };
        let waited = progress.wait("not all nodes follow yet, and they keep trying", busy).await;
        waited.map_err(|late| Failure::Unreachable(late.to_string()))?;
    }
}

/// `quorate drill lead`.
pub(super) async fn drill(global: &Global, args: &DrillArgs) -> Result<()> {
    let is_pair =
        |follow: &FollowStatus| follow.stance == Stance::Follows && follow.other_stance.is_some();
    let refusal = || {
        Failure::Refused(
            "run this drill in a cluster that follows another one, while both reach each other"
                .to_owned(),
        )
    };
    let before = fetch_status(global).await?.follow.filter(is_pair).ok_or_else(refusal)?;
    eprintln!("this cluster {}; {}", before.line(), before.rehearsal());
    let (dry_run, wait, other) = (args.dry_run, args.wait, before.other);
    let question = "This cluster will take the lead and return it. Both times, writes pause, all \
                    sessions end, and unlogged tables lose their rows. In between, only this cluster's gateways take writes.";
    confirm(question, args.yes || dry_run)?;
    lead(
        global,
        &LeadArgs { allow_unfit: false, without_the_other: false, allow_loss: None, dry_run, wait },
    )
    .await?;
    if dry_run {
        return Ok(());
    }
    let failure = format!("the drill has not returned the lead. Run `quorate lead` in {other}");
    let mut progress = Progress::new(wait);
    loop {
        let answer = api_client::call::<ReturnLead>(global, ()).await.context(failure.clone())?;
        if answer.outcome == LeadOutcome::Taken {
            break;
        }
        let theirs = answer.sentences.iter().map(|why| format!("{other} reports: {why}"));
        progress.wait(&failure, theirs.collect()).await?;
    }
    until_following(global, wait, "the drill has passed: this cluster").await
}

fn busy_nodes(status: &ClusterStatus) -> Vec<String> {
    let heard = status.nodes.keys().filter_map(|node| status.hears(*node)?.status.as_ref());
    let busy = heard
        .filter(|s| s.term != status.term || !matches!(s.doing, Doing::Following | Doing::Witness));
    busy.map(|s| match &s.progress {
        Some(progress) => format!("{}: {} ({progress})", s.node, s.because.sentence),
        None => format!("{}: {}", s.node, s.because.sentence),
    })
    .collect()
}

/// Prints what a command waits for.
struct Progress {
    began: Instant,
    wait: Duration,
    shown: (Instant, Vec<String>),
}

impl Progress {
    /// Pause between two reports.
    const EVERY: Duration = Duration::from_secs(1);

    fn new(seconds: u64) -> Self {
        let began = Instant::now();
        Self { began, wait: Duration::from_secs(seconds), shown: (began, Vec::new()) }
    }

    /// Pauses, or fails with these reasons once the time is up.
    async fn wait(&mut self, failure: &str, reasons: Vec<String>) -> Result<()> {
        let reasons: Vec<String> =
            reasons.iter().map(|why| visible::line(why).to_string()).collect();
        if self.began.elapsed() >= self.wait {
            return Err(Failure::Refused(format!("{failure}:\n- {}", reasons.join("\n- "))).into());
        }
        if self.shown.0.elapsed() >= Self::EVERY {
            reasons
                .iter()
                .filter(|why| !self.shown.1.contains(why))
                .for_each(|why| eprintln!("waiting: {why}"));
            self.shown = (Instant::now(), reasons);
        }
        tokio::time::sleep(LOOK).await;
        Ok(())
    }
}
