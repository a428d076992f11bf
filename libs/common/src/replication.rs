//! How bytes are kept from being lost: as copies, or erasure-coded. In Ozone's words.

use std::fmt;
use std::str::FromStr;

use crate::Error;
use crate::media::Media;
use crate::scheme::{Code, Scheme};

/// How many bytes more than its own a block takes, so that some may be lost.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub enum Redundancy {
    /// One copy.
    One,
    /// Three copies.
    #[default]
    Three,
    /// Shards of data and parity, each on a datanode of its own.
    Ec(Scheme),
    /// What is too small for shards, of a bucket that has such: one copy more than the code may lose shards. No bucket is of this kind by itself.
    EcSmall(Scheme),
    /// Those small blocks once their container has rested: each whole on one datanode, with parity of many of them on others. No bucket is of this kind either.
    EcPacked(Scheme),
}

/// A replication config: how bytes are kept from being lost, and on what.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Replication {
    /// As copies, or as shards.
    pub redundancy: Redundancy,
    /// What they lie on, where enough datanodes have such disks with room; any disk, where that is `None`.
    pub media: Option<Media>,
}

impl From<Redundancy> for Replication {
    fn from(redundancy: Redundancy) -> Self {
        Self { redundancy, media: None }
    }
}

/// Stored numbers of these begin here.
const EC: u32 = 16;
const EC_SMALL: u32 = 32;
const EC_PACKED: u32 = 48;
/// Added where a medium is named. A number stays below 256: keys have a byte for it.
const SSD: u32 = 64;
const HDD: u32 = 128;

impl Replication {
    /// One copy, anywhere.
    pub const ONE: Self = Self { redundancy: Redundancy::One, media: None };
    /// Three copies, anywhere.
    pub const THREE: Self = Self { redundancy: Redundancy::Three, media: None };

    /// How many replicas a container of it has: copies, or shards.
    pub const fn replicas(self) -> usize {
        match self.redundancy {
            Redundancy::One => 1,
            Redundancy::Three => 3,
            Redundancy::Ec(scheme) | Redundancy::EcPacked(scheme) => scheme.code().shards(),
            Redundancy::EcSmall(scheme) => scheme.code().parity() + 1,
        }
    }
    /// With how few replicas a write may still be acknowledged; the rest is repaired later. A code's promise is about what may be lost afterwards.
    pub const fn min_replicas(self) -> usize {
        match self.redundancy {
            Redundancy::Three => 2,
            _ => self.replicas(),
        }
    }
    /// How few replicas give back all bytes.
    pub const fn readable_from(self) -> usize {
        match self.redundancy {
            Redundancy::One | Redundancy::Three | Redundancy::EcSmall(_) => 1,
            Redundancy::Ec(scheme) | Redundancy::EcPacked(scheme) => scheme.code().data(),
        }
    }
    /// How its small blocks are kept.
    pub const fn small(self) -> Self {
        match self.redundancy {
            Redundancy::Ec(scheme) => Self { redundancy: Redundancy::EcSmall(scheme), media: self.media },
            _ => self,
        }
    }
    /// How its replicas are shards, where they are: each member has a place that no other can take.
    pub const fn scheme(self) -> Option<Scheme> {
        match self.redundancy {
            Redundancy::Ec(scheme) | Redundancy::EcPacked(scheme) => Some(scheme),
            Redundancy::One | Redundancy::Three | Redundancy::EcSmall(_) => None,
        }
    }
    /// What `length` bytes count for in a quota: those of all copies, or with their share of parity, rounded up.
    pub const fn stored(self, length: u64) -> u64 {
        match self.redundancy {
            Redundancy::One | Redundancy::Three | Redundancy::EcSmall(_) => {
                length.saturating_mul(self.replicas() as u64)
            }
            Redundancy::Ec(scheme) | Redundancy::EcPacked(scheme) => {
                let (data, parity) = (scheme.code().data() as u64, scheme.code().parity() as u64);
                // Apart, so that nothing overflows before the sum does.
                let share = (length / data).saturating_mul(parity) + (length % data * parity).div_ceil(data);
                length.saturating_add(share)
            }
        }
    }

