//! Interprets the attributes of an entry, in the forms of OpenLDAP, Active Directory, 389 Directory Server and
//! FreeIPA.

use std::collections::BTreeMap;

use ldap3::SearchEntry;
use ozone_common::Error;

use crate::{dn, failed, time};

/// The bit `ACCOUNTDISABLE` of `userAccountControl` (MS-ADTS, section 2.2.16).
const ACCOUNT_DISABLED: i64 = 2;
/// The milliseconds from 1601, where Active Directory's times begin, to the Unix epoch.
const WINDOWS_EPOCH_MS: i64 = 11_644_473_600_000;
const DAY_MS: i64 = 86_400_000;
/// The values of `pwdAccountLockedTime` with which an admin locks an account for good: the start of the year 0, and the
/// Unix epoch, which OpenLDAP treats alike.
const LOCKED_FOR_GOOD_MS: [i64; 2] = [-719_528 * DAY_MS, 0];
/// The attribute with an entry's stable ID in Active Directory.
pub(crate) const GUID: &str = "objectGUID";
/// Those of other servers. A later version of 389 Directory Server adds the last one to existing entries, so the order
/// matters.
pub(crate) const ID_ATTRIBUTES: [&str; 3] = ["ipaUniqueID", "nsUniqueId", "entryUUID"];

/// The time from which Active Directory refuses a password, which is 0 if the password must be changed first. The
/// server computes it from the policy that applies (MS-ADTS, section 3.1.1.4.5.33).
const PASSWORD_EXPIRY: &str = "msDS-UserPasswordExpiryTimeComputed";
/// The obstacle of an expired password.
pub(crate) const PASSWORD_EXPIRED: &str = "unusable until its expired password is changed";

/// The attributes in which OpenLDAP and 389 Directory Server note a login, which changes the entry.
const LOGIN_TIMES: [&str; 4] = ["authTimestamp", LOGIN_TIME_OF_389, "pwdFailureTime", "pwdLastSuccess"];
const LOGIN_TIME_OF_389: &str = "lastLoginTime";
/// The longest time from a login to the change that notes it.
const LOGIN_NOTE_DELAY_MS: i64 = 5000;

/// Converts a time of Active Directory to milliseconds since the Unix epoch.
const fn of_ticks(ticks: i64) -> i64 {
    ticks / 10_000 - WINDOWS_EPOCH_MS
}

/// An entry, whose attributes are found in any letter case.
pub(crate) struct Entry {
    dn: String,
    attributes: BTreeMap<String, Vec<Vec<u8>>>,
}

impl From<SearchEntry> for Entry {
    fn from(SearchEntry { dn, attrs, bin_attrs }: SearchEntry) -> Self {
        let texts = attrs.into_iter().map(|(name, values)| (name, values.into_iter().map(Vec::from).collect()));
        let attributes = texts.chain(bin_attrs).map(|(name, values)| (name.to_ascii_lowercase(), values));
        Self { dn, attributes: attributes.collect() }
    }
}

impl Entry {
    /// The attributes that the methods read from a user's entry.
    pub const USER_ATTRIBUTES: &[&str] = &[
        "accountExpires",
        "authTimestamp",
        "entryUUID",
        "gidNumber",
        "ipaUniqueID",
        "krbLastPwdChange",
        "krbPasswordExpiration",
        "krbPrincipalExpiration",
        "krbPrincipalName",
        "krbPwdPolicyReference",
        "lastLoginTime",
        "modifiersName",
        "modifyTimestamp",
        PASSWORD_EXPIRY,
        "nsAccountLock",
        "nsUniqueId",
        GUID,
        "objectSid",
        "passwordExpirationTime",
        "passwordGraceUserTime",
        "primaryGroupID",
        "pwdAccountLockedTime",
        "pwdChangedTime",
        "pwdEndTime",
        "pwdFailureTime",
        "pwdGraceUseTime",
        "pwdLastSet",
        "pwdLastSuccess",
        "pwdPolicySubentry",
        "pwdReset",
        "pwdStartTime",
        "pwdUpdateTime",
        "shadowExpire",
        "userAccountControl",
        "userPassword",
    ];

