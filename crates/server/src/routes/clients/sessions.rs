//! The sessions that an operator wants to end.

use std::fmt;

use quorate_api::clients::TerminateRequest;
use quorate_core::NodeId;
use quorate_gateway::limits::NAME_MAX;

use crate::web::problem::{Problem, refused};

/// A request whose fields are checked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Sessions {
    Role(String),
    Application(String),
    Client(u32),
    Process(NodeId, i32),
}

impl Sessions {
    pub(super) fn of(request: &TerminateRequest) -> Result<Self, Problem> {
        match (&request.role, &request.application, request.id, &request.process) {
            (Some(role), None, None, None) if role.starts_with(quorate_postgres::ROLE) => {
                Err(refused("roles whose names begin with quorate are the cluster's own"))
            }
            (Some(role), None, None, None) => checked("a role", role).map(Self::Role),
            (None, Some(name), None, None) => {
                checked("an application", name).map(Self::Application)
            }
            (None, None, Some(id), None) => Ok(Self::Client(id)),
            (None, None, None, Some(process)) => Self::process(process).ok_or_else(|| {
                refused("name a process as `quorate clients` does, such as n1/4711")
            }),
            _ => Err(refused("name exactly one of role, application, id and process")),
        }
    }

    fn process(name: &str) -> Option<Self> {
        let (node, pid) = name.split_once('/')?;
        Some(Self::Process(NodeId::new(node).ok()?, pid.parse().ok().filter(|pid| *pid > 0)?))
    }

    /// Whether this is at most one session.
    pub(super) fn is_single(&self) -> bool {
        matches!(self, Self::Client(_) | Self::Process(..))
    }

    /// What has happened, if so many sessions have ended.
    pub(super) fn outcome(&self, ended: usize) -> String {
        match (self.is_single(), ended) {
            (true, 0) => format!("did not disconnect {self}"),
            (true, _) => format!("disconnected {self}"),
            (false, 1) => format!("disconnected 1 client of {self}"),
            (false, _) => format!("disconnected {ended} clients of {self}"),
        }
    }
}

impl fmt::Display for Sessions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Role(role) => write!(f, "role {role}"),
            Self::Application(name) => write!(f, "application {name}"),
            Self::Client(id) => write!(f, "client {id}"),
            Self::Process(node, pid) => write!(f, "process {node}/{pid}"),
        }
    }
}

/// Rejects names that no client can have.
fn checked(owner: &str, name: &str) -> Result<String, Problem> {
    if name.is_empty() || name.len() > NAME_MAX || name.contains('\0') {
        return Err(refused(format!("{owner}'s name has 1 to {NAME_MAX} bytes, and no NUL")));
    }
    Ok(name.to_owned())
}
