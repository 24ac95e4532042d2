//! The decoders' limits.

use super::*;

fn header_entry(flags: u8, lengths: &[u32]) -> Vec<u8> {
    [
        vec![flags],
        lengths
            .iter()
            .flat_map(|length| length.to_le_bytes())
            .collect(),
        vec![7; 32],
    ]
    .concat()
}

#[test]
fn pack_header_yields_consecutive_offsets_and_rejects_invalid_entries() {
    let header = [header_entry(0, &[40]), header_entry(3, &[50, 900])].concat();
    let blobs: Vec<_> = decode_pack_header(&header)
        .unwrap()
        .iter()
        .map(|blob| (blob.kind, blob.offset, blob.uncompressed_length))
        .collect();
    assert_eq!(
        blobs,
        [(BlobKind::Data, 0, None), (BlobKind::Tree, 40, Some(900))]
    );
    let invalid = [
        header[..header.len() - 1].to_vec(),
        header_entry(4, &[40]),
        header_entry(0, &[31]),
        header_entry(2, &[40, u32::MAX]),
        header_entry(1, &[200 << 20]).repeat(30),
    ];
    for header in invalid {
        assert!(decode_pack_header(&header).is_err());
    }
}

#[test]
fn index_rejects_a_range_that_overflows() {
    let index = |offset: u32| {
        let id = "ab".repeat(32);
        format!(
            r#"{{"packs":[{{"id":"{id}","blobs":[{{"id":"{id}","type":"data","offset":{offset},"length":40}}]}}]}}"#
        )
    };
    decode_index(index(0).as_bytes()).unwrap();
    decode_index(index(u32::MAX).as_bytes()).unwrap_err();
}

#[test]
fn decompression_stops_at_the_limit() {
    let plaintext = [vec![2], zstd::bulk::compress(&[b' '; 100_000], 1).unwrap()].concat();
    assert_eq!(
        decode_file(plaintext.clone(), 100_000).unwrap().len(),
        100_000
    );
    decode_file(plaintext, 99_999).unwrap_err();
    decode_file(Vec::new(), 10).unwrap_err();
}

#[test]
fn tree_tolerates_an_invalid_time_but_not_an_invalid_owner() {
    let tree = |field: &str| {
        decode_tree(format!(r#"{{"nodes":[{{"name":"a","type":"file",{field}}}]}}"#).as_bytes())
    };
    assert_eq!(
        tree(r#""mtime":"99999-01-01T00:00:00Z""#).unwrap()[0].mtime,
        None
    );
    assert_eq!(
        tree(r#""mtime":"1970-01-01T00:59:59.25+01:00""#).unwrap()[0].mtime,
        Some((-1, 250_000_000))
    );
    tree(r#""uid":4294967295"#).unwrap_err();
}

#[test]
fn snapshot_requires_a_valid_time_and_tree() {
    let tree = crate::Id::new([7; 32]);
    let decode = |time: &str, tree: &str| {
        decode_snapshot(format!(r#"{{"time":"{time}","tree":"{tree}","paths":["/"]}}"#).as_bytes())
    };
    let time = "2026-01-01T00:00:00.5+01:00";
    assert_eq!(decode(time, &tree.to_hex()).unwrap(), tree);
    decode("yesterday", &tree.to_hex()).unwrap_err();
    decode(time, "07").unwrap_err();
}
