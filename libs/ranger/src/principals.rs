//! Users, groups and roles. Each name gets a number, so that a request looks up its names once for all policies.

use std::cell::OnceCell;
use std::collections::{HashMap, HashSet};

use crate::pattern::{fold, is_equal_in_any_case};
use crate::truth::Truth;
use crate::{Request, json};

/// The number of the group `public`, which has every user.
pub(crate) const PUBLIC: u32 = 0;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Class {
    User,
    Group,
    Role,
}

struct Principal {
    class: Class,
    name: Box<str>,
    /// The roles that have this principal as a direct member.
    roles: Vec<u32>,
}

pub(crate) struct Principals {
    all: Vec<Principal>,
    by_folded_name: HashMap<Box<str>, Vec<u32>>,
    /// The roles that the document of roles defines. It may be older than the policies.
    known_roles: HashSet<u32>,
    is_role_named: bool,
}

/// The principals of an item or a setting.
#[derive(Default)]
pub(crate) struct Names {
    pub(crate) numbers: Box<[u32]>,
    pub(crate) has_owner: bool,
    pub(crate) has_unknown_role: bool,
}

impl Principals {
    pub(crate) fn new(roles: Option<&[json::Role]>) -> Self {
        let known_roles = HashSet::new();
        let mut this = Self { all: Vec::new(), by_folded_name: HashMap::new(), known_roles, is_role_named: false };
        this.number(Class::Group, "public");
        for role in roles.unwrap_or_default() {
            let number = this.number(Class::Role, &role.name);
            this.known_roles.insert(number);
            for (class, members) in
                [(Class::User, &role.users), (Class::Group, &role.groups), (Class::Role, &role.roles)]
            {
                for member in members.iter() {
                    let member = this.number(class, &member.name);
                    this.all[member as usize].roles.push(number);
                }
            }
        }
        this
    }

    pub(crate) fn is_role_named(&self) -> bool {
        self.is_role_named
    }

    pub(crate) fn names(&mut self, users: &[String], groups: &[String], roles: &[String]) -> Names {
        let mut numbers = Vec::new();
        for user in users.iter().filter(|user| *user != "{OWNER}") {
            numbers.push(if user == "{USER}" { PUBLIC } else { self.number(Class::User, user) });
        }
        numbers.extend(groups.iter().map(|group| self.number(Class::Group, group)));
        let roles = Vec::from_iter(roles.iter().map(|role| self.number(Class::Role, role)));
        numbers.extend(&roles);
        numbers.sort_unstable();
        self.is_role_named |= !roles.is_empty();
        Names {
            numbers: numbers.into(),
            has_owner: users.iter().any(|user| user == "{OWNER}"),
            has_unknown_role: roles.iter().any(|role| !self.known_roles.contains(role)),
        }
    }

    fn number(&mut self, class: Class, name: &str) -> u32 {
        if let Some((number, _)) = self.find(class, name).find(|(_, truth)| *truth == Truth::Yes) {
            return number;
        }
        // The limit on the documents' sizes keeps this far below 2^32.
        let number = self.all.len() as u32;
        self.all.push(Principal { class, name: name.into(), roles: Vec::new() });
        self.by_folded_name.entry(fold(name.into()).into()).or_default().push(number);
        number
    }

    /// Returns the principals with this name in any letter case. Only the exact name is `Yes`.
    fn find<'a>(&'a self, class: Class, name: &'a str) -> impl Iterator<Item = (u32, Truth)> + 'a {
        self.by_folded_name.get(&*fold(name.into())).into_iter().flatten().filter_map(move |&number| {
            let principal = &self.all[number as usize];
            (principal.class == class).then(|| (number, Truth::from(*principal.name == *name).max(Truth::Maybe)))
        })
    }

    /// Returns everything that the user is or belongs to, sorted by number.
    fn memberships(&self, request: &Request<'_>) -> Vec<(u32, Truth)> {
        let mut found: Vec<(u32, Truth)> = Vec::with_capacity(request.groups.len() + 8);
        let mut pending = Vec::new();
        let groups = request.groups.iter().flat_map(|group| self.find(Class::Group, group));
        let unconfirmed = request.unconfirmed_groups.iter().flat_map(|group| self.find(Class::Group, group));
        let groups = groups.chain(unconfirmed.map(|(number, _)| (number, Truth::Maybe)));
        let mut direct = [(PUBLIC, Truth::Yes)].into_iter().chain(self.find(Class::User, request.user)).chain(groups);
        // A role is expanded at most twice, once for each truth, so cycles end.
        while let Some((number, truth)) = direct.next().or_else(|| pending.pop()) {
            match found.binary_search_by_key(&number, |(number, _)| *number) {
                Ok(index) if found[index].1 >= truth => continue,
                Ok(index) => found[index].1 = truth,
                Err(index) => found.insert(index, (number, truth)),
            }
            pending.extend(self.all[number as usize].roles.iter().map(|role| (*role, truth)));
        }
        found
    }
}

/// A request, with its user's memberships once a policy has needed them.
pub(crate) struct Subject<'a> {
    pub(crate) request: &'a Request<'a>,
    principals: &'a Principals,
    memberships: OnceCell<Vec<(u32, Truth)>>,
}

impl<'a> Subject<'a> {
    pub(crate) fn new(request: &'a Request<'a>, principals: &'a Principals) -> Self {
        Self { request, principals, memberships: OnceCell::new() }
    }

    pub(crate) fn memberships(&self) -> &[(u32, Truth)] {
        self.memberships.get_or_init(|| self.principals.memberships(self.request))
    }

    pub(crate) fn is_owner(&self) -> Truth {
        let Request { user, owner, .. } = *self.request;
        let is_alike = !owner.is_empty() && is_equal_in_any_case(user, owner);
        Truth::from(is_alike).min(Truth::from(user == owner).max(Truth::Maybe))
    }

    pub(crate) fn is_among(&self, names: &Names, is_owner: Truth) -> Truth {
        let by_number = match names.numbers.first() {
            None => Truth::No,
            Some(&PUBLIC) => Truth::Yes,
            Some(_) => {
                let memberships = self.memberships();
                let find =
                    |number| memberships.binary_search_by_key(number, |it| it.0).map(|index| memberships[index].1);
                Truth::any(names.numbers.iter().flat_map(find))
            }
        };
        let by_role = if names.has_unknown_role { Truth::Maybe } else { Truth::No };
        by_number.max(by_role).max(is_owner.min(names.has_owner.into()))
    }
}
