//! Changes of alerts and their silences.

use super::{Applied, State, WallMillis};
use crate::Because;
use crate::alert::{self, Alert, Silence};

impl State {
    pub(super) fn fire_alert(&mut self, at: WallMillis, alert: &Alert) -> Applied {
        self.alerts.fire(alert)?;
        self.note(at, "alert-firing", alert::because(alert, false));
        Ok(())
    }

    pub(super) fn resolve_alert(&mut self, at: WallMillis, key: &alert::Key) -> Applied {
        let alert = self.alerts.resolve(key)?;
        self.note(at, "alert-resolved", alert::because(&alert, true));
        Ok(())
    }

    pub(super) fn silence(&mut self, at: WallMillis, silence: &Silence) -> Applied {
        self.alerts.silence(silence, at)?;
        let about = silence_words(silence.rule, silence.subject.as_deref());
        let text = format!("an operator silenced {about}: {}", silence.because);
        self.note(at, "alerts-silenced", Because::new("op-silence", text));
        Ok(())
    }

    pub(super) fn end_silence(
        &mut self,
        at: WallMillis,
        rule: Option<alert::Rule>,
        subject: Option<&str>,
    ) -> Applied {
        self.alerts.speak(rule, subject)?;
        let about = silence_words(rule, subject);
        let text = format!("Quorate sends {about} again");
        self.note(at, "alerts-told", Because::new("op-silence", text));
        Ok(())
    }
}

/// The alerts that a silence covers, as text.
fn silence_words(rule: Option<alert::Rule>, subject: Option<&str>) -> String {
    let rule = rule.map_or("all alerts".to_owned(), |rule| format!("alerts {rule}"));
    match subject {
        Some(subject) => format!("{rule} of {subject}"),
        None => rule,
    }
}
