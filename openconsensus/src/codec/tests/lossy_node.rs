//! The guard of a codec whose `encode_node` loses part of a node.

use super::*;
use crate::testing::Addressed;

struct DropsPort;

impl EntryCodec<Addressed> for DropsPort {
    const NAME: &'static str = "drops the port";

    fn encode_command((): &(), _: &mut Vec<u8>) -> Result<(), CodecError> {
        Ok(())
    }

    fn decode_command(_: Bytes) -> Result<(), CodecError> {
        Ok(())
    }

    fn encode_node_id(id: &u64, out: &mut Vec<u8>) -> Result<(), CodecError> {
        out.extend(id.to_le_bytes());
        Ok(())
    }

    fn decode_node_id(bytes: Bytes) -> Result<u64, CodecError> {
        bytes[..].try_into().map(u64::from_le_bytes).map_err(CodecError::new)
    }

    fn encode_node(node: &String, out: &mut Vec<u8>) -> Result<(), CodecError> {
        out.extend(node.bytes().take_while(|byte| *byte != b':'));
        Ok(())
    }

    fn decode_node(bytes: Bytes) -> Result<String, CodecError> {
        String::from_utf8(bytes.to_vec()).map_err(CodecError::new)
    }
}

#[test]
fn guard_rejects_a_node_that_encode_node_alters() {
    let guard = CommandGuard::<Addressed>::of::<DropsPort>();
    assert_eq!(guard.check_node(1, &"host".into()), Ok(()));
    assert!(guard.check_node(1, &"host:7000".into()).is_err());
    let membership = Membership::of_voters(BTreeMap::from([(1, "a".into()), (2, "b:7000".into())]));
    let error = MembershipGuard::new([&guard]).check(&membership).unwrap_err();
    assert!(error.contains(r#"turn `"b:7000"` into `"b"`"#), "{error}");
}
