//! Tests imports into an in-memory store.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::sync::{Arc, Mutex};
use std::{assert_matches, fs};

use clap::{Args, FromArgMatches};
use fastrand::Rng;

use super::batches::BATCH_BYTES_MAX;
use super::*;
use crate::export::{Export, OutputArgs};

const UNDECIDED: Dialect =
    Dialect { raw: false, escaped: false, quotes: None, header_lines: None, encoding: None, binary: false };
const TSV: Reading = Reading {
    format: Format::Tsv,
    dialect: UNDECIDED,
    keys: Keys::Text,
    line_bytes: LINE_BYTES_MAX,
    batch_lines: 2,
    on_error: OnError::Stop,
    sorts: false,
};
const RAW: Reading = Reading { dialect: Dialect { raw: true, ..UNDECIDED }, ..TSV };
const ESCAPED: Reading = Reading { dialect: Dialect { escaped: true, ..UNDECIDED }, ..TSV };
const JSON: Reading = Reading { format: Format::Jsonl, ..TSV };
const CONTINUE: Reading = Reading { on_error: OnError::Continue, ..TSV };

/// Tab-separated input with these flags.
fn with(flags: &str) -> Reading {
    Reading { dialect: parse(flags.split_whitespace()), ..TSV }
}

/// Describes each event, with values truncated to 8 characters.
fn read(input: impl Read, reading: Reading) -> Vec<String> {
    let (sender, mut events) = mpsc::channel(100);
    read_batches(input, reading, &sender);
    let show = |(_, (key, value)): &(u64, Pair)| {
        format!("{}={:.8}", String::from_utf8_lossy(key), String::from_utf8_lossy(value))
    };
    let describe = |event| match event {
        Event::Batch(batch) => batch.pairs.iter().map(show).collect::<Vec<_>>().join(" "),
        Event::Malformed { line, reason } => format!("malformed {line}: {reason}"),
        Event::Failed { line, reason } => format!("failed {line}: {reason}"),
    };
    std::iter::from_fn(|| events.try_recv().ok()).map(describe).collect()
}

fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.encode_utf16().flat_map(bytes).collect()
}