    pub fn dn(&self) -> &str {
        &self.dn
    }

    fn values(&self, attribute: &str) -> &[Vec<u8>] {
        self.attributes.get(&attribute.to_ascii_lowercase()).map_or(&[], Vec::as_slice)
    }

    pub fn texts(&self, attribute: &str) -> impl Iterator<Item = &str> {
        self.values(attribute).iter().filter_map(|value| str::from_utf8(value).ok())
    }

    pub fn is_true(&self, attribute: &str) -> bool {
        self.texts(attribute).any(|text| text.eq_ignore_ascii_case("true"))
    }

    pub fn number(&self, attribute: &str) -> Result<Option<i64>, Error> {
        Ok(self.parse(attribute, "number", |text| text.parse().ok())?.first().copied())
    }

    /// Returns times in milliseconds since the Unix epoch.
    pub fn times_ms(&self, attribute: &str) -> Result<Vec<i64>, Error> {
        self.parse(attribute, "time", time::parse_ms)
    }

    pub fn time_ms(&self, attribute: &str) -> Result<Option<i64>, Error> {
        Ok(self.times_ms(attribute)?.first().copied())
    }

    fn parse(&self, attribute: &str, kind: &str, parse: fn(&str) -> Option<i64>) -> Result<Vec<i64>, Error> {
        let malformed = || failed(format_args!("`{attribute}` of `{}` is not a {kind}", self.dn));
        let parse = |value: &Vec<u8>| str::from_utf8(value).ok().and_then(parse).ok_or_else(malformed);
        self.values(attribute).iter().map(parse).collect()
    }

    /// Returns the ID that the entry keeps when it is renamed or moved, or an empty string if the server shows none.
    pub fn id(&self) -> String {
        // The first three fields of a GUID are little-endian (MS-DTYP, section 2.3.4.2).
        const GUID_FIELDS: [&[usize]; 5] = [&[3, 2, 1, 0], &[5, 4], &[7, 6], &[8, 9], &[10, 11, 12, 13, 14, 15]];
        if let Some(guid) = self.values(GUID).first().filter(|guid| guid.len() == 16) {
            let hex = |field: &[usize]| String::from_iter(field.iter().map(|index| format!("{:02x}", guid[*index])));
            return GUID_FIELDS.map(hex).join("-");
        }
        ID_ATTRIBUTES.iter().find_map(|attribute| self.texts(attribute).next()).unwrap_or_default().to_lowercase()
    }

    /// Returns the user's name, which is the only value of `attribute`, or else the one in the entry's RDN. So a new
    /// alias never changes it. Returns `None` if neither rule selects a value.
    pub fn name(&self, attribute: &str) -> Result<Option<&str>, Error> {
        let mut names = Vec::from_iter(self.texts(attribute));
        if names.is_empty() {
            return Err(self.lacks(attribute));
        }
        if names.len() > 1 {
            let in_rdn = dn::rdn_values(&self.dn, attribute);
            names.retain(|name| in_rdn.iter().any(|value| value.to_lowercase() == name.to_lowercase()));
        }
        Ok(names.pop().filter(|_| names.is_empty()))
    }

    /// Returns when the password was last set, or 0 if the server does not show that.
    pub fn password_changed_ms(&self) -> Result<u64, Error> {
        let mut latest = self.number("pwdLastSet")?.map(of_ticks);
        for attribute in ["pwdChangedTime", "pwdUpdateTime", "krbLastPwdChange"] {
            latest = latest.max(self.time_ms(attribute)?);
        }
        Ok(latest.unwrap_or(0).max(0).cast_unsigned())
    }

