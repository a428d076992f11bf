//! Random services and requests. Names come from small sets, so that policies overlap.

use std::net::IpAddr;

use ozone_ranger::{Access, Documents, Engine, Kind, Request, Resource};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

const USERS: &[&str] = &["alice", "bob", "carol"];
const GROUPS: &[&str] = &["eng", "ops", "hr"];
const ROLES: &[&str] = &["r0", "r1", "r2", "r3"];
const TAGS: &[&str] = &["PII", "PII2", "pii", "OLD"];
const NAMES: &[&str] = &["a", "a", "a", "a", "b", "b", "ab", "A", "alice", "bob", "a.txt", "é", "É", "😀", "{x}"];
const PATTERNS: &[&str] =
    &["*", "*", "a*", "*b", "?", "??", "a?", "*?", "*.txt", "a*b*", "{USER}", "{USER}", "{OWNER}", "\\{x}", "{USER}*"];
const OPERATIONS: &[&str] = &["open", "getfileinfo", "delete", "read"];
const ADDRESSES: &[&str] = &["10.0.0.1", "10.0.0.12", "10.1.0.1", "110.0.0.1", "2001:db8:0:0:0:0:0:1"];
/// Midnight of 2026-01-15 and 2026-07-15 in UTC. Ranger's offsets are inexact near a change of daylight saving time.
const DAYS: [(&str, u64); 2] = [("2026/01/15", 1_768_435_200_000), ("2026/07/15", 1_784_073_600_000)];
const PACKAGE: &str = "org.apache.ranger.plugin";

pub struct Generator {
    rng: StdRng,
    kind: Kind,
    /// Whether to include the cases in which O3 is stricter than Ranger.
    is_doubtful: bool,
    has_file_macros: bool,
    has_expiry: bool,
    /// Whether keys have the matcher of paths, which is not defined for a name that ends in a slash.
    are_keys_paths: bool,
    has_wildcards: bool,
    last_id: i64,
}

pub struct Service {
    pub policies: Value,
    pub roles: Value,
    pub tags: Value,
    /// Whether O3 gets the roles and the tags.
    is_known: [bool; 2],
}

#[derive(Clone, Debug)]
pub struct Question {
    pub user: String,
    pub groups: Vec<String>,
    pub owner: String,
    /// A path, or a volume with perhaps a bucket and a key.
    pub names: Vec<String>,
    pub is_file: bool,
    pub access: Access,
    pub time_ms: u64,
    pub address: Option<&'static str>,
    #[allow(dead_code, reason = "only the comparison with Ranger reads it")]
    pub operation: &'static str,
}

impl Service {
    /// Returns an engine with only the policies that `is_kept` accepts. It may also change them.
    pub fn engine(&self, is_kept: impl Fn(&mut Value) -> bool) -> Engine {
        fn disable(value: &mut Value, is_kept: &dyn Fn(&mut Value) -> bool) {
            if value.get("policyPriority").is_some() && !is_kept(value) {
                value["isEnabled"] = false.into();
            }
            match value {
                Value::Array(values) => values.iter_mut().for_each(|value| disable(value, is_kept)),
                Value::Object(members) => members.values_mut().for_each(|value| disable(value, is_kept)),
                _ => {}
            }
        }
        let mut policies = self.policies.clone();
        disable(&mut policies, &is_kept);
        let [policies, roles, tags] = [&policies, &self.roles, &self.tags].map(Value::to_string);
        let (roles, tags) = (self.is_known[0].then_some(roles.as_bytes()), self.is_known[1].then_some(tags.as_bytes()));
        Engine::parse(Documents { policies: policies.as_bytes(), roles, tags }).expect("the documents are valid")
    }
}

impl Question {
    pub fn request(&self) -> Request<'_> {
        let resource = match &self.names[..] {
            [path] if self.is_file => Resource::File(path.as_bytes()),
            [path] if path.starts_with('/') => Resource::Path(path.as_bytes()),
            [volume] => Resource::Volume(volume),
            [volume, bucket] => Resource::Bucket(volume, bucket),
            names => Resource::Key(&names[0], &names[1], names[2].as_bytes()),
        };
        let Self { user, groups, owner, .. } = self;
        let address = self.address.and_then(|address| address.parse::<IpAddr>().ok());
        let (access, time_ms) = (self.access, self.time_ms);
        Request { user, groups, unconfirmed_groups: &[], owner, resource, access, time_ms, address }
    }
}