    /// What somebody asks for: none of the kinds that come about by themselves.
    ///
    /// # Errors
    /// `InvalidArgument` that says what is possible.
    pub fn asked(text: &str) -> Result<Self, Error> {
        let replication: Self = text.parse()?;
        match replication.redundancy {
            Redundancy::EcSmall(scheme) | Redundancy::EcPacked(scheme) => {
                Err(Error::invalid(format!("replication `{text}`: EC/{scheme} is possible")))
            }
            _ => Ok(replication),
        }
    }

    /// The number stored in rows.
    pub fn number(self) -> u32 {
        let media = match self.media {
            None => 0,
            Some(Media::Ssd) => SSD,
            Some(Media::Hdd) => HDD,
        };
        media
            + match self.redundancy {
                Redundancy::One => 1,
                Redundancy::Three => 3,
                Redundancy::Ec(scheme) => EC + u32::from(scheme.number()),
                Redundancy::EcSmall(scheme) => EC_SMALL + u32::from(scheme.number()),
                Redundancy::EcPacked(scheme) => EC_PACKED + u32::from(scheme.number()),
            }
    }
    /// The config of a stored number.
    pub fn from_number(number: u32) -> Result<Self, Error> {
        let (media, rest) = match number {
            HDD.. => (Some(Media::Hdd), number - HDD),
            SSD.. => (Some(Media::Ssd), number - SSD),
            _ => (None, number),
        };
        let scheme = |first: u32| Scheme::from_number(u8::try_from(rest.checked_sub(first)?).ok()?);
        let known = match rest {
            1 => Some(Redundancy::One),
            3 => Some(Redundancy::Three),
            _ => scheme(EC)
                .map(Redundancy::Ec)
                .or_else(|| scheme(EC_SMALL).map(Redundancy::EcSmall))
                .or_else(|| scheme(EC_PACKED).map(Redundancy::EcPacked)),
        };
        let known = known.map(|redundancy| Self { redundancy, media });
        known.ok_or_else(|| Error::invalid(format!("replication number {number} is not known")))
    }
}

impl fmt::Display for Replication {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.redundancy {
            Redundancy::One => f.write_str("RATIS/ONE"),
            Redundancy::Three => f.write_str("RATIS/THREE"),
            Redundancy::Ec(scheme) => write!(f, "EC/{scheme}"),
            Redundancy::EcSmall(scheme) => write!(f, "EC-SMALL/{scheme}"),
            Redundancy::EcPacked(scheme) => write!(f, "EC-PACKED/{scheme}"),
        }?;
        self.media.map_or(Ok(()), |media| write!(f, "@{media}"))
    }
}

impl FromStr for Replication {
    type Err = Error;
    /// Accepts `RATIS/THREE`, `STANDALONE/ONE`, the bare factor, and `1` or `3`, in any case; `EC/rs-6-3-1024k` and the bare scheme; empty is the default.
    /// `@SSD` or `@HDD` may follow.
    fn from_str(text: &str) -> Result<Self, Error> {
        let (redundancy, media) = match text.rsplit_once('@') {
            Some((redundancy, media)) => (redundancy, Some(media.parse()?)),
            None => (text, None),
        };
        redundancy_of(redundancy).map(|redundancy| Self { redundancy, media }).ok_or_else(|| {
            let codes = Code::ALL.map(|code| format!("EC/{code}-1024k")).join(", ");
            let text =
                format!("replication `{text}`: RATIS/ONE, RATIS/THREE, {codes} are known, and each with @SSD or @HDD");
            Error::invalid(text)
        })
    }
}

