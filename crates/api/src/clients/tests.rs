use super::*;

fn node(name: &str) -> NodeId {
    NodeId::new(name).unwrap()
}

fn process(on: &str, pid: i32, role: &str, blocked_by: &[i32]) -> ServerProcess {
    ServerProcess {
        node: node(on),
        pid,
        role: role.to_owned(),
        blocked_by: blocked_by.iter().map(|&pid| Blocker { pid, client: None }).collect(),
        statement: Some("secret".to_owned()),
        ..ServerProcess::default()
    }
}

fn client(id: u32, role: &str, on: &str, pid: i32) -> Client {
    let process = Some(ServerProcess { node: node(on), pid, ..ServerProcess::default() });
    Client { id, role: role.to_owned(), process, ..Client::default() }
}

/// Client 1 waits for client 2, which is in a deadlock with a process that has no client. The
/// process of client 3 has the same number on another node.
fn nodes() -> BTreeMap<NodeId, NodeClients> {
    let n1 = NodeClients {
        clients: vec![client(2, "batch", "n1", 20)],
        processes: vec![
            process("n1", 10, "app", &[20]),
            process("n1", 20, "batch", &[30]),
            process("n1", 30, "postgres", &[0, 20]),
            process("n1", 40, "app", &[]),
        ],
        ..NodeClients::default()
    };
    let n2 = NodeClients {
        clients: vec![client(1, "app", "n1", 10), client(3, "batch", "n2", 20)],
        processes: vec![process("n2", 20, "batch", &[])],
        ..NodeClients::default()
    };
    [(node("n1"), n1), (node("n2"), n2)].into()
}

#[test]
fn a_role_is_listed_with_all_that_blocks_it() {
    let report = ClientsReport::merge(nodes(), Some("app"));
    let line = |row: Row<'_>| {
        format!("{}|{}|{}", row.cells[0], row.waits_for.unwrap(), row.blocks.unwrap_or_default())
    };
    let expected = [
        "|waits for a prepared transaction, 2|blocks 1",
        "1|waits for 2|",
        "2|waits for n1/30|blocks 2",
    ];
    assert_eq!(report.rows().map(line).collect::<Vec<_>>(), expected);
}

#[test]
fn a_reader_gets_no_statement() {
    let report = ClientsReport::merge(nodes(), None).without_statements();
    assert!(!serde_json::to_string(&report).unwrap().contains("secret"));
}

#[test]
fn beyond_the_limit_idle_clients_are_counted_instead() {
    let mut nodes = nodes();
    let clients = vec![Client::default(); CLIENTS_MAX];
    nodes.insert(node("a"), NodeClients { clients, omitted: 4, ..NodeClients::default() });
    let summary = ClientsReport::merge(nodes, None).summary();
    assert_eq!(summary, "20007 clients: 2 blocked, 19998 idle, 7 not listed");
}