#[test]
fn encodings_line_ends_and_blank_lines_are_not_data() {
    let json = [r#"{"key":"a","value":"1"}"#, r#"{"key":"ö","value":"🦀"}"#];
    for (reading, [first, second]) in [(TSV, ["a\t1", "ö\t🦀"]), (RAW, ["a\t1", "ö\t🦀"]), (JSON, json)]
    {
        for end in ["\n", "\r\n", "\r\r\n", "\n\n", "\n  \r\n", "\n\t\n"] {
            let plain = format!("{first}{end}{second}");
            let marked = format!("\u{feff}{plain}{end}");
            let (little, big) = (utf16(&marked, u16::to_le_bytes), utf16(&marked, u16::to_be_bytes));
            for input in [plain.as_bytes(), marked.as_bytes(), &little, &big] {
                // A pipe can deliver a mark in pieces.
                assert_eq!(read(input[..1].chain(&input[1..]), reading), ["a=1 ö=🦀"], "{input:?}");
            }
        }
    }
}

#[test]
fn lone_cr_is_data_in_a_value_and_ends_no_line() {
    assert_eq!(read(&b"a\tx\ry\r\nb\t2\n"[..], TSV), ["a=x\ry b=2"]);
    assert_eq!(read(&b"a\t\"x\r\"\r\n"[..], with("--quotes remove")), ["a=x\r"]);
    for (input, reading) in [("a\t1\rb\t2\r", TSV), ("a\t1\rb\t2\r", RAW), ("{}\r{}", JSON)] {
        assert_matches!(&read(input.as_bytes(), reading)[..], [error] if error.contains("only LF or CRLF"));
    }
}

#[test]
fn input_that_would_be_misread_is_rejected_with_its_cause() {
    let unmarked = utf16("a\t1\nb\t2\n", u16::to_le_bytes);
    let cases: [(&[u8], Reading, &str); 21] = [
        (br#"{"key":"a","value":"1"}"#, TSV, "--format jsonl"),
        (b"\n\xef\xbb\xbfa\t1", TSV, "byte-order mark"),
        (b"\xf6\t1", Reading { keys: Keys::Bytes, ..TSV }, "not UTF-8"),
        (&unmarked, CONTINUE, "utf-16le"),
        (&unmarked, with("--binary"), "utf-16le"),
        (b"\xff\xfea\0\t\0\0\xdc", CONTINUE, "not valid UTF-16LE"),
        (b"a\t\x81", with("--encoding shift_jis"), "not valid Shift_JIS"),
        (b"\xff\xfe\0\0a\0\0\0\t\0\0\0", CONTINUE, "UTF-32"),
        (b"\x1f\x8b\x08\0\na\t1\n", CONTINUE, "compressed"),
        (b"PK\x03\x04\x14\0\na\t1\n", CONTINUE, "workbook"),
        (b"Users\na\t1", TSV, "--header-lines"),
        (b"value\tkey\n1\ta", TSV, "--header-lines"),
        (b"value\tkey\n1\ta", with("--header-lines 1"), "swap the columns"),
        (b"\tvalue", TSV, "key is empty"),
        (b"k\ta\tb", TSV, "more than one tab"),
        (b"k\ta\\", ESCAPED, "backslash at the end"),
        (b"k\ta\\q", ESCAPED, r"\q is not an escape"),
        (b"k\t\\x1", ESCAPED, "two hexadecimal digits"),
        (b"k\t\\xzz", ESCAPED, "two hexadecimal digits"),
        (b"k\t\"one\nl\t2\n", with("--quotes remove"), "--quotes keep"),
        (b"k\t\"b\" or \"c\"\n", with("--quotes remove"), "--quotes keep"),
    ];
    for (input, reading, cause) in cases {
        let events = read(input, reading);
        assert_matches!(&events[..], [only] if only.contains(cause), "{input:?}: {events:?}");
    }
}

#[test]
fn ambiguous_line_is_an_error_that_names_the_flag_which_decides_it() {
    let cases: [(&[u8], &str, &str); 20] = [
        (b"a\tCORP\\tom\n", "--raw", r"a=CORP\tom"),
        (b"a\tCORP\\tom\n", "--escaped", "a=CORP\tom"),
        (b"a\t[\"\\n\"]\n", "--raw", r#"a=["\n"]"#),
        (b"a\t\\\\pc\\tmp\n", "--raw", r"a=\\pc\tmp"),
        (b"a\tmy\\files\n", "--raw", r"a=my\files"),
        (b"\r\ndir\\new\t1", "--raw", r"dir\new=1"),
        (b"a\t\"\"\"hi\"\"\"\r\n", "--quotes remove", "a=\"hi\""),
        (b"\"a\"\t\"b\tc\"\n", "--quotes remove", "a=b\tc"),
        (b"a\t\"one\ntwo\"\r\nb\t\"\"\r\n", "--quotes remove", "a=one\ntwo b="),
        (b"a\t\"hi\"\n", "--quotes keep", "a=\"hi\""),
        (b"a\t\"one\n", "--quotes keep", "a=\"one"),
        (b"a\tM\xfcller\n", "--binary", "a=M\u{fffd}ller"),
        (b"a\tb\0\n", "--binary", "a=b\0"),
        (b"a\tM\xfcller\n", "--encoding windows-1252", "a=Müller"),
        (b"key\tvalue\r\na\t1\r\n", "--header-lines 1", "a=1"),
        (b"key\tvalue\r\na\t1\r\n", "--header-lines 0", "key=value a=1"),
        (b"Key\tValue\na\t1\n\xef\xbb\xbfKey\tValue\nb\t2\n", "--header-lines 1", "a=1 b=2"),
        (b"Users\t\r\n\t\r\nname\tcity\r\na\t1\r\nname\tcity\r\n", "--header-lines 3", "a=1"),
        (b"a\t\nb\t\n", "--header-lines 0", "a= b="),
        (b"\n\nUsers\t\na\t1", "--header-lines 3", "a=1"),
    ];
    for (input, flags, pairs) in cases {
        let (events, flag) = (read(input, TSV), flags.split(' ').next().unwrap());
        assert_matches!(&events[..], [only] if only.contains(flag), "{input:?}: {events:?}");
        assert!(first_ambiguous_line(input, TSV).is_some(), "{input:?}");
        assert_eq!(read(input, with(flags)), [pairs]);
    }
    // One flag does not decide another's question.
    assert!(read(&b"a\t\"hi\"\n"[..], RAW)[0].contains("--quotes"));
    assert!(read(&b"a\t\"dir\\new\"\n"[..], with("--quotes remove"))[0].contains("--raw"));
    assert!(read(&b"Users\t\nkey\tvalue\n"[..], with("--header-lines 1"))[0].starts_with("malformed 2"));
    for value in [r#"{"b":"c"}"#, r#"5" disk"#, "", "\u{fffd}"] {
        assert_eq!(first_ambiguous_line(format!("a\t1\nb\t{value}").as_bytes(), TSV), None, "{value}");
    }
}

#[test]
fn raw_keeps_backslashes_and_tabs() {
    assert_eq!(read(&b"k\\n\tC:\\t\tx"[..], RAW), ["k\\n=C:\\t\tx"]);
}

#[test]
fn the_mark_of_an_export_decides_only_its_own_line() {
    let input = &b"a\t1\\t2\t#escaped\nb\tCORP\\tom\n"[..];
    assert_matches!(first_ambiguous_line(input, TSV), Some((2, _)));
    assert_eq!(read(input, RAW), ["a=1\t2 b=CORP\\tom"]);
}

#[test]
fn an_empty_row_is_skipped_but_an_unmarked_export_keeps_its_empty_key() {
    let bytes = |flags| Reading { keys: Keys::Bytes, ..with(flags) };
    assert_eq!(read(&b"a\t1\r\n\t\r\nb\t2\r\n"[..], bytes("")), ["a=1 b=2"]);
    assert!(read(&b"\t\na\t1\n"[..], bytes(""))[0].contains("--header-lines 0"));
    assert_eq!(read(&b"\t\na\t1\n"[..], bytes("--header-lines 0")), ["= a=1"]);
}

/// Delivers at most so many bytes in each read.
struct Pieces<'a>(&'a [u8], usize);

impl Read for Pieces<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        (&mut self.0).take(self.1 as u64).read(out)
    }
}

