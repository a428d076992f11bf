//! Reads the first component of a distinguished name, its RDN (RFC 4514).

/// Returns the values that the RDN of `dn` has for `attribute`, without their escapes.
pub(crate) fn rdn_values(dn: &str, attribute: &str) -> Vec<String> {
    let (mut values, mut pair) = (Vec::new(), Vec::new());
    let mut rest = dn.as_bytes();
    loop {
        rest = match rest {
            [b'\\', high, low, tail @ ..] if let Some(byte) = from_hex(*high, *low) => {
                pair.push(byte);
                tail
            }
            [b'\\', byte, tail @ ..] => {
                pair.push(*byte);
                tail
            }
            [b'+', tail @ ..] => {
                values.extend(value_of(&std::mem::take(&mut pair), attribute));
                tail
            }
            [] | [b',', ..] => break,
            [byte, tail @ ..] => {
                pair.push(*byte);
                tail
            }
        };
    }
    values.extend(value_of(&pair, attribute));
    values
}

fn from_hex(high: u8, low: u8) -> Option<u8> {
    u8::try_from(char::from(high).to_digit(16)? * 16 + char::from(low).to_digit(16)?).ok()
}

fn value_of(pair: &[u8], attribute: &str) -> Option<String> {
    let (name, value) = str::from_utf8(pair).ok()?.split_once('=')?;
    name.eq_ignore_ascii_case(attribute).then(|| value.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_values_of_the_first_component() {
        for (dn, values) in [
            ("uid=ann,uid=bob", &["ann"][..]),
            ("cn=Ann+UID=ann", &["ann"]),
            (r"uid=a\+b\2Cc\\,dc=x", &[r"a+b,c\"]),
            (r"uid=j\C3\BCrgen", &["jürgen"]),
            (r"cn=x\+uid=ann,uid=bob", &[]),
            ("", &[]),
        ] {
            assert_eq!(rdn_values(dn, "uid"), values, "{dn}");
        }
    }
}
