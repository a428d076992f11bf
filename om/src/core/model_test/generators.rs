//! Random arguments for commands, including deliberately invalid ones.

use ozone_common::ErrorCode;
use ozone_common::env::Rng;
use ozone_common::id::GrantId;
use ozone_proto::common::v1::Block;

use super::{KEYS, Test, block_id};
use crate::core::command::Conditions;
use crate::tables::upload::UploadId;

impl Test {
    pub(super) fn any_address(&self) -> (String, String) {
        (format!("vol{}", self.random_below(2)), format!("buc{}", self.random_below(2)))
    }

    pub(super) fn any_key(&self) -> Vec<u8> {
        KEYS[self.random_below(KEYS.len())].to_vec()
    }

    pub(super) fn any_conditions(&self) -> Conditions {
        match self.random_below(8) {
            0 => Conditions { if_absent: true, ..Default::default() },
            1 => Conditions { if_present: true, ..Default::default() },
            2 => Conditions { if_match: Some((vec![self.random_below(2) as u8; 16].into(), 0)), ..Default::default() },
            3 => Conditions { if_generation: self.rng.below(self.sequence + 1), ..Default::default() },
            _ => Conditions::default(),
        }
    }

    /// Returns blocks of a random grant, the grant's id, and the error that committing them must cause. Most results
    /// are valid.
    pub(super) fn any_blocks(
        &mut self,
        writer: usize,
        lengths: &[u64],
    ) -> (Vec<Block>, Vec<GrantId>, Option<ErrorCode>) {
        if lengths.is_empty() {
            return (Vec::new(), Vec::new(), None);
        }
        let Some(id) = self.model.grant_ids.get(self.random_below(self.model.grant_ids.len().max(1))).copied() else {
            let block = Block { id: block_id(1, 0), epoch: 1, length: lengths[0], crc32c: 0 };
            return (vec![block; lengths.len()], vec![GrantId(77)], Some(ErrorCode::GrantExpired));
        };
        let fault = self.random_below(12);
        let grant = self.model.grants.get(&id).cloned();
        let Some(grant) = grant.filter(|grant| grant.holder == writer) else {
            let block = Block { id: block_id(1, 0), epoch: 1, length: lengths[0], crc32c: 0 };
            return (vec![block; lengths.len()], vec![GrantId(id)], Some(ErrorCode::GrantExpired));
        };
        let free: Vec<u64> = (0..grant.count)
            .map(|offset| block_id(grant.container, grant.first + offset))
            .filter(|block| !grant.used.contains(block))
            .take(lengths.len())
            .collect();
        if free.len() < lengths.len() {
            let block = Block {
                id: block_id(grant.container, grant.first + grant.count),
                epoch: 1,
                length: lengths[0],
                crc32c: 0,
            };
            return (vec![block; lengths.len()], vec![GrantId(id)], Some(ErrorCode::InvalidBlock));
        }
        let mut blocks: Vec<Block> = free
            .iter()
            .zip(lengths)
            .map(|(id, length)| Block {
                id: *id,
                epoch: 1 + self.random_below(grant.current_epoch as usize) as u32,
                length: *length,
                crc32c: 7,
            })
            .collect();
        let invalid_block = Some(ErrorCode::InvalidBlock);
        let block_error = match fault {
            0 if !grant.used.is_empty() => {
                blocks[0].id = *grant.used.first().unwrap();
                invalid_block
            }
            1 => {
                blocks[0].epoch = grant.current_epoch + 1;
                invalid_block
            }
            2 => {
                blocks[0].epoch = 0;
                invalid_block
            }
            3 if blocks.len() > 1 => {
                blocks[1].id = blocks[0].id;
                invalid_block
            }
            4 => {
                blocks[0].id = block_id(grant.container, grant.first + grant.count);
                invalid_block
            }
            _ => None,
        };
        if block_error.is_none() {
            let grant = self.model.grants.get_mut(&id).unwrap();
            grant.used.extend(blocks.iter().map(|block| block.id));
        }
        (blocks, vec![GrantId(id)], block_error)
    }

    /// Marks valid blocks as unused again after their commit was rejected for another reason.
    pub(super) fn unmark(&mut self, blocks: &[Block], block_error: Option<ErrorCode>) {
        if block_error.is_none() {
            for grant in self.model.grants.values_mut() {
                grant.used.retain(|id| blocks.iter().all(|block| block.id != *id));
            }
        }
    }

    pub(super) fn any_grant(&self) -> Option<(u64, usize)> {
        let ids = &self.model.grant_ids;
        ids.get(self.random_below(ids.len().max(1))).map(|id| (*id, self.random_below(2)))
    }

    pub(super) fn any_upload(&self) -> Option<((String, String), Vec<u8>, UploadId)> {
        let ids = &self.model.upload_ids;
        ids.get(self.random_below(ids.len().max(1)))
            .map(|(volume, bucket, key, id)| ((volume.clone(), bucket.clone()), key.clone(), *id))
    }
}
