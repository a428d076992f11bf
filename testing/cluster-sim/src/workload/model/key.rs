//! The sequential specification of one key: its versions, and what each operation requires and changes.

use std::fmt;
use std::sync::Arc;

/// Identifies the object of one write. A renamed or rewritten object keeps its ID, and a copy gets a new one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ObjectId(pub u64);

impl fmt::Debug for ObjectId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "#{}", self.0)
    }
}

/// The ID of a version.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum VersionId {
    /// The version that is written while versioning is off or suspended.
    Null,
    Named(Arc<str>),
    /// No client has seen the ID yet.
    Unknown,
}

impl VersionId {
    /// Parses the ID in a response.
    pub fn parse(text: &str) -> Self {
        if matches!(text, "" | "null") { Self::Null } else { Self::Named(text.into()) }
    }
}

/// The object lock of a version.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Lock {
    /// The end of the retention period, or 0 if there is none.
    pub until_ms: u64,
    pub is_compliance: bool,
    pub is_held: bool,
}

impl Lock {
    fn prevents_delete(self, time_ms: u64, bypass: bool) -> bool {
        self.is_held || self.until_ms > time_ms && (self.is_compliance || !bypass)
    }
}

/// What a request requires of the current object, or what a response reveals about it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Condition {
    Any,
    Absent,
    Present,
    Is(ObjectId),
    /// Another object is present.
    IsNot(ObjectId),
}

impl Condition {
    /// Returns the condition that describes exactly this current object.
    pub fn exactly(object: Option<ObjectId>) -> Self {
        object.map_or(Self::Absent, Self::Is)
    }

    fn holds(self, current: Option<ObjectId>) -> bool {
        match self {
            Self::Any => true,
            Self::Absent => current.is_none(),
            Self::Present => current.is_some(),
            Self::Is(object) => current == Some(object),
            Self::IsNot(object) => current.is_some_and(|current| current != object),
        }
    }
}

/// An operation on one key, with its result. In the lists of versions, an object of `None` is a delete marker.
#[derive(Clone, Debug)]
pub enum Operation {
    Put {
        object: ObjectId,
        condition: Condition,
        version: VersionId,
        lock: Option<Lock>,
    },
    Delete {
        condition: Condition,
        marker: VersionId,
    },
    DeleteVersion {
        version: VersionId,
        bypass: bool,
    },
    SetHold {
        version: VersionId,
        is_held: bool,
    },
    /// A lookup, a listing or a failed precondition showed the current object.
    Read(Condition),
    ReadVersion {
        version: VersionId,
        object: Option<ObjectId>,
    },
    VersionNotFound(VersionId),
    /// A lock prevented the deletion of a version.
    Locked {
        version: VersionId,
        bypass: bool,
    },
    /// All versions, oldest first.
    ListVersions(Vec<(VersionId, Option<ObjectId>)>),
}

impl Operation {
    /// Returns whether the operation never changes the key.
    pub fn is_read(&self) -> bool {
        !matches!(self, Self::Put { .. } | Self::Delete { .. } | Self::DeleteVersion { .. } | Self::SetHold { .. })
    }
}

/// Whether a bucket keeps earlier versions.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Versioning {
    Off,
    Enabled,
    /// Clients suspend and enable versioning at any time.
    Toggled,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Version {
    id: VersionId,
    /// `None` for a delete marker.
    object: Option<ObjectId>,
    lock: Lock,
}

impl fmt::Debug for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "({:?}, {:?})", self.id, self.object)?;
        if self.lock == Lock::default() { Ok(()) } else { write!(f, " {:?}", self.lock) }
    }
}

/// The versions of a key, oldest first.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct KeyState(Vec<Version>);

