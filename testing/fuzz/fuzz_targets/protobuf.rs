//! Decodes the input as an object of each kind, in the binary encoding of the API server.
#![no_main]

use libfuzzer_sys::fuzz_target;
use tracer_objects::ObjectKind;

fuzz_target!(|bytes: &[u8]| {
    for kind in ObjectKind::ALL {
        let _ = kind.decode_protobuf(bytes);
    }
});
