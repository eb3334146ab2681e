//! Checks that the data directory holds this cluster's data, before a server starts on it.

use quorate_core::TimelineId;
use quorate_core::state::State;
use quorate_postgres::{ControlData, Error};

use super::DataDirectory;

impl DataDirectory {
    /// Refuses data of another cluster, now and later. While the cluster's database is not known,
    /// each start checks again.
    pub(in crate::database) fn refuse_foreign(&self, control: &ControlData) -> Result<(), Error> {
        let state = self.cluster.borrow().clone();
        if self.is_other_version() {
            return Err(Error::NotRunning(
                "the cluster has switched to another version".to_owned(),
            ));
        }
        if let Some(TimelineId(timeline)) = ahead(&state, control) {
            return Err(Error::Ahead { path: self.options.data_dir.clone(), timeline });
        }
        let Some(what) = foreign(&state, control) else { return Ok(()) };
        let _ = self.foreign.set(what);
        self.may_be_replaced()
    }

    /// Refuses to replace data of somebody else: it may be the only copy.
    pub(in crate::database) fn may_be_replaced(&self) -> Result<(), Error> {
        if let Some(what) = self.foreign.get() {
            let path = self.options.data_dir.clone();
            return Err(Error::Foreign { path, what: what.clone() });
        }
        match quorate_postgres::examine(&self.options) {
            Err(error @ Error::Foreign { .. }) => Err(error),
            Ok(_) | Err(_) => Ok(()),
        }
    }
}

/// Describes data that surely belongs to another cluster; `None` for all other data.
fn foreign(state: &State, control: &ControlData) -> Option<String> {
    let (ours, theirs) = (state.system_id?, control.system_id);
    (ours != theirs)
        .then(|| format!("data of another cluster ({theirs}), not the cluster's ({ours})"))
}

/// The data's timeline, if the cluster's database is not known and the cluster has not begun this
/// timeline. Either the data is another cluster's, or the local state does not have the first
/// promotion yet.
fn ahead(state: &State, control: &ControlData) -> Option<TimelineId> {
    let written = control.timeline.max(control.min_recovery_timeline);
    let begun = state.authority.timeline_max.max(TimelineId(1));
    (state.system_id.is_none() && written > begun).then_some(written)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use quorate_core::Lsn;

    use super::*;

    #[test]
    fn data_of_another_cluster_is_detected_before_a_start() {
        let control = |timeline| ControlData {
            unlogged_counter: Lsn(0),
            oldest_commit_time: None,
            system_id: 7,
            state: quorate_postgres::ServerState::ShutDown,
            redo: Lsn(1),
            timeline: TimelineId(timeline),
            min_recovery_end: Lsn(0),
            min_recovery_timeline: TimelineId(0),
            copy_begun: Lsn(0),
            checksum_version: 1,
            wal_log_hints: true,
            segment_bytes: 1 << 22,
            least: BTreeMap::new(),
        };
        let mut new = State::default();
        assert_eq!(ahead(&new, &control(1)), None, "made, and not started yet");
        assert_eq!(ahead(&new, &control(2)), Some(TimelineId(2)));
        assert_eq!(foreign(&new, &control(2)), None, "not for good");
        new.authority.timeline_max = TimelineId(2);
        assert_eq!(ahead(&new, &control(2)), None, "its promotion is known now");
        assert_eq!(ahead(&new, &control(4)), Some(TimelineId(4)));
        let known = |system_id| State { system_id: Some(system_id), ..State::default() };
        assert_eq!((foreign(&known(7), &control(4)), ahead(&known(7), &control(4))), (None, None));
        let described = foreign(&known(8), &control(4)).unwrap();
        assert_eq!(described, "data of another cluster (7), not the cluster's (8)");
    }
}
