//! Plays the files in `scenarios/` on real servers. The simulator plays the same files.

use anyhow::Result;
use quorate_e2e::play::play;

macro_rules! scenarios {
    ($(#[$mark:meta] $name:ident $file:literal)*) => {
        $(#[test]
        #[$mark]
        fn $name() -> Result<()> {
            play(include_str!(concat!("../../../../scenarios/", $file)))
        })*

        #[test]
        fn none_is_left_out() -> Result<()> {
            let dir = concat!(env!("CARGO_MANIFEST_DIR"), "/../../scenarios");
            let mut files = Vec::new();
            for entry in std::fs::read_dir(dir)? {
                files.push(entry?.file_name().to_string_lossy().into_owned());
            }
            files.sort();
            assert_eq!(files, [$($file),*]);
            Ok(())
        }
    };
}

scenarios! {
    #[ignore = "long"] forgotten_promise_async "forgotten-promise-async.scn"
    #[ignore = "long, mounts"] full_disk "full-disk.scn"
    #[ignore = "long"] half_deaf "half-deaf.scn"
    #[ignore = "long"] handovers "handovers.scn"
    #[ignore = "long"] leader_mute "leader-mute.scn"
    #[ignore = "long"] no_majority "no-majority.scn"
    #[ignore = "long"] power_loss_async "power-loss-async.scn"
    #[ignore = "long"] power_loss "power-loss.scn"
    #[ignore = "long"] reports_are_not_next "reports-are-not-next.scn"
    #[ignore = "long"] rewound_twice "rewound-twice.scn"
    #[ignore = "long"] suspended_writer "suspended-writer.scn"
    #[ignore = "long"] two_nodes_and_a_witness "two-nodes-and-a-witness.scn"
    #[ignore = "long"] writer_cut_off "writer-cut-off.scn"
    #[ignore = "long"] writer_host_lost "writer-host-lost.scn"
}
