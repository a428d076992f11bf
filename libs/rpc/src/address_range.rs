//! Ranges of IP addresses, as settings list them.

use std::net::IpAddr;

use ipnet::{IpNet, Ipv4Net};
use serde::{Deserialize, Serialize};

/// An IP address, or a range of addresses in CIDR notation. IPv4-mapped IPv6 addresses are equal to their IPv4 form.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct AddressRange(IpNet);

impl AddressRange {
    /// Returns whether `address` is in the range.
    pub fn contains(&self, address: IpAddr) -> bool {
        self.0.contains(&address.to_canonical())
    }
}

impl TryFrom<String> for AddressRange {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let invalid = || format!("`{text}` must be an IP address or a CIDR range, such as `10.0.0.0/8`");
        // The standard library parses the address, because it rejects ambiguous octets such as `010`.
        let (address, length) = text.trim().split_once('/').map_or((text.trim(), None), |(a, b)| (a, Some(b)));
        let address: IpAddr = address.parse().map_err(|_| invalid())?;
        let range = match length {
            None => IpNet::from(address),
            Some(length) => IpNet::new(address, length.parse().map_err(|_| invalid())?).map_err(|_| invalid())?,
        };
        let IpNet::V6(range_v6) = range else { return Ok(Self(range)) };
        let Some(address_v4) = range_v6.addr().to_ipv4_mapped() else { return Ok(Self(range)) };
        let range_v4 = range_v6.prefix_len().checked_sub(96).and_then(|length| Ipv4Net::new(address_v4, length).ok());
        let too_short = || format!("`{text}` is an IPv4-mapped range, so its prefix length must be from 96 to 128");
        Ok(Self(range_v4.ok_or_else(too_short)?.into()))
    }
}

impl From<AddressRange> for String {
    fn from(range: AddressRange) -> Self {
        range.0.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_match_both_forms_of_an_address() {
        for (range, inside, outside) in [
            ("10.0.0.1", "10.0.0.1", "10.0.0.2"),
            (" 10.0.0.0/8 ", "10.255.255.255", "11.0.0.0"),
            ("10.1.2.3/24", "::ffff:10.1.2.0", "::10.1.2.0"),
            ("::ffff:10.0.0.1", "10.0.0.1", "10.0.0.2"),
            ("::ffff:10.0.0.0/104", "10.9.9.9", "11.0.0.0"),
            ("0.0.0.0/0", "::ffff:192.0.2.1", "::1"),
            ("::1", "::1", "127.0.0.1"),
            ("2001:DB8::/32", "2001:db8:ffff::1", "2001:db9::"),
            ("::/0", "2001:db8::1", "::ffff:192.0.2.1"),
        ] {
            let parsed = AddressRange::try_from(range.to_owned()).unwrap();
            assert!(parsed.contains(inside.parse().unwrap()), "{range} {inside}");
            assert!(!parsed.contains(outside.parse().unwrap()), "{range} {outside}");
            assert_eq!(AddressRange::try_from(String::from(parsed)), Ok(parsed));
        }
    }

    #[test]
    fn invalid_ranges_are_named() {
        for text in
            ["", "*", "proxy", "10.0.0", "010.0.0.1", "10.0.0.1:80", "10.0.0.0/", "10.0.0.0/33", "::ffff:1.0.0.0/8"]
        {
            let error = AddressRange::try_from(text.to_owned()).unwrap_err();
            assert!(error.contains(&format!("`{text}`")), "{error}");
        }
    }
}
