//! Authenticates users who connect to the OM directly.

use bytes::Bytes;
use ozone_proto::om::v1::{self as om, om_response::Op};

use super::{Context, reply};

/// Returns the response to `GetCaller`.
pub(super) fn describe_caller(context: &Context<'_>) -> Bytes {
    let caller = context.caller();
    let info = om::CallerInfo { user: caller.user, groups: caller.groups, admin: caller.admin, ..Default::default() };
    reply(Op::Caller(info))
}
