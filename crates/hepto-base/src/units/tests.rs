use super::*;

/// Checks each of the `|`-separated spellings.
#[track_caller]
fn assert_all(
    parse: fn(&str) -> Result<u64, ParseError>,
    spellings: &str,
    expected: Result<u64, ParseError>,
) {
    for text in spellings.split('|') {
        assert_eq!(parse(text), expected, "{text:?}");
    }
}

fn seconds(text: &str) -> Result<u64, ParseError> {
    parse_duration(text).map(|duration| duration.as_secs())
}

#[test]
fn sizes_are_binary_in_every_spelling() {
    for (spellings, bytes) in [
        (
            "200G|+200G|0200G|200GB|200 Go|200g|200Gi|200 GiB|200gb|200 Gio",
            200 << 30,
        ),
        (
            " 200\u{a0}Go\r\n|200 gigabytes|200 Gigaoctets|204\u{202f}800 Mo",
            200 << 30,
        ),
        (
            "1.5T|1,5 To|1.50 TB|1 536 G|1_536G|1,5 téraoctet",
            1536 << 30,
        ),
        (
            "128m|0.125G|.125G|134217728|134217728 B|131072 kilobytes",
            128 << 20,
        ),
        ("0|0G|0,0 Go", 0),
        ("0.1", 1),
    ] {
        assert_all(parse_size, spellings, Ok(bytes));
    }
}

#[test]
fn malformed_sizes_are_rejected() {
    let texts = "|G|+|.|++1G|-1G|1.2.3G|2 4G|4GG|4G 2M|4Gbit|4GB/s|1e3|50%|4é|٤G|99999999999T";
    assert_all(parse_size, texts, Err(ParseError::Size));
    assert_all(parse_size, &"9".repeat(50), Err(ParseError::Size));
}

#[test]
fn rates_are_converted_between_bits_and_bytes() {
    let bits = "20M|20m|20Mbit|20 Mbit/s|20 Mbps|20mbps|20 Mb/s|20Mb|0,02 Gbit / s|20 mégabits/s";
    assert_all(parse_bit_rate, bits, Ok(20_000_000));
    assert_all(
        parse_bit_rate,
        "2 MB/s|2MBps|2 Mo/s|2MiB/s|16 Mibit/s",
        Ok(16 << 20),
    );
    assert_all(
        parse_byte_rate,
        "512K|512KB|512 kB/s|512 ko/s|0.5M/s",
        Ok(512 << 10),
    );
    assert_all(parse_byte_rate, "4Mbit|4 Mbps|4 Mb/s", Ok(500_000));
    assert_all(
        parse_bit_rate,
        "|fast|20M/h|20/100|-1M|9999999TB/s",
        Err(ParseError::Rate),
    );
}

#[test]
fn durations_are_parsed() {
    for (spellings, expected) in [
        (
            "90m|90 MIN|90mn|1h30|1 h 30|1H30|1h30m|1.5h|1,5 heure|PT1H30M",
            5400,
        ),
        (
            "1 Hour and 30 Minutes|1 hour, 30 min|1 heure et 30 minutes",
            5400,
        ),
        ("90s|1min30|90\u{a0}secondes| 90S\n", 90),
        ("7d|7j|7 jours|1 semaine|1W|P7D|P6DT24H", 7 * 86_400),
        ("1M|1 mois|1 Month|P1M", 2_630_016),
        ("0| 0 |0s", 0),
    ] {
        assert_all(seconds, spellings, Ok(expected));
    }
}

#[test]
fn malformed_durations_are_rejected() {
    let texts = "|15|h|-1h|1:30|1h5|1h75|1d12|1h,|1h and|P|PT|P15|2 fortnights|99999999999999 ans";
    assert_all(seconds, texts, Err(ParseError::Duration));
}

#[test]
fn ambiguous_text_is_rejected_with_its_cause() {
    assert_all(
        parse_size,
        "1,500G|1.500 GB|200,000M",
        Err(ParseError::AmbiguousSeparator),
    );
    assert_all(seconds, "3,600s", Err(ParseError::AmbiguousSeparator));
    assert_all(
        parse_bit_rate,
        "20MB|20 Mo|20mb/s|20MBPS",
        Err(ParseError::BitsOrBytes),
    );
    assert_all(
        parse_byte_rate,
        "512kb|512Kb|512kb/s",
        Err(ParseError::BitsOrBytes),
    );
    assert_all(seconds, "1H30M|1,5M", Err(ParseError::MinutesOrMonths));
}

#[test]
fn format_and_parse_round_trip() {
    for number in [0, 1, 999, 1000, 1024, 1536, 4 << 30, 20_000_000, u64::MAX] {
        assert_eq!(parse_size(&format_size(number)), Ok(number));
        assert_eq!(parse_byte_rate(&format_size(number)), Ok(number));
        assert_eq!(parse_bit_rate(&format_bit_rate(number)), Ok(number));
    }
    assert_eq!(format_size(4 << 30), "4G");
    assert_eq!(format_bit_rate(20_000_000), "20M");
}
