//! The marks beside a data directory, for commands that use it without a running node.

use std::io::{self, ErrorKind};

use anyhow::{Result, ensure};
use quorate_postgres::ServerOptions;
use quorate_postgres::transfer::has_patch;

use super::directory::{REWOUND, SPOILT};

/// Fails while the directory may be half patched.
pub fn refuse_half_patched(options: &ServerOptions) -> Result<()> {
    ensure!(
        !has_patch(options),
        "{} may be half patched. Run the node once (`quorate run`), which completes the patch \
         without any other node. Then stop it, and repeat this command",
        options.data_dir.display()
    );
    Ok(())
}

/// Whether a rewind or a rebuild has begun, and has not ended.
pub fn is_spoilt(options: &ServerOptions) -> bool {
    options.data_dir.with_extension(SPOILT).exists()
}

/// Lets the node start its server without a writer. It must have all WAL that its data needs.
pub fn mark_complete(options: &ServerOptions) -> io::Result<()> {
    let mark = options.data_dir.with_extension(REWOUND);
    match std::fs::remove_file(&mark) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
        Ok(()) => std::fs::File::open(mark.with_file_name("."))?.sync_all(),
    }
}
