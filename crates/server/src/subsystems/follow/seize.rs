//! `quorate lead --without-the-other`: gets what can still be had, and states what may be missing.

use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_agent::features::follow::login::Login;
use quorate_agent::features::follow::{archive, foreign, look_now};
use quorate_agent::{Agent, Node};
use quorate_api::follow::{Lead, LeadAnswer, LeadOutcome, Loss};
use quorate_core::backup::Lineage;
use quorate_core::because::list;
use quorate_core::follow::Copy;
use quorate_core::human_readable::{bytes, clock};
use quorate_core::limits::HEAD_EVERY_MS;
use quorate_core::state::{Folder, FormerVersion, LeadChange, Source, Stance, State};
use quorate_core::status::Doing;
use quorate_core::{Because, Lsn};
use quorate_link::remote::CallError;
use tokio::time::{Instant, sleep, timeout};

use super::copies::{self, Copies};
use super::lead::{answer, waiting};
use crate::context::{Reply, propose_on};
use crate::web::problem::{Problem, refused};

/// Longest time for a listing of the other side's archive, which may be lost with its region.
const ARCHIVE_WAIT: Duration = Duration::from_secs(10);
/// Time without progress after which the rest of the WAL counts as lost. Nodes turn to the archive
/// only when their stream has timed out.
const PROGRESS_WAIT: Duration = Duration::from_secs(20);
/// Pause between two checks of the progress.
const PROGRESS_POLL: Duration = Duration::from_millis(200);

pub(super) fn still_writes(host: &str) -> String {
    format!(
        "{host} is a primary, and still takes writes: stop it with `pg_ctl stop -m fast`. Pause its \
         failover first, such as with `patronictl pause --wait`"
    )
}

pub(super) fn cannot_fence(source: &Source) -> String {
    format!("Quorate cannot fence {source}: make sure that no server there becomes a primary again")
}

pub(super) async fn attempt(agent: &Arc<Agent>, state: &State, dry_run: bool) -> Reply<Lead> {
    let me = &agent.node;
    check_absent(agent, state).await?;
    let rivals = Box::pin(check_further(agent, state)).await?;
    if let Some(former) = state.lead.mirror.as_ref().and_then(|it| it.former)
        && has_no_data(agent, state)
    {
        return return_to(me, state, former, dry_run).await;
    }
    let (archived, note) = survey_archive(me, state).await;
    let known_folder = state.lead.source().and_then(Source::archive);
    let later = match known_folder {
        Some(folder) => archive::upgrades(me, folder).await,
        None => Ok(Vec::new()),
    };
    let upgraded = later.as_ref().ok().and_then(|folders| folders.last()).cloned();
    if let Some((lineage, _)) = &archived {
        for folder in known_folder.into_iter().chain(&upgraded) {
            check_third(me, state, folder, lineage).await?;
        }
    }
    // A folder may end with a history that its cluster has given up.
    let archive_end = |copy: &Copy| {
        archived
            .as_ref()
            .filter(|(of, _)| of.holds(copy.wal.timeline, copy.wal.end))
            .map(|(_, end)| *end)
    };
    let copies = match catch_up(agent, state, archive_end).await {
        Ok(copies) => copies,
        Err(why) => return waiting([why]),
    };
    let (rule, best) = match (copies::rule(state, &copies), copies::best(&copies)) {
        (Ok(rule), Some(best)) => (rule, best),
        (rule, _) => return waiting(rule.err()),
    };
    let known = copies.values().filter_map(|copy| copy.leader_end).chain(archive_end(best)).max();
    let mut loss = Loss {
        end: best.wal.end,
        bytes_at_least: known.unwrap_or_default().bytes_since(best.received),
        complete_until: best.complete_until,
    };
    let fork = archived.as_ref().and_then(|archived| abandoned(best, archived)).map(|(at, later)| {
        (loss.bytes_at_least, loss.complete_until) = (later, None);
        format!(
            "the leader GAVE UP this cluster's history at {at}, by a restore or a failover. This cluster lacks ALL \
             its commits since, and has changes that it discarded. `quorate init --from-archive` gives the leader's data"
        )
    });
    let mut sentences = vec![loss_words(&loss)];
    sentences.extend(fork);
    sentences.extend(upgraded.map(|folder| {
        format!(
            "the leader has CHANGED ITS MAJOR VERSION since, and this cluster lacks ALL later commits. \
             `quorate init --from-archive {folder}` gives the leader's data"
        )
    }));
    sentences.extend(later.err().map(|why| {
        format!(
            "{why}. If the leader has changed its major version, this cluster lacks ALL later commits, \
             and the archive may not stop that leader"
        )
    }));
    sentences.extend(note);
    sentences.extend(rivals.into_iter().filter(|(_, end)| *end > best.wal.end).map(|(id, end)| {
        format!("cluster {id} has the WAL up to {end}: force the lead there to lose less")
    }));
    sentences.extend(of_slots(state));
    sentences.extend(of_subscriptions(me).await);
    sentences.extend(state.lead.superseded_by.as_ref().map(|claim| {
        format!("ALL commits of cluster {} since it took the lead are missing", claim.cluster)
    }));
    sentences.extend(state.lead.other.as_ref().map(|source| {
        match source {
            Source::Server { .. } => cannot_fence(source),
            Source::Cluster(_) | Source::Archive(_) => {
                "if the former leader still runs, it takes writes \
            until it learns of this by link or archive, and then stops serving. Keep \
            applications away from it"
                    .to_owned()
            }
        }
    }));
    if !dry_run {
        let because = Because::new(
            "R20",
            format!("an operator took the lead without the other side: {}", sentences[0]),
        );
        let (term, wal) = (state.authority.term, best.wal);
        propose_on(me, LeadChange::Seize { term, wal, rule, is_whole: false, because }.into())
            .await?;
    }
    let outcome = if dry_run { LeadOutcome::Ready } else { LeadOutcome::Taken };
    Ok(LeadAnswer { outcome, sentences, loss: Some(loss) })
}

