//! The byte layout of a snapshot file, and the detection of corruption.

use openconsensus_memstore::kv::Kv;

use super::*;
use crate::codec::tests::postcard;

fn header() -> Header<Kv> {
    let applied = AppliedState { last_applied: openconsensus::LogId::new(3, 70), ..AppliedState::default() };
    Header { cluster: "test".into(), applied }
}

fn content() -> Vec<u8> {
    (0..2 * CHUNK_BYTES + 1000).map(|i| (i * i / 7) as u8).collect()
}

fn file(content: &[u8]) -> Vec<u8> {
    let mut writer = ChunkWriter::begin(Vec::new(), &header(), postcard()).unwrap();
    writer.write_all(content).unwrap();
    let (file, len) = writer.finish().unwrap();
    assert_eq!(len, file.len() as u64);
    file
}

fn read(file: &[u8]) -> io::Result<(Header<Kv>, Vec<u8>)> {
    let (header, _, frames) = FrameReader::begin(file, postcard())?;
    let mut content = Vec::new();
    ContentReader::new(frames).read_to_end(&mut content)?;
    Ok((header, content))
}

#[test]
fn content_round_trips() {
    for content in [vec![], vec![7], vec![1; CHUNK_BYTES], content()] {
        let (found_header, found) = read(&file(&content)).unwrap();
        assert_eq!(found_header, header());
        assert!(found == content, "{} bytes", content.len());
    }
}

#[test]
fn raw_frames_reproduce_file() {
    let file = file(&content());
    let (_, raw, mut frames) = FrameReader::begin(&*file, postcard()).unwrap();
    let mut joined = raw.to_vec();
    while let Some(frame) = frames.next_frame().unwrap() {
        joined.extend_from_slice(&frame.raw);
    }
    assert!(joined == file);
    assert!(frames.next_frame().unwrap().is_none());
}

#[test]
fn file_layout_matches_format() {
    let file = file(&[7, 8]);
    assert_eq!(file[..16], *b"OCSNAP\r\n\x03\0\0\0\x11\0\0\0");
    // The cluster name, the last entry, its time, the membership's log id, and the membership: five empty
    // lists, no cluster id and no stores.
    assert_eq!(file[16..33], *b"\x04test\x03\x46\0\0\0\0\0\0\0\0\0\0");
    assert_eq!(file[33..37], crc32fast::hash(&file[..33]).to_le_bytes());
    assert_eq!(file[37..41], [2, 0, 0, 0]);
    assert_eq!(file[41..45], crc32fast::hash(&[7, 8]).to_le_bytes());
    assert_eq!(file[45..47], [7, 8]);
    assert_eq!(file[47..59], [0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0]);
    assert_eq!(file[59..], crc32fast::hash(&file[..59]).to_le_bytes());
}

#[test]
fn every_bit_flip_is_detected() {
    let file = file(&content()[..200]);
    for bit in 0..file.len() * 8 {
        let mut corrupt = file.clone();
        corrupt[bit / 8] ^= 1 << (bit % 8);
        let error = read(&corrupt).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::InvalidData, "bit {bit}: {error}");
    }
}

#[test]
fn every_truncation_is_detected() {
    let file = file(&content()[..200]);
    for len in 0..file.len() {
        let error = read(&file[..len]).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::InvalidData, "truncated to {len}: {error}");
    }
}

#[test]
fn trailing_bytes_are_detected() {
    let mut file = file(&[1, 2, 3]);
    file.push(0);
    assert!(read(&file).unwrap_err().to_string().contains("after the end"));
}

#[test]
fn reordered_chunks_are_detected() {
    let file = file(&content());
    let (_, header, mut frames) = FrameReader::begin(&*file, postcard()).unwrap();
    let parts: Vec<_> = std::iter::from_fn(|| frames.next_frame().unwrap()).map(|frame| frame.raw).collect();
    let order = [&header, &parts[1], &parts[0], &parts[2], &parts[3]];
    let swapped: Vec<u8> = order.into_iter().flatten().copied().collect();
    assert!(read(&swapped).unwrap_err().to_string().contains("checksum of the snapshot"));
}

#[test]
fn newer_version_is_unsupported() {
    let mut file = file(&[]);
    file[8] = 5;
    let checksum = crc32fast::hash(&file[..33]);
    file[33..37].copy_from_slice(&checksum.to_le_bytes());
    let error = read(&file).unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::Unsupported);
    let error = error.to_string();
    assert!(error.contains("has version 5") && error.contains("versions 3 and 4"), "{error}");
}
