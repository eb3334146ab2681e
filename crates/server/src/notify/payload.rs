//! Formats messages for each kind of receiver.

use quorate_advisor::runbooks;
use quorate_core::alert::Severity;
use quorate_core::human_readable::clock;
use quorate_core::visible;
use serde_json::{Value, json};

use super::{Format, Message, Receiver};

/// The message in the receiver's format.
pub(super) fn payload(receiver: &Receiver, message: &Message) -> Value {
    let url = receiver.page.as_deref().map(|page| runbooks::url(page, message.alert.key.finding()));
    match receiver.format {
        Format::Quorate => quorate(message, url),
        Format::Slack => json!({ "text": slack(message, url) }),
        Format::Alertmanager => alertmanager(message, url),
        Format::Pagerduty => pagerduty(receiver.key.as_deref().unwrap_or_default(), message, url),
    }
}

fn status(message: &Message) -> &'static str {
    if message.resolved { "resolved" } else { "firing" }
}

/// The alert's subject and cluster, for people.
fn about(message: &Message) -> String {
    let cluster = message.cluster_name.as_ref().unwrap_or(&message.cluster);
    match message.alert.key.subject.as_str() {
        "" => format!("cluster {cluster}"),
        subject => format!("{subject} of cluster {cluster}"),
    }
}

fn line(message: &Message) -> String {
    let alert = &message.alert;
    let state = if message.resolved { "ended".to_owned() } else { alert.severity.to_string() };
    visible::line(&format!("[{state}] {} ({}): {}", alert.key.rule, about(message), alert.sentence))
}

fn slack(message: &Message, url: Option<String>) -> String {
    if message.resolved {
        return plain(&line(message));
    }
    let what_to_do = url.unwrap_or_else(|| format!("`{}`", runbook(message)));
    // The arrow is sent as a plain character, because not all services with this format decode
    // entities.
    plain(&format!("{}\n→ {what_to_do}", line(message)))
}

