//! openraft, as `build.rs` has changed it (docs/adr/0017-many-raft-groups.md).

include!(concat!(env!("OUT_DIR"), "/lib.rs"));