#[test]
fn lines_keep_their_numbers_and_their_limit_however_the_input_arrives() {
    let reading =
        Reading { line_bytes: 8, batch_lines: 9, on_error: OnError::Continue, ..with("--quotes remove") };
    let expected = [
        "malformed 14: the line is longer than 8 bytes; --line-bytes sets the limit",
        "malformed 16: there is no tab between key and value",
    ];
    for (end, piece) in ["\n", "\r\n"].into_iter().flat_map(|end| (1..30).map(move |piece| (end, piece))) {
        let (blank, long) = (end.repeat(11), "\t9".repeat(piece));
        let input = format!("a\t123456{blank}b\t\"1{end}2\"{end}c\t123456{long}{end}d\t4{end}wrong");
        let events = read(Pieces(input.as_bytes(), piece), reading);
        assert_eq!(events[..2], expected, "{input:?}");
        assert_eq!(events[2..], [format!("a=123456 b=1{end}2 d=4")], "{input:?}");

        let input = input.replace('"', "").replace(&format!("1{end}2"), &format!("1{end}"));
        let events = read(Pieces(input.as_bytes(), piece), Reading { dialect: UNDECIDED, ..reading });
        assert_eq!(events[..2], expected, "{input:?}");
        assert_eq!(events[2..], ["a=123456 b=1 d=4"], "{input:?}");
    }
}

