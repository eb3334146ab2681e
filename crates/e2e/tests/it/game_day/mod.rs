//! Troubles that an operator solves with only `quorate status` and the runbooks.
//!
//! Each situation causes a real trouble, and waits until `status` names it ([`Day::sees`]). It then
//! runs the commands of the finding or of its runbook as they are printed ([`Day::follow`],
//! [`Day::run`]), and checks that the cluster is well and has its rows ([`Day::ends_well`]).

mod access;
mod archive;
mod clients;
mod damage;
mod disks;
mod hosts;
mod operator;
mod regions;
mod settings;
mod slots;
mod standbys;

pub(crate) use operator::{Advice, Day};