/// Whether every node still waits for its copy of the leader's new major version.
fn has_no_data(agent: &Arc<Agent>, state: &State) -> bool {
    let status = agent.status();
    let mut heard = state.data_nodes().filter_map(|node| status.hears(node)?.status.as_ref());
    heard.all(|it| it.server.is_none() && matches!(it.doing, Doing::Detached | Doing::Cloning))
}

/// Lets the nodes use the data that they have put aside. The next attempt takes the lead with it.
async fn return_to(me: &Node, state: &State, former: FormerVersion, dry_run: bool) -> Reply<Lead> {
    let sentence = format!(
        "no node has copied the leader's new major version. This cluster would lead with its data of \
         PostgreSQL {}, and lack ALL commits since the switch at about {}",
        former.major,
        clock(former.at)
    );
    if dry_run {
        return answer(LeadOutcome::Ready, [sentence]);
    }
    let term = state.authority.term;
    propose_on(me, LeadChange::SettleVersion { term, is_copied: false }.into()).await?;
    waiting([sentence])
}

fn of_slots(state: &State) -> Option<String> {
    let is_of_stream = |name: &str| state.streams.values().any(|it| it.slot() == name);
    let ending = state.slots.iter().filter(|(name, it)| it.is_whole() && !is_of_stream(name));
    let names: Vec<_> = ending.map(|(name, _)| name).collect();
    (!names.is_empty()).then(|| {
        format!(
            "these slots end with a gap, because their consumers may have read missing commits: {}",
            list(names)
        )
    })
}

/// Refuses if another follower has taken the lead. Returns how far the others' WAL goes at least.
async fn check_further(agent: &Arc<Agent>, state: &State) -> Result<Vec<(String, Lsn)>, Problem> {
    let looks = state.lead.further.iter().map(|it| look_now(&agent.following, it));
    let mut ends = Vec::new();
    for (other, theirs) in state.lead.further.iter().zip(join_all(looks).await) {
        let (id, Ok(theirs)) = (&other.id, theirs) else { continue };
        if theirs.stance == Stance::Leads {
            return Err(refused(format!(
                "cluster {id} answers and leads: this cluster will follow it, and can then use `quorate lead`"
            )));
        }
        let end = theirs.needs.filter(|_| theirs.system_id == state.system_id);
        ends.extend(end.map(|end| (id.clone(), end)));
    }
    Ok(ends)
}

/// A warning, unless the local server is known to have no subscription.
async fn of_subscriptions(me: &Node) -> Option<String> {
    let all = match &me.parts.database {
        Some(database) => database.admin.subscriptions().await.ok(),
        None => None,
    };
    all.is_none_or(|all| !all.is_empty()).then(|| {
        "publishers do not send again what subscriptions have confirmed in the missing commits: \
         compare the subscribed tables"
            .to_owned()
    })
}

/// Refuses if a change without loss is possible.
async fn check_absent(agent: &Arc<Agent>, state: &State) -> Result<(), Problem> {
    if let Some(partner) = state.lead.partner() {
        let id = &partner.id;
        let theirs = match look_now(&agent.following, partner).await {
            Ok(theirs) => theirs,
            Err(CallError::UnknownCaller(why)) => {
                return Err(refused(format!("cluster {id} runs, but {why}")));
            }
            Err(_) => return Ok(()),
        };
        let can_return = (theirs.stance, state.lead.stance) == (Stance::Follows, Stance::Follows)
            && theirs.places.is_some();
        if theirs.writer.is_some() || can_return {
            return Err(refused(format!(
                "cluster {id} answers and works: use `quorate lead`, which loses nothing"
            )));
        }
    }
    if let Some(Ok(login)) = state.lead.source().map(Login::of) {
        for (host, found) in foreign::survey(&login).await {
            match found {
                Ok(found) if !found.is_standby && Some(found.system_id) == state.system_id => {
                    return Err(refused(still_writes(&host)));
                }
                Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                    return Err(refused(format!(
                        "{host} runs, but rejects this cluster: {error}. Stop it, or give `quorate follow` a connection string that works"
                    )));
                }
                Ok(_) | Err(_) => {}
            }
        }
    }
    Ok(())
}