    /// Returns when somebody last edited the entry, or 0 if that is hidden, or if the server has since changed the
    /// entry for a login or for a group's membership.
    pub fn edited_ms(&self) -> Result<u64, Error> {
        let modified_ms = self.time_ms("modifyTimestamp")?.unwrap_or(0);
        // The plugins of 389 Directory Server, such as `memberOf`, make changes in their own names.
        let is_plugin = |dn: &str| dn.replace(' ', "").to_lowercase().ends_with(",cn=plugins,cn=config");
        let mut is_edit = self.texts("modifiersName").any(|dn| !is_plugin(dn));
        // A user logs in to change her own password. OpenLDAP notes that login in the name of its admin.
        let is_own = self.texts("modifiersName").any(|dn| dn.eq_ignore_ascii_case(&self.dn));
        for attribute in LOGIN_TIMES.into_iter().filter(|name| !is_own || *name == LOGIN_TIME_OF_389) {
            is_edit &= self.times_ms(attribute)?.iter().all(|login_ms| modified_ms - login_ms > LOGIN_NOTE_DELAY_MS);
        }
        Ok(if is_edit { modified_ms.max(0).cast_unsigned() } else { 0 })
    }

    /// Returns whether the server shows the hash of the password, as it does to its admin.
    pub fn shows_password(&self) -> bool {
        !self.values("userPassword").is_empty()
    }

    /// Returns whether each hash of the password has the mark with which `passwd -l` locks it, as in `{CRYPT}!`.
    fn has_locked_password(&self) -> bool {
        let is_locked = |hash: &Vec<u8>| {
            hash.starts_with(b"{") && hash.split(|byte| *byte == b'}').nth(1).is_some_and(|rest| rest.starts_with(b"!"))
        };
        self.shows_password() && self.values("userPassword").iter().all(is_locked)
    }

    /// Returns whether the entry has the kind of ID that Active Directory gives.
    pub fn has_guid(&self) -> bool {
        !self.values(GUID).is_empty()
    }

    fn is_of_active_directory(&self) -> bool {
        !self.values("objectSid").is_empty()
    }

    /// Returns the error for a missing attribute.
    pub fn lacks(&self, attribute: &str) -> Error {
        failed(format_args!("`{}` has no `{attribute}`, or om.ldap.bind_dn may not read it", self.dn))
    }

