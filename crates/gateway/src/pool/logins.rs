//! What an account remembers for its clients' logins.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use bytes::{Bytes, BytesMut};
use quorate_wire::backend::Report;
use quorate_wire::frame::{put, put_cstr};
use tokio::sync::Notify;

use crate::error::fatal;
use crate::pool::account::Account;
use crate::pool::server::Reported;
use crate::protocol::commit_floor;
use crate::protocol::exchange::PARAMETER;
use crate::protocol::settings::{Parameter, Settings};

/// How a client logs in: whether on the read-only port, and with which settings.
pub(crate) type How = (bool, Vec<Parameter>);

/// A client's login settings, and the parameters that are reported to it.
#[derive(Debug, Default)]
pub(crate) struct Known {
    /// The settings it asked for.
    pub(crate) settings: Rc<Settings>,
    /// Those of them that a server gets in its startup packet.
    pub(crate) startup: Rc<Settings>,
    /// The parameters that a server with these settings reports.
    pub(crate) reported: Reported,
    /// That server's [warnings at login](Server::warnings).
    pub(crate) warnings: BytesMut,
}

impl Known {
    /// The ParameterStatus message for a setting that returns to its value at login.
    pub(crate) fn login_parameter(&self, name: &[u8]) -> Option<Bytes> {
        self.settings.get(&name.to_ascii_lowercase())?;
        let value = self.reported.get(name)?;
        let mut message = BytesMut::new();
        put(&mut message, PARAMETER, |out| {
            put_cstr(out, name);
            put_cstr(out, value);
        });
        Some(message.freeze())
    }
}

/// Rejects login settings that put `synchronous_commit` below its floor, or hide warnings from the log.
pub(crate) fn check_floor(account: &Account, parameters: &[Parameter]) -> Result<(), Report> {
    let floor = account.spec().floor;
    match parameters.iter().find_map(|(name, value)| commit_floor::asked(name, value, floor)) {
        Some(lowers) => Err(fatal(lowers.report(floor))),
        None => Ok(()),
    }
}

/// An account's cached privileges and settings.
#[derive(Default)]
pub(crate) struct Rights {
    /// When they were last read, by the clock of the worker.
    pub(crate) looked: Cell<Option<u64>>,
    /// The writer is being asked; `answered` wakes the logins that wait for it.
    pub(crate) asking: Cell<bool>,
    pub(crate) answered: Notify,
    /// A hash of everything that new connections depend on. When it changes, open connections are
    /// replaced.
    pub(crate) set: RefCell<Option<Box<[u8]>>>,
    /// Why nobody may log in.
    pub(crate) refusal: RefCell<Option<Report>>,
    /// The ID of the role, from the newest connection to the writer.
    pub(crate) role: RefCell<Option<Box<[u8]>>>,
    /// When sessions were last seen to begin with the isolation level `READ COMMITTED`.
    pub(crate) read_committed: Cell<Option<u64>>,
}

impl Rights {
    /// Makes the next login ask the writer again.
    pub(crate) fn forget(&self) {
        self.looked.set(None);
    }

    /// Whether this is the ID of the account's role, as far as it is known.
    pub(crate) fn is_of(&self, role: &[u8]) -> bool {
        self.role.borrow().as_deref().is_none_or(|known| known == role)
    }
}
