#![no_main]

libfuzzer_sys::fuzz_target!(
    init: quorate_fuzz::seeds::write(&quorate_fuzz::dynamodb::seeds()),
    |data: &[u8]| quorate_fuzz::dynamodb::check(data)
);
