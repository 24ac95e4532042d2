//! The decrypted files of a backup repository, which a volume's primary controls, its catalog, its
//! key files, which a backup node controls, and the primary's caches, spools, prefetch index and
//! fanotify events.
//!
//! The first byte selects the decoder.
#![no_main]

use std::io::Write;

use hepto_fuzz as _;
use hepto_restic::{
    content_id, decode_catalog, format, is_file_cache, is_index_cache, is_key_file, is_master_key,
    read_prefetched, read_spool,
};
use libfuzzer_sys::fuzz_target;
use tempfile::NamedTempFile;

const MAX_FILE_BYTES: u64 = 1 << 20;
/// The seed `prefetch-index` has its ID.
const CHUNK: &[u8] = b"chunk";

fn file_with(data: &[u8]) -> NamedTempFile {
    let mut file = NamedTempFile::new().expect("create a file");
    file.write_all(data).expect("write a file");
    file
}

fuzz_target!(|data: &[u8]| {
    let Some((decoder, data)) = data.split_first() else {
        return;
    };
    match decoder % 12 {
        0 => drop(format::decode_tree(data)),
        1 => drop(format::decode_index(data)),
        2 => drop(format::decode_pack_header(data)),
        3 => drop(format::decode_snapshot(data)),
        4 => drop(decode_catalog(data)),
        6 => _ = is_key_file(data),
        7 => _ = is_master_key(data),
        8 => _ = (is_file_cache(data), is_index_cache(data)),
        9 => hepto_restic::decode_events(data, &mut drop),
        10 => drop(read_spool(file_with(data).path().into(), data.len() as u64)),
        11 => {
            let chunks = file_with(&CHUNK.repeat(2)).into_file();
            let found = read_prefetched(data.to_vec(), chunks, content_id(CHUNK), CHUNK.len());
            assert!(found.is_none_or(|found| found == CHUNK));
        }
        _ => {
            if let Ok(json) = format::decode_file(data.to_vec(), MAX_FILE_BYTES) {
                assert!(json.len() as u64 <= MAX_FILE_BYTES);
            }
        }
    }
});