/// Escapes text for Slack, which would otherwise read `<…>` as links and mentions.
fn plain(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

/// A time as in RFC 3339.
fn time(at: u64) -> String {
    clock(at).replacen(' ', "T", 1)
}

fn runbook(message: &Message) -> String {
    runbooks::command(message.alert.key.finding())
}

fn quorate(message: &Message, url: Option<String>) -> Value {
    let alert = &message.alert;
    let mut told = json!({
        "status": status(message),
        "rule": alert.key.rule,
        "subject": alert.key.subject,
        "severity": alert.severity,
        "since": time(alert.since),
        "sentence": alert.sentence,
        "runbook": runbook(message),
        "cluster": message.cluster,
        "told_by": message.by,
        "at": time(message.at),
    });
    if let Some(url) = url {
        told["runbook_url"] = json!(url);
    }
    if let Some(name) = &message.cluster_name {
        told["cluster_name"] = json!(name);
    }
    told
}

/// Alertmanager compares times with its own clock: an alert with an end in the future still fires.
/// While an alert fires, the message therefore contains no times. Alertmanager then uses the first
/// message as the start, and waits for a repeat for its `resolve_timeout`.
fn alertmanager(message: &Message, url: Option<String>) -> Value {
    let alert = &message.alert;
    let mut entry = json!({
        "labels": {
            "alertname": alert.key.rule,
            "severity": alert.severity,
            "cluster": message.cluster,
            "subject": alert.key.subject,
        },
        "annotations": {
            "summary": alert.key.rule.definition().summary,
            "description": alert.sentence,
            "runbook": runbook(message),
        },
    });
    if let Some(url) = url {
        entry["annotations"]["runbook_url"] = json!(url);
    }
    if let Some(name) = &message.cluster_name {
        entry["annotations"]["cluster_name"] = json!(name);
    }
    if message.resolved {
        // In whole seconds, because it is compared with the `Date` header, which has no fractions.
        entry["endsAt"] = json!(time(message.at / 1000 * 1000));
    }
    json!([entry])
}

fn pagerduty(key: &str, message: &Message, url: Option<String>) -> Value {
    let alert = &message.alert;
    let severity = match alert.severity {
        Severity::Info => "info",
        Severity::Warning => "warning",
        Severity::Critical => "critical",
    };
    let mut event = json!({
        "routing_key": key,
        "event_action": if message.resolved { "resolve" } else { "trigger" },
        "dedup_key": format!("{}/{}", message.cluster, alert.key),
        "payload": {
            "summary": line(message),
            "source": about(message),
            "severity": severity,
            "timestamp": time(alert.since),
            "component": alert.key.subject,
            "class": alert.key.rule,
            "custom_details": { "runbook": runbook(message) },
        },
    });
    if let Some(url) = url {
        event["links"] = json!([{ "href": url, "text": "Runbook" }]);
    }
    event
}

#[cfg(test)]
mod tests {
    use quorate_core::NodeId;
    use quorate_core::alert::{Alert, Key, Rule};

    use super::*;

    fn message(resolved: bool) -> Message {
        let key = Key { rule: Rule::LagOverContract, subject: "n3".to_owned() };
        let alert = Alert {
            key,
            severity: Severity::Warning,
            since: 1_795_226_096_789,
            sentence: "replication lag is 12 s".to_owned(),
        };
        let by = NodeId::new("n2").unwrap();
        Message {
            resolved,
            again: false,
            alert,
            cluster: "abc".to_owned(),
            cluster_name: None,
            by,
            at: 1_795_226_100_000,
        }
    }

    fn told(format: &str, resolved: bool) -> Value {
        let text = format!("name = \"a\"\nurl = \"http://x/\"\nkey = \"k\"\nformat = \"{format}\"");
        payload(&toml::from_str(&text).unwrap(), &message(resolved))
    }

    #[test]
    fn the_runbook_is_a_link_where_the_page_can_be_reached() {
        for (format, link) in [
            ("quorate", "/runbook_url"),
            ("slack", "/text"),
            ("alertmanager", "/0/annotations/runbook_url"),
            ("pagerduty", "/links/0/href"),
        ] {
            let text = format!("name = \"a\"\nformat = \"{format}\"\npage = \"https://db:6434/\"");
            let told = payload(&toml::from_str(&text).unwrap(), &message(false));
            let link = told.pointer(link).and_then(Value::as_str).unwrap();
            assert!(link.ends_with("https://db:6434/runbooks/lag-over-contract"), "{told}");
        }
    }

    #[test]
    fn slack_reads_no_markup_in_texts() {
        let mut message = message(false);
        message.alert.sentence =
            "the slot of <!channel> & <https://x|y> is late\n\u{202e}".to_owned();
        let receiver = toml::from_str("name = \"a\"\nformat = \"slack\"").unwrap();
        let text = payload(&receiver, &message)["text"].as_str().unwrap().to_owned();
        let words = r"the slot of &lt;!channel&gt; &amp; &lt;https://x|y&gt; is late\n\u202e";
        assert!(text.contains(words) && !text.contains('<'), "{text}");
    }

    #[test]
    fn each_format_contains_the_alert_and_its_subject() {
        let slack = told("slack", false);
        let text = "[warning] lag-over-contract (n3 of cluster abc): replication lag is 12 s\n\
                    → `quorate alerts runbook lag-over-contract`";
        assert_eq!(slack, json!({ "text": text }));

        let own = told("quorate", true);
        assert_eq!(own["status"], "resolved");
        assert_eq!(own["rule"], "lag-over-contract");
        assert_eq!(own["since"], "2026-11-21T01:54:56.789Z");

        let fires = told("alertmanager", false);
        assert_eq!(fires[0]["labels"]["alertname"], "lag-over-contract");
        let times = |told: &Value| ["startsAt", "endsAt"].map(|field| told[0].get(field).cloned());
        assert_eq!(times(&fires), [None, None], "its own clock counts");
        let over = told("alertmanager", true);
        assert_eq!(over[0]["labels"], fires[0]["labels"], "else it is another alert there");
        assert_eq!(times(&over), [None, Some(json!("2026-11-21T01:55:00.000Z"))]);

        let page = told("pagerduty", false);
        let end = told("pagerduty", true);
        assert_eq!(
            (&page["event_action"], &end["event_action"]),
            (&json!("trigger"), &json!("resolve"))
        );
        assert_eq!(page["dedup_key"], end["dedup_key"]);
        assert_eq!(page["routing_key"], "k");
    }

    #[test]
    fn each_format_has_the_clusters_name_and_a_new_name_makes_no_new_alert() {
        let named = Message { cluster_name: Some("shop".to_owned()), ..message(false) };
        for format in ["quorate", "slack", "alertmanager", "pagerduty"] {
            let receiver = toml::from_str(&format!("name = 'a'\nformat = '{format}'")).unwrap();
            let (before, after) = (told(format, false), payload(&receiver, &named));
            assert!(after.to_string().contains("shop"), "{after}");
            for identity in ["/cluster", "/0/labels", "/dedup_key"] {
                assert_eq!(before.pointer(identity), after.pointer(identity));
            }
        }
    }
}
