//! Faults of the name service. A node restarts meanwhile, so that new connections are needed.

use super::{Striker, Struck};
use crate::name_server::{self, Answers};

impl Striker<'_> {
    pub(super) fn resolver(&mut self, answers: Answers) -> Struck {
        // A node that has just joined has yet to look the others up.
        self.cluster.wait_healthy()?;
        name_server::set(answers)?;
        self.say(format!("make the resolver {answers:?}").to_lowercase());
        self.last(2, 4);
        let recovered = self.kill().and_then(|()| self.cluster.wait_healthy());
        self.say("repair the resolver".to_owned());
        name_server::set(Answers::Prompt)?;
        recovered.map(drop)
    }
}
