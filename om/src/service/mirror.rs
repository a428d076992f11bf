//! Runs the steps that a source sends to its destination, and undoes an unfinished round when a mirror is promoted.

use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use ozone_common::id::BucketId;
use ozone_common::{Error, ErrorCode};
use ozone_proto::consensus::v1::LogMark;
use ozone_proto::om::v1::{self as om, apply_mirror::Step as Request, om_response::Op};

use super::{Context, SiteService, reply};
use crate::core::command::{Address, InitiateUpload, SiteCommand};
use crate::core::directories::tree::require_fso_layout;
use crate::core::site::placement::{self, Content, Step, Wanted};
use crate::core::site::{Site, access, digests, pages, pair, rounds, uploads};
use crate::log::Log;
use crate::prepare::site::{check_access, check_pair_update, wanted};
use crate::prepare::{convert, operations::Action};
use crate::tables::site::IncomingRow;

/// LIMIT: commands of one page in flight.
const COMMANDS_MAX: usize = 64;
/// An entry needs the staging directory, a displacement, a move and an update at most.
const STEPS_MAX: usize = 4;

/// One attempt at a round.
struct Attempt<'a, L> {
    service: &'a SiteService<L>,
    id: BucketId,
    attempt: u64,
}

impl<L: Log> Attempt<'_, L> {
    /// Places entries, of which none contains another. Returns the numbers of those that lack their data.
    async fn place(&self, mut entries: Vec<(u32, Wanted)>, data: Option<Content>) -> Result<Vec<u32>, Error> {
        if !self.service.shared.log.layout()?.is_some_and(crate::migrate::records_moves) {
            entries.iter_mut().filter_map(|(_, entry)| entry.row.as_mut()).for_each(|row| row.metadata.deletion = None);
        }
        let &Self { service, id, attempt } = self;
        let has_data = data.is_some();
        let mut missing = Vec::new();
        for _ in 0..=STEPS_MAX {
            let read = service.shared.read_blocking(move |view| {
                let site = Site::get(view, id)?;
                let mut unfinished = Vec::new();
                for (number, entry) in entries {
                    match placement::plan(view, &site, attempt, &entry, has_data)? {
                        Step::Done => {}
                        Step::NeedsData => missing.push(number),
                        _ => unfinished.push((number, entry)),
                    }
                }
                Ok((unfinished, missing))
            });
            (entries, missing) = read.await?;
            if entries.is_empty() {
                return Ok(missing);
            }
            let step =
                |(_, entry)| service.propose_site(SiteCommand::Place(id, attempt, Box::new(entry), data.clone()));
            stream::iter(entries.clone()).map(Ok).try_for_each_concurrent(COMMANDS_MAX, step).await?;
        }
        Err(Error::invalid("the entries of the round contradict each other"))
    }

    /// Describes the upload of a file. With `encryption`, first begins it if it does not exist.
    async fn upload(
        &self,
        site: Site,
        file: &om::MirrorEntry,
        encryption: Option<om::ObjectMeta>,
    ) -> Result<Option<Box<om::MirrorUpload>>, Error> {
        let key = uploads::key(file.content, file.length)?;
        if let Some(meta) = encryption {
            let upload = InitiateUpload {
                address: site.address.clone(),
                key: key.clone(),
                owner: site.bucket.owner.clone(),
                metadata: convert::upload_metadata(Some(meta))?,
                random: self.service.shared.env.rng.next_u64(),
            };
            self.service.propose_site(SiteCommand::Upload(self.id, self.attempt, Box::new(upload))).await?;
        }
        Ok(self
            .service
            .shared
            .read_blocking(move |view| uploads::describe(view, &site, &key, true))
            .await?
            .map(Box::new))
    }

    /// Adds `data` to the upload of a file. Without it, describes the upload.
    async fn add_part(
        &self,
        context: &Context<'_>,
        site: Site,
        file: &om::MirrorEntry,
        data: Option<om::CommitPart>,
    ) -> Result<Option<Box<om::MirrorUpload>>, Error> {
        let key = uploads::key(file.content, file.length)?;
        let bucket = Some(site.address.to_wire());
        let Some(data) = data else {
            return Ok(self
                .service
                .shared
                .read_blocking(move |view| uploads::describe(view, &site, &key, false))
                .await?
                .map(Box::new));
        };
        self.service.blocks.pool.record(&data.blocks);
        let part = om::CommitPart { bucket, key: key.as_bytes().to_vec().into(), ..data };
        let part = Box::new(self.service.keys.checked_part(context, part)?);
        self.service.propose_site(SiteCommand::Part(self.id, self.attempt, part)).await?;
        Ok(None)
    }

    /// Applies a page, and returns the indexes of the files that lack their data.
    async fn apply(&self, page: om::MirrorPage) -> Result<Vec<u32>, Error> {
        if !page.entries.is_sorted_by(|a, b| a.path < b.path) {
            return Err(Error::invalid("the entries of a page must be ordered by path"));
        }
        let entries = (0..).zip(page.entries.clone()).map(|(number, entry)| Ok((number, wanted(entry)?)));
        let mut entries = entries.collect::<Result<Vec<_>, Error>>()?;
        let mut missing = Vec::new();
        // Removals come last, so that a renamed entry moves only once.
        let turn = |(_, entry): &(u32, Wanted)| match entry.row {
            Some(_) => entry.path.split_inclusive(|byte| *byte == b'/').count(),
            None => usize::MAX,
        };
        entries.sort_by_key(turn);
        let levels: Vec<_> = entries.chunk_by(|a, b| turn(a) == turn(b)).map(<[_]>::to_vec).collect();
        for level in levels {
            missing.extend(self.place(level, None).await?);
        }
        let &Self { id, attempt, .. } = self;
        let page = Arc::new(page);
        loop {
            let page = page.clone();
            let read = self.service.shared.read_blocking(move |view| {
                let site = Site::get(view, id)?;
                let IncomingRow { round, is_complete, .. } = rounds::incoming(&site, attempt)?;
                if round.is_full && !is_complete { placement::surplus(view, &site, &page) } else { Ok(Vec::new()) }
            });
            match read.await? {
                surplus if surplus.is_empty() => return Ok(missing),
                surplus => self.place((0..).zip(surplus).collect(), None).await?,
            };
        }
    }
}