    /// Returns the reason that the account must not be used at `now_ms`, whatever its password policy says.
    pub fn obstacle(&self, now_ms: u64) -> Result<Option<&'static str>, Error> {
        // Every account of Active Directory has these attributes, but a global catalog omits the second.
        for attribute in ["userAccountControl", "accountExpires", PASSWORD_EXPIRY] {
            if self.is_of_active_directory() && self.values(attribute).is_empty() {
                return Err(self.lacks(attribute));
            }
        }
        let is_disabled = self.number("userAccountControl")?.is_some_and(|flags| flags & ACCOUNT_DISABLED != 0)
            || self.is_true("nsAccountLock")
            || self.has_locked_password()
            || self.time_ms("pwdAccountLockedTime")?.is_some_and(|ms| LOCKED_FOR_GOOD_MS.contains(&ms));
        let has_passed = |ms: i64| i128::from(ms) <= i128::from(now_ms);
        // Only `pwdEndTime` has no value that stands for "never".
        let ends_ms = [
            self.number("accountExpires")?.filter(|ticks| *ticks > 0).map(of_ticks),
            self.number("shadowExpire")?.filter(|days| *days > 0).map(|days| days.saturating_mul(DAY_MS)),
            self.time_ms("krbPrincipalExpiration")?.filter(|ms| *ms != 0),
            self.time_ms("pwdEndTime")?,
        ];
        let states = [
            (is_disabled, "disabled"),
            (ends_ms.into_iter().flatten().any(has_passed), "expired"),
            (!self.time_ms("pwdStartTime")?.is_none_or(has_passed), "not valid yet"),
            (self.number(PASSWORD_EXPIRY)?.map(of_ticks).is_some_and(has_passed), PASSWORD_EXPIRED),
        ];
        Ok(states.into_iter().find_map(|(applies, state)| applies.then_some(state)))
    }

    /// Returns the security identifier of the primary group in Active Directory, which lists no such members. It is the
    /// user's own with another last number (MS-DTYP, section 2.4.2.2).
    pub fn primary_group_sid(&self) -> Result<Option<Vec<u8>>, Error> {
        let Some(id) = self.number("primaryGroupID")? else { return Ok(None) };
        let sid = self.values("objectSid").first().and_then(|sid| sid.split_last_chunk::<4>());
        let (domain, _) = sid.ok_or_else(|| self.lacks("objectSid"))?;
        Ok(Some([domain, &id.to_le_bytes()[..4]].concat()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2027-01-01, which is day 20,819.
    const NOW_MS: u64 = 1_798_761_600_000;

    fn entry(attributes: &[(&str, &str)]) -> Entry {
        let attrs = attributes.iter().map(|(name, value)| ((*name).to_owned(), vec![(*value).to_owned()])).collect();
        Entry::from(SearchEntry { dn: "uid=ann".into(), attrs, bin_attrs: Default::default() })
    }

    #[test]
    fn reads_the_state_in_the_form_of_each_server() {
        for (name, value, obstacle) in [
            ("userAccountControl", "512", None),
            ("useraccountcontrol", "66050", Some("disabled")),
            ("accountExpires", "0", None),
            ("accountExpires", "9223372036854775807", None),
            ("accountExpires", "134432352000010000", None),
            ("accountExpires", "134432352000000000", Some("expired")),
            (PASSWORD_EXPIRY, "9223372036854775807", None),
            (PASSWORD_EXPIRY, "134432352000010000", None),
            (PASSWORD_EXPIRY, "134432352000000000", Some(PASSWORD_EXPIRED)),
            (PASSWORD_EXPIRY, "0", Some(PASSWORD_EXPIRED)),
            ("nsAccountLock", "TRUE", Some("disabled")),
            ("nsAccountLock", "false", None),
            ("pwdAccountLockedTime", "000001010000Z", Some("disabled")),
            ("pwdAccountLockedTime", "00000101000000Z", Some("disabled")),
            ("pwdAccountLockedTime", "19700101000000Z", Some("disabled")),
            ("pwdAccountLockedTime", "20261231235959Z", None),
            ("pwdEndTime", "20270101000001Z", None),
            ("pwdEndTime", "20270101000000Z", Some("expired")),
            ("pwdEndTime", "19700101000000Z", Some("expired")),
            ("pwdStartTime", "20270101000000Z", None),
            ("pwdStartTime", "20270101000001Z", Some("not valid yet")),
            ("krbPrincipalExpiration", "19700101000000Z", None),
            ("krbPrincipalExpiration", "20270101000001Z", None),
            ("krbPrincipalExpiration", "20261231235959Z", Some("expired")),
            ("userPassword", "{CRYPT}!$6$salt$hash", Some("disabled")),
            ("userPassword", "{SSHA}!aGFzaA==", Some("disabled")),
            ("userPassword", "{CRYPT}*", None),
            ("userPassword", "!clear}!", None),
            ("shadowExpire", "-1", None),
            ("shadowExpire", "20820", None),
            ("shadowExpire", "20819", Some("expired")),
        ] {
            assert_eq!(entry(&[(name, value)]).obstacle(NOW_MS), Ok(obstacle), "{name}: {value}");
        }
    }

    #[test]
    fn reads_the_time_of_a_password_in_the_form_of_each_server() {
        for (name, value, time_ms) in [
            ("pwdLastSet", "134432352000000000", NOW_MS),
            ("pwdLastSet", "0", 0),
            ("pwdChangedTime", "20270101000000Z", NOW_MS),
            ("pwdUpdateTime", "20270101000000Z", NOW_MS),
            ("krbLastPwdChange", "20270101000000Z", NOW_MS),
            ("modifyTimestamp", "20270101000000Z", 0),
        ] {
            assert_eq!(entry(&[(name, value)]).password_changed_ms(), Ok(time_ms), "{name}: {value}");
        }
    }

    #[test]
    fn a_change_that_the_server_makes_by_itself_is_no_edit() {
        let modified = ("modifyTimestamp", "20270101000000Z");
        for (name, value, time_ms) in [
            ("pwdLastSuccess", "20261231235900Z", NOW_MS),
            ("pwdLastSuccess", "20270101000000Z", 0),
            ("authTimestamp", "20261231235959Z", 0),
            ("lastLoginTime", "20270101000000Z", 0),
            ("modifiersName", "cn=MemberOf Plugin,cn=plugins,cn=config", 0),
        ] {
            let found = entry(&[modified, ("modifiersName", "cn=admin"), (name, value)]).edited_ms();
            assert_eq!(found, Ok(time_ms), "{name}: {value}");
        }
        assert_eq!(entry(&[modified]).edited_ms(), Ok(0));
        let own = entry(&[modified, ("modifiersName", "uid=ann"), ("pwdLastSuccess", "20270101000000Z")]);
        assert_eq!(own.edited_ms(), Ok(NOW_MS));
    }

    #[test]
    fn an_unreadable_state_is_an_error() {
        for attribute in [("objectSid", "sid"), ("userAccountControl", "many"), ("pwdEndTime", "soon")] {
            assert!(entry(&[attribute]).obstacle(NOW_MS).is_err(), "{attribute:?}");
        }
        let from_global_catalog = entry(&[("objectSid", "sid"), ("userAccountControl", "512")]);
        assert!(from_global_catalog.obstacle(NOW_MS).unwrap_err().message.contains("has no `accountExpires`"));
    }

    #[test]
    fn an_alias_never_becomes_the_name() {
        for (dn, values, name) in [
            ("cn=Jo,dc=x", "js", Some("js")),
            ("uid=js,dc=x", "a js z", Some("js")),
            ("cn=Jo+UID=JS,dc=x", "a js", Some("js")),
            ("cn=a,uid=js", "a js", None),
            ("uid=a+uid=js,dc=x", "a js", None),
        ] {
            let attrs = [("uid".to_owned(), values.split(' ').map(str::to_owned).collect())].into();
            let entry = Entry::from(SearchEntry { dn: dn.into(), attrs, bin_attrs: Default::default() });
            assert_eq!(entry.name("uid"), Ok(name), "{dn}");
        }
    }

    #[test]
    fn reads_the_id_in_the_form_of_each_server() {
        let guid = "\x01\x02\x03\x04\x05\x06\x07\x08\x09\x0a\x0b\x0c\x0d\x0e\x0f\x10";
        assert_eq!(entry(&[("objectGUID", guid), ("entryUUID", "a")]).id(), "04030201-0605-0807-090a-0b0c0d0e0f10");
        assert_eq!(entry(&[("entryUUID", "a"), ("nsUniqueId", "b"), ("ipaUniqueID", "C")]).id(), "c");
        assert_eq!(entry(&[("entryUUID", "a"), ("nsUniqueId", "b")]).id(), "b");
        assert_eq!((entry(&[("entryUUID", "a")]).id(), entry(&[]).id()), ("a".into(), String::new()));
    }

    #[test]
    fn the_primary_group_is_in_the_domain_of_its_user() {
        let user = entry(&[("objectSid", "domain1234"), ("primaryGroupID", "513")]);
        assert_eq!(user.primary_group_sid(), Ok(Some(b"domain\x01\x02\0\0".to_vec())));
    }
}