#[test]
fn late_ambiguous_line_of_a_file_or_a_pipe_imports_nothing() {
    let text = format!("{}last\t\"quoted\"\n", "a\t1\n".repeat(20_000));
    let mut file = tempfile::tempfile().unwrap();
    io::Write::write_all(&mut file, text.as_bytes()).unwrap();
    io::Seek::rewind(&mut file).unwrap();
    for source in [Source::File(file), Source::Pipe(Box::new(io::Cursor::new(text)))] {
        let (sender, mut events) = mpsc::channel(20_000);
        check_and_read(source, TSV, Progress::hidden(), &sender);
        assert_matches!(events.try_recv(), Ok(Event::Failed { line: 20_001, .. }));
        assert!(events.try_recv().is_err());
    }
}

#[test]
fn ambiguous_line_beyond_the_inspected_start_of_a_pipe_is_an_error() {
    for late in [&b"b\t\"quoted\"\n"[..], b"b\tC:\\temp\n", b"b\tone\\ntwo\r\n", b"b\t\xff\n"] {
        // This is what reads the rest of a pipe.
        let events = read(b"a\t1\n".chain(late).chain(&b"c\t3\n"[..]), TSV);
        assert_matches!(&events[..], [first, error] if first == "a=1" && error.starts_with("malformed 2: "));
    }
}

#[test]
fn endless_pipe_is_inspected_only_at_its_start_and_loses_no_byte() {
    let source = Source::Pipe(Box::new(b"start".chain(io::repeat(b'x'))));
    let (inspected, source) = source.look_ahead(|ahead| io::copy(ahead, &mut io::sink())).unwrap();
    assert!(inspected.is_err(), "a cut line must not pass for the last one");
    let mut start = [0; 6];
    let mut reader = source.into_reader();
    reader.read_exact(&mut start).unwrap();
    assert_eq!(
        (&start, io::copy(&mut reader.take(65 << 20), &mut io::sink()).unwrap()),
        (b"startx", 65 << 20)
    );
}