impl KeyState {
    /// Returns the states that can follow `operation`, which are none if it cannot have its result in this state.
    /// `time_ms` is the latest time that the OM may assume.
    pub fn apply(&self, operation: &Operation, versioning: Versioning, time_ms: u64) -> Vec<Self> {
        let unchanged_if = |is_possible: bool| Vec::from_iter(is_possible.then(|| self.clone()));
        match operation {
            Operation::Put { condition, .. } | Operation::Delete { condition, .. }
                if !condition.holds(self.current()) =>
            {
                Vec::new()
            }
            Operation::Put { object, version, lock, .. } => self.add(
                Version { id: version.clone(), object: Some(*object), lock: lock.unwrap_or_default() },
                versioning,
            ),
            Operation::Delete { marker, .. } => self.delete(marker.clone(), versioning),
            Operation::DeleteVersion { version, bypass } => {
                let is_locked = self.find(version).is_some_and(|found| found.lock.prevents_delete(time_ms, *bypass));
                Vec::from_iter((!is_locked).then(|| self.without(version)))
            }
            Operation::SetHold { version, is_held } => {
                let mut next = self.clone();
                let Some(found) = next.0.iter_mut().find(|found| found.id == *version) else { return Vec::new() };
                found.lock.is_held = *is_held;
                vec![next]
            }
            Operation::Read(condition) => unchanged_if(condition.holds(self.current())),
            Operation::ReadVersion { version, object } => {
                unchanged_if(self.find(version).is_some_and(|found| found.object == *object))
            }
            Operation::VersionNotFound(version) => unchanged_if(self.find(version).is_none()),
            // A retention period may end late, because the OM waits until its time is confirmed.
            Operation::Locked { version, bypass } => {
                unchanged_if(self.find(version).is_some_and(|found| found.lock.prevents_delete(0, *bypass)))
            }
            Operation::ListVersions(listed) => Vec::from_iter(self.with_listed_ids(listed)),
        }
    }

    /// Returns the states that can follow when a lifecycle rule expires the current object, or a delete marker that is
    /// the only version.
    pub fn expire(&self, versioning: Versioning) -> Vec<Self> {
        match self.current() {
            Some(_) => self.delete(VersionId::Unknown, versioning),
            None if self.0.len() == 1 => vec![Self::default()],
            None => Vec::new(),
        }
    }

    fn current(&self) -> Option<ObjectId> {
        self.0.last()?.object
    }

    fn find(&self, id: &VersionId) -> Option<&Version> {
        self.0.iter().find(|version| version.id == *id)
    }

    fn without(&self, id: &VersionId) -> Self {
        Self(self.0.iter().filter(|version| version.id != *id).cloned().collect())
    }

    fn delete(&self, marker: VersionId, versioning: Versioning) -> Vec<Self> {
        match versioning {
            Versioning::Off => vec![Self::default()],
            _ => self.add(Version { id: marker, object: None, lock: Lock::default() }, versioning),
        }
    }

    fn add(&self, version: Version, versioning: Versioning) -> Vec<Self> {
        let can_be_null = versioning != Versioning::Enabled && !matches!(version.id, VersionId::Named(_));
        let can_be_named = versioning != Versioning::Off && version.id != VersionId::Null;
        let mut states = Vec::new();
        if can_be_null {
            let mut next = self.without(&VersionId::Null);
            next.0.push(Version { id: VersionId::Null, ..version });
            states.push(next);
        }
        if can_be_named {
            let mut next = self.clone();
            next.0.push(version);
            states.push(next);
        }
        states
    }

    /// Returns this state with the IDs that a listing reveals, or `None` if the listing shows other versions.
    fn with_listed_ids(&self, listed: &[(VersionId, Option<ObjectId>)]) -> Option<Self> {
        let versions = self.0.iter().zip(listed).map(|(version, (id, object))| {
            let has_id = version.id == *id || version.id == VersionId::Unknown && *id != VersionId::Null;
            (has_id && version.object == *object).then(|| Version { id: id.clone(), ..*version })
        });
        versions.collect::<Option<_>>().filter(|_| listed.len() == self.0.len()).map(Self)
    }
}