impl<L: Log> SiteService<L> {
    /// Returns the bucket of a step, if the caller may send that step.
    async fn admit_step(
        &self,
        context: &Context<'_>,
        address: &Address,
        step: Option<&Request>,
    ) -> Result<Site, Error> {
        let named = address.clone();
        let caller = context.caller();
        let found = self.shared.read_blocking(move |view| Site::find(view, &named)).await;
        let moves_copy = matches!(step, Some(Request::Read(_) | Request::Hash(_) | Request::Restore(_)));
        let is_workers = moves_copy || matches!(step, Some(Request::Lost(_) | Request::ListAccess(_)));
        let is_writers = moves_copy || matches!(step, Some(Request::ListAccess(_) | Request::Access(_)));
        if context.identity.is_site_worker && is_workers {
            return found;
        }
        // The writer needs no rights in the bucket, but a volume's ACL can shut out any user.
        let mut volumes = vec![address.volume.to_string()];
        volumes.extend(found.iter().map(|site| site.address.volume.to_string()));
        volumes.dedup();
        for volume in volumes {
            let read = om::om_request::Op::InfoVolume(om::InfoVolume { volume });
            self.access
                .check_read_acls(&self.access.context(context.call, context.identity, Action::InfoVolume, &read).await?)
                .await?;
        }
        match found {
            Ok(site) if caller.admin || caller.is(&site.state.mirror.writer) => {
                match is_workers && !site.role.receives() {
                    // Only a replica's data is the writer's to read.
                    true => {
                        Err(Error::new(ErrorCode::InvalidBucketState, format!("bucket `{address}` is not a replica")))
                    }
                    false => Ok(site),
                }
            }
            Ok(site)
                if caller.gateway_authorized && !site.is_mirror() && !is_writers && site.bucket.ranger.is_none() =>
            {
                Ok(site)
            }
            Err(error) if caller.admin || error.code != ErrorCode::BucketNotFound => Err(error),
            _ => {
                let user = caller.user;
                let text =
                    format!("user `{user}` may not replicate to it; run `ozone site demote {address} --writer {user}`");
                Err(Error::new(ErrorCode::PermissionDenied, text + " there"))
            }
        }
    }

