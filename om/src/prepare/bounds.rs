//! Limits the lists in a request before it is authorized, because the work of authorizing and executing it grows with
//! their lengths and delays all other commands.

use ozone_common::Error;
use ozone_common::limits::{DELETE_KEYS_MAX, STAT_KEYS_MAX};
use ozone_proto::om::v1::om_request::Op;

/// LIMIT: ACL entries, extended attributes or bucket settings that one request names.
const ITEMS_MAX: usize = 1024;

/// Checks the lengths of the lists in `op`.
///
/// # Errors
/// `InvalidArgument` if a list is too long.
pub fn check(op: &Op) -> Result<(), Error> {
    let (count, max, items) = match op {
        Op::DeleteKeys(r) => (r.keys.len(), DELETE_KEYS_MAX, "keys"),
        Op::StatKeys(r) => (r.keys.len(), STAT_KEYS_MAX, "keys"),
        Op::ChangeAcl(r) => (r.entries.len(), ITEMS_MAX, "ACL entries"),
        Op::CreateBucket(r) => (r.settings.len(), ITEMS_MAX, "settings"),
        Op::SetAttributes(r) => {
            (r.extended.len() + r.removed.len() + r.if_extended.len() + r.if_absent.len(), ITEMS_MAX, "attributes")
        }
        _ => return Ok(()),
    };
    if count > max {
        return Err(Error::invalid(format!("request for {count} {items} exceeds the maximum of {max}")));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use ozone_proto::om::v1 as om;

    use super::*;

    fn list<T: Clone + Default>(length: usize) -> Vec<T> {
        vec![T::default(); length]
    }

    #[test]
    fn accepts_each_list_up_to_its_limit() {
        for excess in [0, 1] {
            let items = ITEMS_MAX + excess;
            for op in [
                Op::DeleteKeys(om::DeleteKeys { keys: list(DELETE_KEYS_MAX + excess), ..Default::default() }),
                Op::StatKeys(om::StatKeys { keys: list(STAT_KEYS_MAX + excess), bucket: None }),
                Op::ChangeAcl(om::ChangeAcl { entries: list(items), ..Default::default() }),
                Op::CreateBucket(om::CreateBucket { settings: list(items), ..Default::default() }),
                Op::SetAttributes(om::SetAttributes { removed: list(items), ..Default::default() }),
            ] {
                assert_eq!(check(&op).is_ok(), excess == 0, "{op:?}");
            }
        }
    }
}
