#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| tidings_protocol::fuzz::udp_response(input));