#[test]
fn errors_quote_little_of_the_input_and_no_control_characters() {
    let long = format!(r#"{{"key":"a","\u001b[31m\u009b{}":0}}"#, "x".repeat(10_000));
    for (input, reading) in [(long.as_str(), JSON), ("a\t\\\x1b", ESCAPED), ("a\t\\x\x1b[", ESCAPED)] {
        let error = &read(input.as_bytes(), reading)[0];
        assert!(
            error.contains(r"\u{1b}") && !error.contains(char::is_control) && error.len() < 400,
            "{error:?}"
        );
    }
}

#[test]
fn an_endless_line_is_rejected_at_the_limit() {
    let mut input = io::repeat(b'x').take(1 << 20);
    assert!(read(&mut input, Reading { line_bytes: 1000, ..TSV })[0].contains("--line-bytes"));
    assert!(1_000_000 < input.limit());
    let mut tabs = io::repeat(b'\t').take(2_000_000);
    assert!(read(&mut tabs, RAW)[0].contains("more than 1000000 tabs"));
    assert!(900_000 < tabs.limit());
}

#[test]
fn batches_are_limited_in_lines_and_bytes() {
    assert_eq!(read(&b"a\t1\nb\t2\n\nc\t3"[..], TSV), ["a=1 b=2", "c=3"]);
    let value = "x".repeat(BATCH_BYTES_MAX / 2);
    let input = format!("a\t{value}\nb\t{value}\nc\t1\n");
    assert_eq!(read(input.as_bytes(), TSV), ["a=xxxxxxxx", "b=xxxxxxxx c=1"]);
}

#[test]
fn sorted_batches_keep_their_lines_in_order() {
    assert_eq!(read(&b"d\t1\nc\t2\nb\t3\na\t4"[..], Reading { sorts: true, ..TSV }), ["b=3 a=4", "d=1 c=2"]);
}

#[test]
fn the_lines_before_an_error_are_imported() {
    let (input, error) = (&b"a\t1\nwrong\nb\t2"[..], "malformed 2: there is no tab between key and value");
    assert_eq!(read(input, TSV), ["a=1", error]);
    assert_eq!(read(input, CONTINUE), [error, "a=1 b=2"]);
    let torn = &utf16("\u{feff}a\t1\nb\t2", u16::to_le_bytes)[..15];
    let events = read(torn, TSV);
    assert!(
        events[0] == "a=1" && events[1].starts_with("malformed 2: the line is not valid UTF-16"),
        "{events:?}"
    );
}

/// Rejects more than three pairs at once and the key `bad`, and is unavailable for the key `down`.
#[derive(Clone, Default)]
struct Memory(Arc<Mutex<BTreeMap<Vec<u8>, Vec<u8>>>>);

impl Sink for Memory {
    const KEYS: Keys = Keys::Bytes;

    async fn write(&self, pairs: Vec<Pair>) -> Result<()> {
        if pairs.iter().any(|(key, _)| key == b"down") {
            return Err(Failure { exit: Exit::Unavailable, text: "no leader".into() });
        }
        if 3 < pairs.len() || pairs.iter().any(|(key, _)| key == b"bad") {
            return Err(Failure::refused("too large"));
        }
        self.0.lock().unwrap().extend(pairs);
        Ok(())
    }
}

fn parse<A: Args + FromArgMatches>(words: impl IntoIterator<Item = impl Into<OsString> + Clone>) -> A {
    let matches = A::augment_args(clap::Command::new("").no_binary_name(true)).get_matches_from(words);
    A::from_arg_matches(&matches).unwrap()
}

/// Random bytes, and whatever the formats and the decoder treat specially.
fn arbitrary(random: &mut Rng) -> Vec<u8> {
    let special =
        b"key|value|#escaped|\xef\xbf\xbd|\t|\n|\r| |\\|\\x|\"|{|\0|a\0|\xef\xbb\xbf|\xff\xfe|\x1f\x8b|PK\x03\x04|\xc2\x85|\xf0\x9f\xa6\x80";
    let special: Vec<_> = special.split(|byte| *byte == b'|').collect();
    let pieces = 0..random.usize(..5);
    let piece =
        |_| special.get(random.usize(..24)).map_or_else(|| vec![random.u8(..)], |piece| piece.to_vec());
    pieces.flat_map(piece).collect()
}

#[tokio::test]
async fn export_and_import_round_trip() {
    let dir = tempfile::tempdir().unwrap();
    for seed in 0..6 {
        let mut random = Rng::with_seed(seed);
        let pairs: Vec<Pair> =
            (0..seed * 1000).map(|_| (arbitrary(&mut random), arbitrary(&mut random))).collect();
        let file = dir.path().join(format!("{seed}.{}", ["tsv", "jsonl"][seed as usize % 2]));
        let mut export = Export::create(&parse([&file])).unwrap();
        pairs.chunks(100).try_for_each(|page| export.write(page)).unwrap();
        export.finish().unwrap();
        let store = Memory::default();
        let report = |summary: &Summary| {
            assert_eq!(summary.imported, seed * 1000, "seed {seed}");
            Ok(())
        };
        assert_eq!(run(&parse([&file]), store.clone(), report).await, Ok(Exit::Done), "seed {seed}");
        assert_eq!(*store.0.lock().unwrap(), BTreeMap::from_iter(pairs), "seed {seed}");
    }
}

#[test]
fn any_pair_can_be_the_first_of_an_export_and_no_flag_changes_it() {
    let mut random = Rng::with_seed(1);
    let readings = [TSV, RAW, ESCAPED, with("--quotes remove")];
    let chosen = [("key", "value"), ("title", ""), ("", ""), ("\"", "\"")]
        .map(|(key, value)| (key.into(), value.into()));
    let pairs = chosen.into_iter().chain((0..500).map(|_| (arbitrary(&mut random), arbitrary(&mut random))));
    for pair in pairs {
        let mut line = Vec::new();
        Format::Tsv.write_pair(&mut line, &pair.0, &pair.1, true).unwrap();
        for reading in readings {
            let mut read = pairs::Pairs::new(&line[..], Reading { keys: Keys::Bytes, ..reading }).unwrap();
            assert_matches!(read.next(), Some((1, Ok(found))) if found == pair, "{line:?}");
        }
    }
}

#[test]
fn export_replaces_content_only_if_told_to() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("pairs.tsv");
    let (plain, overwrite): (OutputArgs, OutputArgs) =
        (parse([&file]), parse([file.as_os_str(), "--overwrite".as_ref()]));
    let export = |args: &OutputArgs, value: &str| {
        let mut export = Export::create(args)?;
        export.write(&[("a", value.into())])?;
        export.finish()
    };
    fs::write(&file, "").unwrap();
    let slower = Export::create(&plain).unwrap();
    export(&plain, "1").unwrap();
    for refused in [export(&plain, "2"), slower.finish()] {
        assert_matches!(refused, Err(Failure { exit: Exit::Refused, text }) if text.contains("--overwrite"));
        assert_eq!(fs::read_to_string(&file).unwrap(), "a\t1\n");
    }
    export(&overwrite, "3").unwrap();
    assert_eq!(fs::read_to_string(&file).unwrap(), "a\t3\n");
    assert_eq!(fs::read_dir(&dir).unwrap().count(), 1);
}

