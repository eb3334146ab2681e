//! Ends child processes when Quorate dies. The unsafe code runs in the child between fork and
//! exec.
#![allow(unsafe_code)]

use std::io;
use std::os::unix::process::CommandExt;
use std::process::Command;

use rustix::process::{
    Pid, Signal, getpid, getppid, set_child_subreaper, set_parent_process_death_signal,
};

use crate::base::Error;

/// Makes the child receive `signal` when the *thread* that spawns it ends, however it ends.
///
/// The kernel drops this setting when the child changes its user, so it must come after that; the
/// standard library runs `pre_exec` last. If the parent died before the setting, the child notices
/// and fails.
pub(crate) fn arm(command: &mut Command, signal: Signal) {
    let parent = getpid();
    let die_with_parent = move || -> io::Result<()> {
        set_parent_process_death_signal(Some(signal))?;
        if getppid() == Some(parent) {
            Ok(())
        } else {
            Err(io::Error::from(rustix::io::Errno::SRCH))
        }
    };
    // SAFETY: the closure runs in the forked child. It makes two system calls and builds an error
    // from a number. It neither allocates nor locks, and needs nothing that another thread may have
    // left incomplete.
    unsafe { command.pre_exec(die_with_parent) };
}

/// Makes orphaned descendants children of this process, so that it can end and reap them. `main`
/// calls this once.
///
/// # Errors
/// [`Error::Io`] when the kernel refuses.
pub fn become_subreaper() -> Result<(), Error> {
    set_child_subreaper(Some(Pid::INIT)).map_err(|errno| {
        Error::io("make a child subreaper of", std::path::Path::new("this process"))(errno.into())
    })
}