    pub(super) async fn apply_mirror(&self, context: &Context<'_>, request: om::ApplyMirror) -> Result<Bytes, Error> {
        self.shared.log.require_leader().await?;
        if request.bucket.as_ref().is_some_and(om::BucketAddress::is_cluster) {
            let cluster = self.take_cluster_step(context, request.step).await?;
            return Ok(reply(Op::MirrorReply(om::MirrorReply { cluster, ..Default::default() })));
        }
        let address = convert::address(request.bucket)?;
        let site = self.admit_step(context, &address, request.step.as_ref()).await?;
        let mut response = om::MirrorReply { peer: Some(site.as_peer()), ..Default::default() };
        let Some(step) = request.step else { return Ok(reply(Op::MirrorReply(response))) };
        let id = site.id;
        if matches!(step, Request::Begin(_) | Request::Page(_) | Request::File(_)) {
            require_fso_layout(&site.bucket, &site.address)?;
        }
        let is_undoing = |it: &IncomingRow| it.is_promoting && !it.is_complete && it.attempt == request.attempt;
        if site.state.mirror.incoming.as_ref().is_some_and(is_undoing) {
            return Err(Error::new(ErrorCode::InvalidBucketState, "the mirror is being promoted"));
        }
        let attempt = Attempt { service: self, id, attempt: request.attempt };
        match step {
            Request::Describe(om::DescribePair { seen }) => {
                response.pair = Some(self.describe_pair(id, address.to_wire(), seen).await?)
            }
            Request::Update(update) => {
                check_pair_update(&update)?;
                self.propose_site(SiteCommand::UpdatePair(id, Box::new(update))).await?;
                response.pair = Some(self.describe_pair(id, address.to_wire(), None).await?);
            }
            Request::Digests(read) => {
                let page =
                    self.shared.read_blocking(move |view| digests::read(view, &Site::get(view, id)?, &read, None));
                response.digests = match page.await {
                    // The mirror is at another round.
                    Err(error) if error.code == ErrorCode::SnapshotNotFound => None,
                    page => Some(page?),
                };
            }
            Request::Begin(round) => (response.attempt, response.is_full) = self.begin_round(id, round).await?,
            Request::Page(page) => response.missing = attempt.apply(page).await?,
            Request::File(entry) => {
                let data = request.data.unwrap_or_default();
                self.blocks.pool.record(&data.blocks);
                let content = Content::Whole(Box::new(self.keys.key_commit(context, data)?));
                attempt.place(vec![(0, wanted(entry)?)], Some(content)).await?;
            }
            Request::Upload(file) => {
                response.upload = attempt.upload(site, &file, request.data.and_then(|data| data.meta)).await?
            }
            Request::Part(om::MirrorPart { file, .. }) => {
                response.upload = attempt.add_part(context, site, &file.unwrap_or_default(), request.part_data).await?
            }
            Request::Join(file) => drop(attempt.place(vec![(0, wanted(file)?)], Some(Content::Parts)).await?),
            Request::Finish(_) => self.finish_round(id, request.attempt).await?,
            Request::Cluster(_) => return Err(Error::invalid("a step of the pair of clusters names no bucket")),
            Request::ListAccess(list) => {
                response.access =
                    Some(Box::new(self.shared.read_blocking(move |view| access::list(view, &site, &list)).await?))
            }
            Request::Access(page) => self.set_access(site, page).await?,
            Request::Lost(list) => response.lost = Some(self.list_lost(site, list).await?),
            Request::Read(lost) => response.found = Some(self.find_copy(context, site, lost).await?),
            Request::Hash(range) => match self.find_copy(context, site, range.object.unwrap_or_default()).await {
                Ok(found) => response.found = Some(found),
                Err(error) => {
                    let is_gone = ozone_proto::site::is_gone(error.code);
                    response.hash = Some(om::RangeHash { error: error.message, is_gone, ..Default::default() });
                }
            },
            Request::Restore(lost) => {
                response.found = self.restore_object(context, site, lost, request.restored).await?
            }
        }
        Ok(reply(Op::MirrorReply(response)))
    }