fn redundancy_of(text: &str) -> Option<Redundancy> {
    let upper = text.to_ascii_uppercase();
    let factor = upper.strip_prefix("RATIS/").or_else(|| upper.strip_prefix("STANDALONE/")).unwrap_or(&upper);
    match factor {
        "" => return Some(Redundancy::default()),
        "ONE" | "1" => return Some(Redundancy::One),
        "THREE" | "3" => return Some(Redundancy::Three),
        _ => {}
    }
    let kinds: [(&str, fn(Scheme) -> Redundancy); 3] =
        [("EC/", Redundancy::Ec), ("EC-SMALL/", Redundancy::EcSmall), ("EC-PACKED/", Redundancy::EcPacked)];
    let named = kinds.into_iter().find_map(|(prefix, kind)| Some((kind, upper.strip_prefix(prefix)?)));
    let (kind, scheme) = named.unwrap_or((Redundancy::Ec, factor));
    scheme.parse().map(kind).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prints_and_parses() {
        let kinds = [Redundancy::Ec, Redundancy::EcSmall, Redundancy::EcPacked];
        let coded = Scheme::all().flat_map(|scheme| kinds.map(|kind| kind(scheme)));
        let all = [Redundancy::One, Redundancy::Three].into_iter().chain(coded);
        let media = [None, Some(Media::Ssd), Some(Media::Hdd)];
        for config in all.flat_map(|redundancy| media.map(|media| Replication { redundancy, media })) {
            assert!(config.number() < 256 && config.small().media == config.media);
            assert_eq!(config.to_string().parse::<Replication>().unwrap(), config);
            assert_eq!(Replication::from_number(config.number()).unwrap(), config);
            assert!(config.readable_from() <= config.min_replicas() && config.min_replicas() <= config.replicas());
            assert_eq!(config.small().small(), config.small());
            // What may be lost of a container may be lost of its small blocks.
            let may_be_lost = |config: Replication| config.min_replicas() - config.readable_from();
            assert!(may_be_lost(config.small()) >= may_be_lost(config), "{config}");
        }
        assert_eq!("standalone/one".parse::<Replication>().unwrap(), Replication::ONE);
        assert_eq!("".parse::<Replication>().unwrap(), Replication::THREE);
        assert_eq!("RS-6-3-1024K".parse::<Replication>().unwrap().to_string(), "EC/rs-6-3-1024k");
        assert_eq!("three@ssd".parse::<Replication>().unwrap().to_string(), "RATIS/THREE@SSD");
        assert!("THREE@TAPE".parse::<Replication>().unwrap_err().message.contains("SSD"));
        for wrong in ["RATIS/TWO", "EC/THREE", "EC/", "EC/rs-6-3"] {
            let error = wrong.parse::<Replication>().unwrap_err();
            assert!(error.message.contains("RATIS/THREE") && error.message.contains("EC/rs-6-3-1024k"), "{error}");
        }
        for by_itself in ["EC-SMALL/rs-3-2-1024k", "EC-PACKED/rs-3-2-1024k@HDD"] {
            assert!(Replication::asked(by_itself).unwrap_err().message.ends_with("EC/rs-3-2-1024k is possible"));
        }
        assert_eq!(Replication::asked("rs-3-2-1024k"), "EC/rs-3-2-1024k".parse());
        for unknown in [0, 2, 15, 64, 128, 192, 256, u32::MAX] {
            assert!(Replication::from_number(unknown).is_err(), "{unknown}");
        }
    }

    #[test]
    fn parity_counts_by_its_share() {
        let coded = "rs-6-3-1024k".parse::<Replication>().unwrap();
        for (length, stored) in [(0, 0), (1, 2), (2, 3), (6, 9), (7, 11), (6 << 40, 9 << 40), (u64::MAX, u64::MAX)] {
            assert_eq!(coded.stored(length), stored, "{length}");
        }
        assert_eq!((Replication::THREE.stored(5), Replication::ONE.stored(5)), (15, 5));
    }
}
