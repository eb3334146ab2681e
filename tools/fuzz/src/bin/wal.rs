#![no_main]

libfuzzer_sys::fuzz_target!(
    init: quorate_fuzz::seeds::write(&quorate_fuzz::wal::seeds()),
    |data: &[u8]| quorate_fuzz::wal::check(data)
);
