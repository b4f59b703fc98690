//! Page tokens have the same bytes as in release 22ef933. See `protocol/wire/golden_tests`.

use coterie_base::{ClusterId, Partition};
use coterie_protocol::wire::assert_same_bytes;

use super::token::{PageToken, prefix_hash};

#[test]
fn page_tokens_are_encoded_as_in_22ef933() {
    let (cluster, prefix) = (ClusterId(0x0c0d_0e0f), prefix_hash(b"cart/"));
    let token = |after: &'static str| PageToken {
        snapshot: None,
        cluster,
        prefix,
        partition: Partition(1027),
        after: after.into(),
    };
    assert_same_bytes(
        include_str!("../../../../tests/fixtures/22ef933/wire/page-tokens.hex"),
        &[token(""), token("cart/17")],
        PageToken::encode,
        |bytes| PageToken::decode(bytes, cluster, prefix, 4096).unwrap(),
    );
}