    /// Describes a destination that was requested as `address`.
    async fn describe_pair(
        &self,
        id: BucketId,
        address: om::BucketAddress,
        seen: Option<LogMark>,
    ) -> Result<Box<om::PairState>, Error> {
        let cluster = self.shared.cluster;
        let read = self.shared.read_blocking(move |view| {
            let site = Site::get(view, id)?;
            pair::describe(view, &site, om::SitePartner { bucket: Some(address), ..site.as_partner(cluster) }, seen)
        });
        Ok(Box::new(om::PairState { has_lost_data: self.damage()? != 0, ..read.await? }))
    }

    /// Returns the round's attempt, or 0 if it is finished, and whether it compares all entries.
    async fn begin_round(&self, id: BucketId, round: om::MirrorRound) -> Result<(u64, bool), Error> {
        super::snapshot::check_name(&round.snapshot)?;
        if !round.snapshot.starts_with(rounds::PREFIX) {
            return Err(Error::invalid(format!("the snapshot of a round must start with `{}`", rounds::PREFIX)));
        }
        // The first command may only create the snapshot of the previous round.
        for _ in 0..2 {
            self.propose_site(SiteCommand::Begin(id, round.clone())).await?;
            let mirror = self.shared.read_blocking(move |view| Site::get(view, id)).await?.state.mirror;
            if mirror.base == round.snapshot {
                return Ok((0, false));
            } else if let Some(incoming) = mirror.incoming.filter(|it| it.round.snapshot == round.snapshot) {
                return Ok((incoming.attempt, incoming.round.is_full));
            }
        }
        Err(Error::new(ErrorCode::Unavailable, "the mirror has begun another round in the meantime"))
    }

    async fn set_access(&self, site: Site, om::AccessPage { key, versions, .. }: om::AccessPage) -> Result<(), Error> {
        check_access(&versions)?;
        let key = convert::key(key)?;
        for wanted in versions {
            let site = site.clone();
            let name = key.clone();
            let asked = wanted.clone();
            let id = site.id;
            if self.shared.read_blocking(move |view| access::differing(view, &site, &name, &asked)).await?.is_some() {
                self.propose_site(SiteCommand::SetAccess(id, key.clone(), Box::new(wanted))).await?;
            }
        }
        Ok(())
    }

    /// Ends a round, including its snapshot, from which the source may read as soon as this returns.
    async fn finish_round(&self, id: BucketId, attempt: u64) -> Result<(), Error> {
        self.propose_site(SiteCommand::Finish(id, attempt)).await?;
        let is_unfinished = |site: Site| site.state.mirror.incoming.is_some_and(|it| it.attempt == attempt);
        while is_unfinished(self.shared.read_blocking(move |view| Site::get(view, id)).await?) {
            self.propose_site(SiteCommand::Advance(id)).await?;
        }
        Ok(())
    }

    /// Restores the tree from before the unfinished round of a promoted mirror, and then lets it take writes.
    pub(crate) async fn undo_round(
        &self,
        id: BucketId,
        IncomingRow { round, attempt, .. }: IncomingRow,
    ) -> Result<(), Error> {
        let mut next = (!round.snapshot.is_empty()).then(Bytes::new);
        while let Some(cursor) = next {
            let round = round.clone();
            let read = self
                .shared
                .read_blocking(move |view| pages::read(view, &Site::get(view, id)?, &round, Some(attempt), cursor));
            let page = read.await?;
            next = Some(page.next.clone()).filter(|next| !next.is_empty());
            if !(Attempt { service: self, id, attempt }).apply(page).await?.is_empty() {
                return Err(Error::internal("cannot undo the round, because it has lost a file"));
            }
        }
        self.propose_site(SiteCommand::Finish(id, attempt)).await
    }
}