/// Refuses if a third cluster leads, because nothing would fence that one.
async fn check_third(
    me: &Node,
    state: &State,
    folder: &Folder,
    archived: &Lineage,
) -> Result<(), Problem> {
    match archive::outdated(archive::notice(me, folder).await, &state.cluster_id, archived.timeline)
    {
        Some(why) => Err(refused(format!(
            "{why}. If that is lost too, its archive has later commits: see `quorate init --from-archive`. \
             To lead without them, delete {folder}/superseded.json"
        ))),
        None => Ok(()),
    }
}

/// Where the archive has left this copy's history for a later one, and its bytes since.
fn abandoned(copy: &Copy, (archived, end): &(Lineage, Lsn)) -> Option<(Lsn, u64)> {
    let own = copy.wal;
    let fork = archived.forks.iter().rfind(|(timeline, _)| *timeline <= own.timeline)?.1;
    let is_later = archived.timeline > own.timeline && !archived.holds(own.timeline, own.end);
    is_later.then(|| (fork, end.bytes_since(fork)))
}

/// The history and the end of the other side's archive, and a sentence about it.
async fn survey_archive(me: &Arc<Node>, state: &State) -> (Option<(Lineage, Lsn)>, Option<String>) {
    let Some(folder) = state.lead.source().and_then(Source::archive) else { return (None, None) };
    let surveyed = timeout(ARCHIVE_WAIT, archive::survey(me, folder)).await;
    match surveyed.unwrap_or_else(|_| Err("it does not answer".to_owned())) {
        Err(why) => (None, Some(format!("the archive {folder} may have more WAL: {why}"))),
        Ok(listing) if Some(listing.record.system_id) != state.system_id => {
            let note = format!(
                "the archive {folder} has the leader's commits on another major version, and this \
                 cluster lacks them ALL. `quorate init --from-archive` gives the leader's data"
            );
            (None, Some(note))
        }
        Ok(listing) => {
            let end = listing.wal.end(&listing.lineage);
            let head = timeout(ARCHIVE_WAIT, archive::head(me, folder)).await.ok().flatten();
            let alive = head.map(|head| {
                format!(
                    "; its writer reports there every {} s, and last did at {}",
                    HEAD_EVERY_MS / 1000,
                    clock(head.at)
                )
            });
            let note = end.map(|end| {
                format!("the archive {folder} ends at {end}{}", alive.unwrap_or_default())
            });
            (end.map(|end| (listing.lineage, end)), note)
        }
    }
}

/// Waits until the nodes have replayed what they and the archive have, or make no progress.
///
/// # Errors
/// The progress, if there is more to come.
async fn catch_up(
    agent: &Arc<Agent>,
    state: &State,
    archive_end: impl Fn(&Copy) -> Option<Lsn>,
) -> Result<Copies, String> {
    let (deadline, mut first) = (Instant::now() + PROGRESS_WAIT, None);
    loop {
        let copies = copies::gather(agent, state).await;
        let Some(best) = copies::best(&copies) else { return Ok(copies) };
        let equals = copies.values().filter(|copy| copy.wal.timeline == best.wal.timeline);
        let most =
            equals.map(|copy| copy.received).chain(archive_end(best)).max().unwrap_or_default();
        let (end, began) = (best.wal.end, *first.get_or_insert(best.wal.end));
        if end >= most || best.has_replayed_all && best.received >= most {
            return Ok(copies);
        }
        match (Instant::now() > deadline, end > began) {
            (true, true) => {
                return Err(format!("{} of WAL are left to replay", bytes(most.bytes_since(end))));
            }
            (true, false) => return Ok(copies),
            (false, _) => sleep(PROGRESS_POLL).await,
        }
    }
}

fn loss_words(loss: &Loss) -> String {
    let time =
        loss.complete_until.map(|at| format!(", with every commit from before {}", clock(at)));
    let amount = match loss.bytes_at_least {
        0 => "it knows of no later WAL, but cannot rule that out".to_owned(),
        least => format!("at least {} of WAL, perhaps more", bytes(least)),
    };
    format!(
        "this cluster has the WAL up to {}{}. Later commits may be missing: {amount}",
        loss.end,
        time.unwrap_or_default()
    )
}
