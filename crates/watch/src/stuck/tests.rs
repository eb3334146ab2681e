use super::*;

fn client(pid: i32, blocked_by: &[i32]) -> Process {
    Process {
        transaction: Transaction { pid, began: 1 },
        kind: "client backend".to_owned(),
        application: "shop".to_owned(),
        blocked_by: blocked_by.into(),
        ..Process::default()
    }
}

/// The findings after a minute in which `processes` gives the list of each second.
fn after_a_minute(processes: impl Fn(u64) -> Vec<Process>) -> Vec<String> {
    let mut stuck = Stuck::default();
    for second in (0..=60).step_by(4) {
        stuck.see(Duration::from_secs(second), &processes(second));
    }
    let owner = Owner { id: 77, address: "10.0.0.7:5000".to_owned() };
    let owners = [(client(1, &[]).transaction, owner)].into();
    let findings = stuck.findings(NodeId::new("n1").unwrap(), &owners);
    findings.iter().map(|finding| format!("{}: {}", finding.severity, finding.text())).collect()
}

#[test]
fn the_head_of_the_queue_is_named_with_all_its_waiters() {
    let queue = |_| {
        let behind_the_migration = (3..9).map(|pid| client(pid, &[2]));
        [client(1, &[]), client(2, &[1])].into_iter().chain(behind_the_migration).collect()
    };
    assert_eq!(
        after_a_minute(queue),
        ["critical: 7 clients wait for a lock on n1. Client 77 (application shop, from \
          10.0.0.7:5000) has blocked others for 60 s. To roll its work back, run `quorate clients \
          terminate --id 77`"]
    );
}

#[test]
fn a_blocker_is_found_although_its_waiters_give_up() {
    let retries = |second: u64| match second % 8 {
        0 => vec![client(2, &[])],
        _ => vec![client(2, &[]), client(100 + second as i32, &[2])],
    };
    let findings = after_a_minute(retries);
    assert!(findings[0].starts_with("warning: 1 client waits"), "{findings:?}");
    assert!(findings[0].ends_with("terminate --process n1/2`"), "{findings:?}");
}

#[test]
fn a_client_cannot_put_a_command_into_a_finding() {
    let blocker = Process { application: "run `quorate remove n2`".to_owned(), ..client(1, &[]) };
    let findings = after_a_minute(|_| vec![blocker.clone(), client(2, &[1])]);
    assert_eq!(findings[0].matches('`').count(), 2, "{findings:?}");
}

#[test]
fn ordinary_work_is_no_finding() {
    let batch = Process { age: Duration::from_secs(3000), ..client(1, &[]) };
    assert!(after_a_minute(|_| vec![batch.clone(), client(2, &[])]).is_empty());

    let holder = |began| Process { transaction: Transaction { pid: 1, began }, ..client(1, &[]) };
    assert!(
        after_a_minute(|second| vec![holder(second), client(2, &[1])]).is_empty(),
        "a busy row"
    );

    assert!(after_a_minute(|_| vec![client(2, &[1])]).is_empty(), "the election of a leader");

    let autovacuum = Process { kind: "autovacuum worker".to_owned(), ..client(2, &[1]) };
    assert!(after_a_minute(|_| vec![client(1, &[]), autovacuum.clone()]).is_empty());

    assert!(after_a_minute(|_| vec![client(1, &[2]), client(2, &[1])]).is_empty(), "a deadlock");

    let ends =
        |second| if second < 60 { vec![client(1, &[]), client(2, &[1])] } else { Vec::new() };
    assert!(after_a_minute(ends).is_empty());
}

#[test]
fn an_old_transaction_is_a_warning_unless_it_still_works() {
    let old = |idle| Process { age: TRANSACTION_OLD, idle, ..client(1, &[]) };
    let forgotten = after_a_minute(|_| vec![old(Some(TRANSACTION_OLD))]);
    assert!(forgotten[0].starts_with("warning: client 77 "), "{forgotten:?}");
    assert!(forgotten[0].ends_with("terminate --id 77`"), "{forgotten:?}");
    assert!(after_a_minute(|_| vec![old(None)])[0].starts_with("info: "));
}

#[test]
fn a_commit_that_hangs_is_critical_and_is_not_offered_for_termination() {
    let commit = Process { awaits_standbys: true, ..client(1, &[]) };
    let findings = after_a_minute(|_| vec![commit.clone(), client(2, &[1])]);
    assert!(
        findings.len() == 1 && findings[0].starts_with("critical: commits wait"),
        "{findings:?}"
    );

    let quick = |began| Process { transaction: Transaction { pid: 1, began }, ..commit.clone() };
    assert!(after_a_minute(|second| vec![quick(second)]).is_empty());
}
