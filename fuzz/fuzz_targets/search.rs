//! Any lines as the query and the options of a search or an aggregation: no panic, and no stack overflow.

#![no_main]

use libfuzzer_sys::fuzz_target;

const CREATE: &str =
    "FT.CREATE i SCHEMA t TEXT g TAG n NUMERIC p GEO v VECTOR FLAT 6 TYPE INT8 DIM 2 DISTANCE_METRIC L2";

fuzz_target!(|text: &[u8]| {
    let create = Vec::from_iter(CREATE.split(' ').map(str::as_bytes));
    for name in ["FT.SEARCH", "FT.AGGREGATE", "FT.HYBRID"] {
        let request = [name.as_bytes(), b"i"].into_iter().chain(text.split(|&byte| byte == b'\n'));
        kvorum_fuzz::search::accepts(&create, &Vec::from_iter(request));
    }
});
