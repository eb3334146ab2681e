//! Copies a new cluster's first data directory from a template. A copy takes a tenth of the
//! processor time of `initdb`.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::Result;

use super::build::short_dir;
use crate::postgres;

/// Replaces `initdb -D DIR --pwfile FILE OPTION…`. The first call with given options runs the real
/// program and keeps a template. A node's later calls run the real program, for a new system
/// identifier.
const INITDB: &str = r#"
here=${0%/*}
[ "$1 $3" = "-D --pwfile" ] && mkdir "$here.used" 2>/dev/null || exec "$real" "$@"
template=${here%/*}/template-$(shift 4; echo "$real $*" | cksum | tr ' ' -)
[ -d "$template" ] && exec cp -a "$template/." "$2"
"$real" "$@" || exit
cp -a "$2" "$here.new" && mv -T "$here.new" "$template" 2>/dev/null || rm -rf "$here.new"
"#;

/// Returns the chosen or default programs with an `initdb` that copies, if `QUORATE_E2E_TEMPLATES`
/// names a directory. Copies share their system identifier, so only a process's first cluster gets one.
pub(super) fn programs(chosen: Option<PathBuf>) -> Result<Option<PathBuf>> {
    static IS_USED: AtomicBool = AtomicBool::new(false);
    let Some(templates) = std::env::var_os("QUORATE_E2E_TEMPLATES") else { return Ok(None) };
    if IS_USED.swap(true, Ordering::Relaxed) {
        return Ok(None);
    }
    let dir = short_dir(Path::new(&templates))?;
    let real = chosen.map_or_else(postgres::bin_dir, Ok)?;
    postgres::replace_program(&dir, &real, "initdb", INITDB)?;
    Ok(Some(dir))
}
