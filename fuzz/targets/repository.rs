//! The decrypted files of a backup repository, which a volume's primary controls, its catalog, its
//! key files, which a backup node controls, and the primary's caches and fanotify events.
//!
//! The first byte selects the decoder.
#![no_main]

use hepto_fuzz as _;
use hepto_restic::{
    decode_catalog, format, is_file_cache, is_index_cache, is_key_file, is_master_key,
};
use libfuzzer_sys::fuzz_target;

const MAX_FILE_BYTES: u64 = 1 << 20;

fuzz_target!(|data: &[u8]| {
    let Some((decoder, data)) = data.split_first() else {
        return;
    };
    match decoder % 10 {
        0 => drop(format::decode_tree(data)),
        1 => drop(format::decode_index(data)),
        2 => drop(format::decode_pack_header(data)),
        3 => drop(format::decode_snapshot(data)),
        4 => drop(decode_catalog(data)),
        6 => _ = is_key_file(data),
        7 => _ = is_master_key(data),
        8 => _ = (is_file_cache(data), is_index_cache(data)),
        9 => hepto_restic::decode_events(data, &mut drop),
        _ => {
            if let Ok(json) = format::decode_file(data.to_vec(), MAX_FILE_BYTES) {
                assert!(json.len() as u64 <= MAX_FILE_BYTES);
            }
        }
    }
});
