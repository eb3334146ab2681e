//! A table's way into a backup, and back.

use quorate_dynamodb::{parse_row, row_json};
use serde_json::json;

use super::world::{named, play, settle};

#[test]
fn a_copy_that_is_behind_exports_every_confirmed_write() {
    for tag in [("kind", "plain"), ("kind", "conditional"), ("conflict", "keep-all")] {
        play(1, None, async |world| {
            world.create("old", &[tag, ("r", "1")]).await.unwrap();
            world.create("new", &[tag]).await.unwrap();
            world.put(1, "old", "deleted", 1).await.unwrap();
            settle().await;
            world.isolate(3);
            for (key, value) in [("deleted", 0), ("twice", 1), ("twice", 2), ("once", 3)] {
                world.put(1, "old", key, value).await.unwrap();
            }
            world.isolate(1);
            let (state, node) = (world.state(), world.node(3).unwrap());
            let (tables, mut next) = (&state.tables.tables, Some(Vec::new()));
            while let Some(from) = next {
                let rows;
                (rows, next) = node.service.export(&tables["old"], from).await.unwrap();
                let stored =
                    rows.iter().map(|row| parse_row(row_json(row).to_string().as_bytes()).unwrap());
                node.service.import(&tables["new"], stored.collect()).await.unwrap();
            }
            for (key, value) in [("deleted", 0), ("twice", 2), ("once", 3)] {
                assert_eq!(world.get(2, "new", key).await, Ok(value), "{tag:?} {key}");
            }
            let twice = world.ask(2, "GetItem", named("new", "twice")).await.unwrap();
            let older = &twice["Item"]["quorate:siblings"]["L"][1]["M"]["v"];
            assert_eq!(*older == json!({ "N": "1" }), tag.1 == "keep-all");
            world.put(2, "new", "twice", 0).await.unwrap();
            assert_eq!(world.get(3, "new", "twice").await, Ok(0));
        });
    }
}
