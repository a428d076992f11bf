//! Narrows the mode and the POSIX ACL that a restore brings back, for a user who may not change them.

use ozone_common::name::POSIX_ACL;
use ozone_proto::inode::{DIRECTORY_MODE, FILE_MODE};

use super::lossy;
use crate::core::access::Inode;
use crate::tables::key::{AttributesRow, KeyRow};

/// Returns the row's attributes and its mode. A grant may give anybody full access to a row without a mode.
fn inode_and_mode(row: &KeyRow) -> (Inode<'_>, u32) {
    let own = row.metadata.attributes.as_ref().and_then(|attributes| attributes.mode.checked_sub(1));
    let mode = own.unwrap_or(if row.is_directory() { 0o777 } else { 0o666 });
    (Inode::new("", row).with_mode(mode), mode)
}

/// Returns whether `row` gives nobody but an owner more than `limit` does.
pub(super) fn is_within(row: &KeyRow, limit: &KeyRow) -> bool {
    let (inode, mode) = inode_and_mode(row);
    inode.mode_within(&inode_and_mode(limit).0) == mode
}

/// Returns the attributes of `row`, changed to give nobody more than `source` or `present` does. `row` must be within
/// `source`. If the owner has only narrowed the permissions, the present ones stay whole.
pub(super) fn within_both(row: &KeyRow, source: &KeyRow, present: &KeyRow, is_shared: bool) -> AttributesRow {
    let mut attributes = row.metadata.attributes.clone().unwrap_or_default();
    if !source.has_mode() || !is_within(present, source) {
        // A default mode gives the group and others their permissions only in a shared bucket.
        let default = if row.is_directory() { DIRECTORY_MODE } else { FILE_MODE };
        let own = attributes.mode.checked_sub(1).unwrap_or(if is_shared { default } else { default & 0o700 });
        let mode = Inode::new("", row).with_mode(own).mode_within(&inode_and_mode(present).0);
        return AttributesRow { mode: mode + 1, has_chosen_default_mode: false, ..attributes };
    }
    let AttributesRow { mode, group, extended, has_chosen_default_mode, .. } =
        present.metadata.attributes.clone().unwrap_or_default();
    attributes.extended.retain(|it| it.name != POSIX_ACL);
    attributes.extended.extend(extended.into_iter().filter(|it| it.name == POSIX_ACL));
    attributes.extended.sort_by(|a, b| a.name.cmp(&b.name));
    AttributesRow { mode, group, has_chosen_default_mode, ..attributes }
}

/// Returns `attributes` with a POSIX ACL that gives each named user and group only what one of `limits` gives, except
/// to a user who `is_exempt`. The entries stay, because one without permissions keeps out those whom it names.
pub(super) fn posix_acl_within(
    mut attributes: AttributesRow,
    limits: &[Option<&AttributesRow>],
    is_exempt: impl Fn(&str) -> bool,
) -> AttributesRow {
    let limits = limits.iter().flatten().flat_map(|it| &it.extended).filter(|it| it.name == POSIX_ACL);
    let limits = Vec::from_iter(limits.map(|it| lossy(&it.value)));
    let held = Vec::from_iter(limits.iter().flat_map(|acl| acl.split(',')).filter_map(|entry| entry.rsplit_once(':')));
    let limited = |entry: &str| match entry.rsplit_once(':') {
        Some((subject, letters))
            if !subject.ends_with(':')
                && !subject.trim_start_matches("default:").strip_prefix("user:").is_some_and(&is_exempt) =>
        {
            let is_held = |letter| held.iter().any(|(other, letters)| *other == subject && letters.contains(letter));
            format!("{subject}:{}", String::from_iter(letters.chars().map(|it| if is_held(it) { it } else { '-' })))
        }
        _ => entry.to_owned(),
    };
    for acl in attributes.extended.iter_mut().filter(|it| it.name == POSIX_ACL) {
        acl.value = Vec::from_iter(lossy(&acl.value).split(',').map(limited)).join(",").into();
    }
    attributes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tables::key::Identity;

    #[test]
    fn an_object_without_a_mode_takes_no_permissions_from_the_file_that_replaced_it() {
        let object = KeyRow { identity: Identity { generation: 1, ..Identity::default() }, ..KeyRow::default() };
        let attributes = AttributesRow { mode: 0o664 + 1, group: "other".into(), ..AttributesRow::default() };
        let mut present = object.clone();
        present.metadata.attributes = Some(attributes);
        for (is_shared, mode) in [(false, 0o600), (true, 0o604)] {
            let expected = AttributesRow { mode: mode + 1, ..AttributesRow::default() };
            assert_eq!(within_both(&object, &object, &present, is_shared), expected);
        }
    }
}
