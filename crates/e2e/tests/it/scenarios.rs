//! Plays the files in `scenarios/` on real servers. The simulator plays the same files.

use anyhow::Result;
use quorate_e2e::play::play;

macro_rules! scenarios {
    ($($name:ident $file:literal $mark:literal)*) => {
        $(#[test]
        #[ignore = $mark]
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
    forgotten_promise_async "forgotten-promise-async.scn" "long"
    full_disk "full-disk.scn" "long, mounts"
    half_deaf "half-deaf.scn" "long"
    handovers "handovers.scn" "long"
    leader_mute "leader-mute.scn" "long"
    no_majority "no-majority.scn" "long"
    power_loss_async "power-loss-async.scn" "long"
    power_loss "power-loss.scn" "long"
    reports_are_not_next "reports-are-not-next.scn" "long"
    rewound_twice "rewound-twice.scn" "long"
    suspended_writer "suspended-writer.scn" "long"
    two_nodes_and_a_witness "two-nodes-and-a-witness.scn" "long"
    writer_cut_off "writer-cut-off.scn" "long"
    writer_host_lost "writer-host-lost.scn" "long"
}