impl Generator {
    pub fn new(seed: u64, kind: Kind, is_doubtful: bool) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        // Ranger runs JavaScript for each expiry date, which is slow.
        let (has_file_macros, has_expiry) = (kind == Kind::Hdfs && rng.random_bool(0.2), rng.random_bool(0.1));
        let (has_wildcards, are_keys_paths) = (rng.random_bool(0.95), rng.random_bool(0.1));
        Self { has_wildcards, are_keys_paths, rng, kind, is_doubtful, has_file_macros, has_expiry, last_id: 0 }
    }

    pub fn chance(&mut self, percent: u32) -> bool {
        self.rng.random_ratio(percent, 100)
    }

    fn doubt(&mut self, percent: u32) -> bool {
        self.is_doubtful && self.chance(percent)
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.rng.random_range(0..choices.len())]
    }

    fn list<T>(&mut self, lengths: &[usize], mut element: impl FnMut(&mut Self) -> T) -> Vec<T> {
        (0..self.pick(lengths)).map(|_| element(self)).collect()
    }

    fn some(&mut self, lengths: &[usize], choices: &[&'static str]) -> Vec<&'static str> {
        self.list(lengths, |this| this.pick(choices))
    }

    fn principal(&mut self, choices: &[&str]) -> String {
        let name = self.pick(choices);
        if self.doubt(20) { name.to_uppercase() } else { name.into() }
    }

    /// Returns one element of a path or key.
    pub fn name(&mut self) -> String {
        if self.doubt(10) { self.pick(&["*", "ALICE"]) } else { self.pick(NAMES) }.into()
    }

    pub fn owner(&mut self) -> String {
        if self.chance(10) { String::new() } else { self.principal(USERS) }
    }

    fn accesses(&self) -> &'static [&'static str] {
        match self.kind {
            Kind::Hdfs => &["read", "write", "execute"],
            Kind::Ozone => &["read", "write", "create", "list", "delete", "read_acl", "write_acl"],
        }
    }

    pub fn question(&mut self) -> Question {
        let container = |this: &mut Self| if this.chance(70) { "a".into() } else { this.name() };
        let names = match self.kind {
            Kind::Hdfs => vec![format!("/{}", self.list(&[0, 1, 1, 2, 2, 2, 3, 3, 4], Self::name).join("/"))],
            Kind::Ozone => {
                let mut names = vec![container(self), container(self), self.list(&[1, 2, 3], Self::name).join("/")];
                names[2].push_str(if !self.are_keys_paths && self.chance(10) { "/" } else { "" });
                names.truncate(self.pick(&[1, 2, 3, 3, 3]));
                names
            }
        };
        let is_file = self.kind == Kind::Hdfs
            && names[0] != "/"
            && ((self.has_file_macros && !self.is_doubtful) || self.chance(50));
        let access = Access::from_name(self.pick(self.accesses())).expect("the name is Ranger's");
        let offset_ms = self.rng.random_range(0..48) * 1_800_000 + self.pick(&[0, 1, 1, 2]) - 1_i64;
        Question {
            user: self.principal(USERS),
            groups: self.list(&[0, 1, 2], |this| this.principal(GROUPS)),
            owner: self.owner(),
            names,
            is_file,
            access,
            time_ms: self.pick(&DAYS).1.saturating_add_signed(offset_ms),
            address: (!self.doubt(30)).then(|| self.pick(ADDRESSES)),
            operation: if self.kind == Kind::Hdfs { self.pick(OPERATIONS) } else { access.name() },
        }
    }

    pub fn service(&mut self) -> Service {
        let mut policies = json!({
            "serviceName": "test",
            "policyVersion": 1,
            "serviceDef": self.definition(false),
            "auditMode": self.pick(&["audit-all", "audit-none", "audit-default", "audit-default", "audit-default"]),
            "serviceConfig": self.settings(false),
            "policies": self.list(&[0, 2, 4, 8, 8, 12, 16], |this| this.policy(false, "")),
        });
        let zones = ["z0", "z1"];
        for zone in &zones[..self.pick(&[0, 0, 0, 1, 2])] {
            let resources = self.list(&[1, 2], |this| {
                let mut resources = this.resources(false);
                resources.as_object_mut().into_iter().flatten().for_each(|(_, it)| *it = it["values"].take());
                resources
            });
            policies["securityZones"][zone] = json!({
                "zoneName": zone,
                "resources": resources,
                "containsAssociatedTagService": self.chance(50),
                "policies": self.list(&[0, 3, 6], |this| this.policy(false, zone)),
            });
        }
        if self.has_expiry || self.chance(50) {
            let tag_policy = |this: &mut Self| {
                let zone = this.pick(&["", "", "", "", "z0", "z1"]);
                this.policy(true, zone)
            };
            policies["tagPolicies"] = json!({
                "serviceName": "tags",
                "serviceDef": self.definition(true),
                "serviceConfig": self.settings(true),
                "policies": self.list(&[0, 2, 4, 6], tag_policy),
            });
        }
        Service { policies, roles: self.roles(), tags: self.tags(), is_known: [!self.doubt(15), !self.doubt(15)] }
    }

    fn definition(&mut self, is_tag: bool) -> Value {
        let levels: &[(&str, &str, bool)] = match self.kind {
            _ if is_tag => &[("tag", "", false)],
            Kind::Hdfs => &[("path", "", false)],
            Kind::Ozone => &[("volume", "", false), ("bucket", "volume", true), ("key", "bucket", true)],
        };
        let resources = Vec::from_iter(levels.iter().zip(1..).map(|(&(name, parent, ignores_case), level)| {
            let is_path = name == "path" || (name == "key" && self.are_keys_paths);
            let matcher = if is_path { "Path" } else { "Default" };
            json!({
                "name": name, "parent": parent, "level": level, "mandatory": true, "isValidLeaf": true,
                "recursiveSupported": name == "path" || name == "key",
                "matcher": format!("{PACKAGE}.resourcematcher.Ranger{matcher}ResourceMatcher"),
                "matcherOptions": {
                    "wildCard": (!is_tag && self.has_wildcards).to_string(),
                    "ignoreCase": (ignores_case != self.chance(15)).to_string(),
                    "replaceTokens": self.chance(95).to_string(),
                },
            })
        }));
        let prefix = if is_tag { format!("{}:", self.kind.name()) } else { String::new() };
        let names = Vec::from_iter(self.accesses().iter().map(|name| format!("{prefix}{name}")));
        let mut access_types = Vec::from_iter(names.iter().map(|name| json!({"name": name})));
        access_types.push(json!({"name": format!("{prefix}all"), "impliedGrants": names}));
        let mut definition = json!({
            "name": if is_tag { "tag" } else { self.kind.name() },
            "id": 1,
            "resources": resources,
            "accessTypes": access_types,
            "markerAccessTypes": [{"name": "_READ", "impliedGrants": [names[0], names[2]]}],
            "policyConditions": [
                {"name": "ip-range", "evaluator": format!("{PACKAGE}.conditionevaluator.RangerIpMatcher")},
                {
                    "name": "accessed-after-expiry",
                    "evaluator": format!("{PACKAGE}.conditionevaluator.RangerScriptTemplateConditionEvaluator"),
                    "evaluatorOptions": {"scriptTemplate": "ctx.isAccessedAfter('expiry_date');"},
                },
            ],
        });
        if is_tag {
            let enricher = format!("{PACKAGE}.contextenricher.RangerTagEnricher");
            definition["contextEnrichers"] = json!([{"name": "tags", "enricher": enricher}]);
        }
        definition
    }

    fn settings(&mut self, is_tag: bool) -> Value {
        let filters = self.list(&[0, 0, 1, 3], |this| {
            let mut filter = json!({"isAudited": this.chance(50)});
            for (name, value) in [
                ("accessResult", json!(this.pick(&["ALLOWED", "DENIED", "NOT_DETERMINED"]))),
                (
                    "resources",
                    if is_tag { json!({"tag": {"values": [this.pick(TAGS)]}}) } else { this.resources(true) },
                ),
                ("accessTypes", json!([this.pick(this.accesses())])),
                ("actions", json!([this.pick(OPERATIONS)])),
                ("users", json!([this.pick(&["alice", "bob", "{OWNER}", "{USER}"])])),
                ("groups", json!([this.pick(&["eng", "ops", "public"])])),
                ("roles", json!([this.pick(ROLES)])),
            ] {
                if this.chance(25) {
                    filter[name] = value;
                }
            }
            filter
        });
        let mut settings = json!({"ranger.plugin.audit.filters": json!(filters).to_string().replace('"', "'")});
        for (name, value) in [
            ("super.users", "nobody, carol"),
            ("super.groups", "hr"),
            ("audit.exclude.users", "bob"),
            ("audit.exclude.groups", "ops,none"),
            ("audit.exclude.roles", "r1"),
        ] {
            if self.chance(5) {
                settings[format!("ranger.plugin.{name}")] = value.into();
            }
        }
        settings
    }

    fn pattern(&mut self) -> String {
        match () {
            () if self.has_file_macros && self.chance(15) => self.pick(&["{FILENAME}", "{BASE_FILENAME}.txt"]),
            () if self.chance(30) => self.pick(PATTERNS),
            () => self.pick(NAMES),
        }
        .into()
    }

    fn resources(&mut self, has_flags: bool) -> Value {
        let levels: &[&str] = match self.kind {
            Kind::Hdfs => &["path"],
            Kind::Ozone => &["volume", "bucket", "key"][..self.pick(&[1, 2, 3, 3, 3, 3])],
        };
        let mut resources = json!({});
        for &level in levels {
            let values = self.list(&[1, 1, 1, 2, 3], |this| match level {
                "volume" | "bucket" if this.chance(70) => this.pick(&["a", "a", "*"]).into(),
                "volume" | "bucket" => this.pattern(),
                _ if this.chance(if level == "key" { 30 } else { 3 }) => "*".into(),
                _ => {
                    let (start, lengths) =
                        if level == "path" { ("/", &[0, 1, 1, 1, 2, 2, 3][..]) } else { ("", &[1, 1, 2][..]) };
                    let value = format!("{start}{}", this.list(lengths, Self::pattern).join("/"));
                    // Without wildcards, Ranger is inconsistent about a final slash.
                    if value == "/" || !this.has_wildcards {
                        value
                    } else {
                        value + this.pick(&["", "", "", "", "/", "/*"])
                    }
                }
            });
            let is_excludes = has_flags && self.chance(8);
            let is_recursive = ["path", "key"].contains(&level) && self.chance(70);
            resources[level] = json!({"values": values, "isRecursive": is_recursive, "isExcludes": is_excludes});
        }
        resources
    }

    fn policy(&mut self, is_tag: bool, zone: &str) -> Value {
        self.last_id += 1;
        let resources = |this: &mut Self| {
            if is_tag { json!({"tag": {"values": this.some(&[1, 2], TAGS)}}) } else { this.resources(true) }
        };
        json!({
            "id": self.last_id,
            "name": format!("{} {}", if is_tag { "tag" } else { "resource" }, self.last_id),
            "zoneName": zone,
            "isEnabled": self.chance(93),
            "isAuditEnabled": self.chance(50),
            "isDenyAllElse": self.chance(5),
            "policyPriority": u8::from(self.chance(20)),
            "resources": resources(self),
            "additionalResources": self.list(&[0, 0, 0, 0, 1, 2], resources),
            "conditions": self.conditions(is_tag),
            "validitySchedules": self.schedules(),
            "policyItems": self.list(&[0, 1, 2, 3], |this| this.item(is_tag)),
            "denyPolicyItems": self.list(&[0, 0, 0, 1, 2], |this| this.item(is_tag)),
            "allowExceptions": self.list(&[0, 0, 1], |this| this.item(is_tag)),
            "denyExceptions": self.list(&[0, 0, 1], |this| this.item(is_tag)),
        })
    }

    fn item(&mut self, is_tag: bool) -> Value {
        let accesses = self.list(&[1, 2, 3], |this| {
            let name = if this.chance(25) { "all" } else { this.pick(this.accesses()) };
            let name = match is_tag {
                _ if this.chance(5) => "_READ".into(),
                true => format!("{}:{name}", if this.chance(85) { this.kind.name() } else { "hive" }),
                false => name.into(),
            };
            json!({"type": name, "isAllowed": this.chance(95)})
        });
        // Ranger Admin stores each access type of an item once.
        let accesses = std::collections::BTreeMap::from_iter(accesses.iter().map(|it| (it["type"].as_str(), it)));
        json!({
            "accesses": Vec::from_iter(accesses.into_values()),
            "users": self.some(&[0, 1, 1], &["alice", "alice", "bob", "bob", "carol", "{USER}", "{OWNER}"]),
            "groups": self.some(&[0, 0, 1, 2], &["eng", "eng", "ops", "hr", "public"]),
            "roles": self.some(&[0, 0, 1], ROLES),
            "conditions": self.conditions(is_tag),
        })
    }

    fn conditions(&mut self, is_tag: bool) -> Vec<Value> {
        let mut conditions = Vec::new();
        if self.chance(12) {
            let mut ranges = vec!["10.0.0.1", "10.0.*", "10.*.*.*", "*.*", "2001:DB8:*", "2001:db8:0:0:0:0:0:1"];
            if self.is_doubtful {
                ranges.extend(["10.*.0.1", "10.0.0.0/16", "2001:db8::1"]);
            }
            conditions.push(json!({"type": "ip-range", "values": self.some(&[0, 1, 1, 1, 2], &ranges)}));
        }
        if is_tag && self.has_expiry && self.chance(30) {
            conditions.push(json!({"type": "accessed-after-expiry", "values": [self.pick(&["yes", "yes", "No"])]}));
        }
        if self.doubt(8) {
            conditions.push(json!({"type": "unknown", "values": ["x"]}));
        }
        conditions
    }

    fn schedules(&mut self) -> Vec<Value> {
        self.list(&[0, 0, 0, 0, 0, 0, 1, 2], |this| {
            let zone = this.pick(&["", "UTC", "America/New_York", "Asia/Kolkata", "Europe/Berlin", "GMT-03:30"]);
            let mut schedule = json!({"timeZone": if this.doubt(20) { "Mars/Olympus" } else { zone }});
            for (name, day) in [("startTime", this.pick(&[0, 0, 1])), ("endTime", this.pick(&[0, 1, 1]))] {
                if this.chance(70) {
                    schedule[name] = format!("{} {}:00:00", DAYS[day].0, this.pick(&["6", "09", "12"])).into();
                }
            }
            schedule
        })
    }

    fn roles(&mut self) -> Value {
        let roles = ROLES.iter().map(|name| {
            let mut members = |names| json!(self.list(&[0, 0, 1], |this| json!({"name": this.pick(names)})));
            let groups = members(&["eng", "eng", "ops", "ops", "hr", "public"]);
            json!({"name": name, "users": members(USERS), "groups": groups, "roles": members(ROLES)})
        });
        json!({"roleVersion": 1, "rangerRoles": Vec::from_iter(roles)})
    }

    fn tags(&mut self) -> Value {
        let mut tags = json!({"tagVersion": 1, "serviceName": "test"});
        let mut resources = Vec::new();
        for id in 0..5 {
            let expiry = self.pick(&["2026/07/15", "2026/01/15 23:00:00", "2026-01-15T12:00:00.001Z", ""]);
            tags["tags"][id.to_string()] = json!({
                "type": self.pick(TAGS),
                "attributes": if expiry.is_empty() { json!({}) } else { json!({"expiry_date": expiry}) },
                "validityPeriods": self.schedules(),
            });
            tags["resourceToTagIds"][id.to_string()] = json!(self.list(&[1, 2], |this| this.rng.random_range(0..5)));
            resources.push(json!({"id": id, "resourceElements": self.resources(false)}));
        }
        tags["serviceResources"] = resources.into();
        tags
    }
}