#[tokio::test]
async fn a_failed_write_ends_an_import_whose_input_is_idle() {
    let (sender, events) = mpsc::channel(1);
    let batch =
        batches::Batch { pairs: vec![(7, (b"down".into(), Vec::new()))], bytes: 4, first_deferred: None };
    sender.try_send(Event::Batch(batch)).unwrap();
    let import = Writer::new(Memory::default(), 8, OnError::Continue, Progress::hidden()).run(events);
    let (_, result) = tokio::time::timeout(std::time::Duration::from_secs(30), import).await.unwrap();
    assert_eq!(result, Err(Failure { exit: Exit::Unavailable, text: "stopped at line 7: no leader".into() }));
}

/// Imports `input` in sorted batches of two lines. Returns the pairs and the failure.
async fn import_sorted(input: &'static str, in_flight: usize) -> (String, String) {
    let (sink, (sender, events)) = (Memory::default(), mpsc::channel(1));
    std::thread::spawn(move || read_batches(input.as_bytes(), Reading { sorts: true, ..TSV }, &sender));
    let (_, result) =
        Writer::new(sink.clone(), in_flight, OnError::Stop, Progress::hidden()).run(events).await;
    let pairs = Vec::from_iter(sink.0.lock().unwrap().iter().map(|(key, value)| [&key[..], value].concat()));
    (String::from_utf8(pairs.join(&b' ')).unwrap(), result.err().map_or_default(|failure| failure.text))
}

#[tokio::test]
async fn sorted_import_keeps_the_last_line_of_a_key_and_the_lines_before_a_failure() {
    for in_flight in [1, 8] {
        let (pairs, failure) = import_sorted("k\t1\nz\t2\nk\t3\na\t4\nk\t5\nk\t6", in_flight).await;
        assert_eq!((&*pairs, &*failure), ("a4 k6 z2", ""));
        let (pairs, failure) = import_sorted("z\t1\ny\t2\nx\t3\nw\t4\nv\t5\nbad\t6\nu\t7", in_flight).await;
        assert!(pairs.ends_with("v5 w4 x3 y2 z1"), "{pairs}");
        assert_eq!(failure, "stopped, because line 6 was rejected");
    }
    let (pairs, failure) = import_sorted("a\t1\nz\t2\nb\t3\ny\t4\ndown\t5\ne\t6", 1).await;
    assert_eq!((&*pairs, &*failure), ("a1 b3", "stopped at line 2: no leader"));
}
