//! Ways to leave a cluster: `quorate recover --force-new-epoch`, and `quorate backup new-folder`.

use anyhow::{Result, bail};
use copies::Copies;
pub use copies::CopiesArgs;
use parting::Parting;
use quorate_api::backups::NewArchiveFolder;
use quorate_server::config::Config;
use quorate_server::database::server_options;
use quorate_server::offline;
use quorate_server::random::folder_suffix;
use serde_json::json;

use super::{Global, RecoverArgs, api_client, operate};

mod archived;
mod copies;
mod parting;
mod peers;

/// `quorate recover --force-new-epoch`.
pub(crate) async fn recover(global: &Global, args: RecoverArgs) -> Result<()> {
    let config = Config::load(global.dir())?;
    if tokio::net::UnixStream::connect(config.control()).await.is_ok() {
        bail!("node {} is running: stop Quorate first", config.file.name);
    }
    // The node must not start while the question below waits for its answer.
    let _lock = quorate_server::lock::take(&config.dir)?;
    let mut before = offline::read_state(&config).await?;
    let copies = Box::pin(Copies::examine(global, &config, &before, &args.copies)).await?;
    // The archive may have timelines that this node has never heard of.
    before.authority.timeline_max = before.authority.timeline_max.max(copies.timeline());
    let authority = &before.authority;
    let others: Vec<_> = before.nodes.keys().filter(|n| **n != config.file.name).collect();
    let position = offline::local_wal_end(&config).await;
    let question = format!(
        "This command makes {me} the only node of cluster {id} and starts a new epoch.\n\
         The command removes {others}. A removed node that still runs can be a second writer \
         (split brain): make sure that removed nodes never come back.\n\
         {me} knows of term {term} (writer {writer}); its WAL ends at {position}.{found}\n\
         Any other commits are lost permanently.",
        found = on_new_lines(&copies.notes),
        me = config.file.name,
        id = before.cluster_id,
        others = quorate_core::because::list(others),
        term = authority.term,
        writer = authority.writer.map_or("unknown".to_owned(), |w| w.to_string()),
    );
    let options = server_options(&config).ok();
    let altered = options.as_ref().is_some_and(quorate_postgres::archives_by_own_files);
    let parting =
        Parting::of(&before, config.file.name, args.keep_archive, altered, folder_suffix()?);
    operate::confirm(&(question + &on_new_lines(&parting.notes)), args.yes)?;
    let mut lines = copies.notes.clone();
    let has_fetched = tokio::task::spawn_blocking(|| copies.gather()).await??;
    let position = if has_fetched { offline::local_wal_end(&config).await } else { position };
    if let Some(options) = options.filter(|_| altered && !args.keep_archive) {
        quorate_postgres::stop_own_archiving(&options)?;
    }
    let Parting { changes, archive, former, notes } = parting;
    lines.extend(notes);
    let term = Box::pin(offline::force_epoch(&config, before, changes, &position)).await?;
    if global.json {
        let result = json!({ "term": term, "log_end": position, "archive": archive,
            "former_archive": former, "notes": lines });
        println!("{result}");
    } else {
        // The question has shown the notes already.
        lines.iter().filter(|_| args.yes).for_each(|line| println!("{line}"));
        let start = global.start_command();
        println!("{} starts over in term {term}; next: {start}", config.file.name);
    }
    Ok(())
}

fn on_new_lines(notes: &[String]) -> String {
    notes.iter().flat_map(|note| ["\n", note]).collect()
}

/// `quorate backup new-folder`.
pub(super) async fn new_folder(global: &Global) -> Result<()> {
    api_client::print::<NewArchiveFolder>(global, (), |it| parting::moved(&it.archive, &it.former))
        .await
}
