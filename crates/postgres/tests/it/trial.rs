//! Settings are tested without a server.

use quorate_postgres::{Error, Settings, Trial};

use crate::harness::{directory, node, settings};

fn with(name: &str, value: &str) -> Settings {
    let mut settings = settings();
    settings.parameters.insert(name.to_owned(), value.to_owned());
    settings
}

#[tokio::test]
async fn settings_that_prevent_a_start_are_found_with_and_without_a_running_server() {
    let root = directory();
    let node = node(root.path(), "a").await;
    for running in [false, true] {
        if running {
            node.start().await;
        }
        let trial = Trial::prepare(&node.options).await.unwrap();
        trial.judge("work_mem", "5MB").await.unwrap();
        let unknown = trial.judge("worm_mem", "5MB").await.unwrap_err().to_string();
        assert!(unknown.contains("unrecognized configuration parameter"), "{unknown}");
        let small = trial.start(&settings()).await.unwrap();
        let large = trial.start(&with("shared_buffers", "900GB")).await.unwrap();
        assert!(small < 1 << 30 && large > 900 << 30, "{small} {large}");
        for (name, value, why) in [
            ("shared_preload_libraries", "nope", "could not access file \"nope\""),
            ("max_connections", "3", "must be less than"),
            ("ssl", "on", "server.crt"),
        ] {
            match trial.start(&with(name, value)).await {
                Err(Error::Tool { output, .. }) => assert!(output.contains(why), "{output}"),
                other => panic!("{name} = {value}: {other:?}"),
            }
        }
        trial.judge("work_mem", "6MB").await.unwrap();
    }
    node.stop().await;
    assert!(!node.options.data_dir.with_extension("trial").exists());
}
