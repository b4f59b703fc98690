//! The `Groups` service. Calls for named items encode their keys, and go on like those of `Kv`.

use std::sync::Arc;

use bytes::Bytes;
use coterie_proto as proto;
use coterie_proto::groups_server::Groups;
use tonic::{Request, Response, Status};

use super::convert::{Level, PutParts, deleted};
use super::kv::{CallContext, KvService};
use super::{batch, ranges};
use crate::ports::node::NodeApi;
use crate::ports::request::Fields;

pub(crate) struct GroupService<B>(pub(crate) Arc<KvService<B>>);

impl<B: NodeApi> GroupService<B> {
    async fn read(
        &self,
        call: &mut CallContext,
        message: proto::GetItemRequest,
    ) -> Result<proto::GetResponse, Status> {
        let proto::GetItemRequest {
            group,
            sort,
            consistency,
            strict,
            sloppy,
            all_siblings,
            omit_value,
            latest,
        } = message;
        let key = key(&group, &sort)?;
        self.0
            .read(
                call,
                proto::GetRequest {
                    key,
                    consistency,
                    strict,
                    sloppy,
                    all_siblings,
                    omit_value,
                    latest,
                },
            )
            .await
    }

    /// Writes `parts`, whose key is the sort key.
    async fn write(
        &self,
        call: &mut CallContext,
        group: &[u8],
        parts: PutParts,
        level: Level,
        deadline: Option<proto::NodeTime>,
    ) -> Result<proto::SetResponse, Status> {
        self.0
            .write(call, PutParts { key: key(group, &parts.key)?, ..parts }, level, deadline)
            .await
    }

    async fn read_many(
        &self,
        call: &mut CallContext,
        message: proto::BatchGetItemsRequest,
    ) -> Result<proto::BatchGetResponse, Status> {
        let proto::BatchGetItemsRequest {
            group,
            sorts,
            consistency,
            strict,
            sloppy,
            all_siblings,
            omit_value,
            latest,
        } = message;
        let keys = keys(&group, "sorts", sorts.iter())?;
        let message = proto::BatchGetRequest {
            keys,
            consistency,
            strict,
            sloppy,
            all_siblings,
            omit_value,
            latest,
        };
        self.0.read_many(call, message).await
    }

    async fn write_many(
        &self,
        call: &mut CallContext,
        message: proto::BatchSetItemsRequest,
    ) -> Result<proto::BatchSetResponse, Status> {
        let proto::BatchSetItemsRequest { group, entries, consistency, strict, sloppy, deadline } =
            message;
        let keys = keys(&group, "entries", entries.iter().map(|entry| &entry.sort))?;
        let entries = entries.into_iter().zip(keys).map(|(entry, key)| {
            let proto::ItemWrite {
                value,
                context,
                ttl_ms,
                expires_ms,
                keep_ttl,
                request_id,
                delete,
                yields,
                ..
            } = entry;
            proto::BatchSetEntry {
                key,
                value,
                context,
                ttl_ms,
                expires_ms,
                keep_ttl,
                request_id,
                delete,
                yields,
                copies_sibling: false,
            }
        });
        let message = proto::BatchSetRequest {
            entries: entries.collect(),
            consistency,
            strict,
            sloppy,
            deadline,
        };
        self.0.write_many(call, message, "sort").await
    }
}

#[tonic::async_trait]
impl<B: NodeApi> Groups for GroupService<B> {
    async fn get(
        &self,
        request: Request<proto::GetItemRequest>,
    ) -> Result<Response<proto::GetResponse>, Status> {
        let (mut call, message) = self.0.begin("coterie.v1.Groups/Get", request);
        let answer = self.read(&mut call, message).await;
        call.end(answer)
    }

    async fn set(
        &self,
        request: Request<proto::SetItemRequest>,
    ) -> Result<Response<proto::SetResponse>, Status> {
        let (mut call, message) = self.0.begin("coterie.v1.Groups/Set", request);
        let level = Level {
            consistency: message.consistency,
            strict: message.strict,
            sloppy: message.sloppy,
        };
        let proto::SetItemRequest {
            group,
            sort,
            value,
            context,
            ttl_ms,
            expires_ms,
            keep_ttl,
            request_id,
            deadline,
            ..
        } = message;
        let parts = PutParts {
            key: sort,
            value: Some(value),
            ttl_ms,
            expires_ms,
            keep_ttl,
            request_id,
            context,
            ..PutParts::default()
        };
        let written = self.write(&mut call, &group, parts, level, deadline).await;
        call.end(written)
    }

    async fn delete(
        &self,
        request: Request<proto::DeleteItemRequest>,
    ) -> Result<Response<proto::DeleteResponse>, Status> {
        let (mut call, message) = self.0.begin("coterie.v1.Groups/Delete", request);
        let level = Level {
            consistency: message.consistency,
            strict: message.strict,
            sloppy: message.sloppy,
        };
        let proto::DeleteItemRequest { group, sort, context, request_id, deadline, .. } = message;
        let parts = PutParts { key: sort, request_id, context, ..PutParts::default() };
        let written = self.write(&mut call, &group, parts, level, deadline).await;
        call.end(written.map(deleted))
    }

    async fn batch_get(
        &self,
        request: Request<proto::BatchGetItemsRequest>,
    ) -> Result<Response<proto::BatchGetResponse>, Status> {
        let (mut call, message) = self.0.begin("coterie.v1.Groups/BatchGet", request);
        call.traced.details.batch_size = Some(message.sorts.len());
        let answer = self.read_many(&mut call, message).await;
        call.end(answer)
    }

    async fn batch_set(
        &self,
        request: Request<proto::BatchSetItemsRequest>,
    ) -> Result<Response<proto::BatchSetResponse>, Status> {
        let (mut call, message) = self.0.begin("coterie.v1.Groups/BatchSet", request);
        call.traced.details.batch_size = Some(message.entries.len());
        let answer = self.write_many(&mut call, message).await;
        call.end(answer)
    }

    async fn query(
        &self,
        request: Request<proto::QueryRequest>,
    ) -> Result<Response<proto::QueryResponse>, Status> {
        let (mut call, message) = self.0.begin("coterie.v1.Groups/Query", request);
        let answer = ranges::query(&self.0, &mut call, message).await;
        call.end(answer)
    }

    async fn delete_range(
        &self,
        request: Request<proto::DeleteRangeRequest>,
    ) -> Result<Response<proto::DeleteRangeResponse>, Status> {
        let (mut call, message) = self.0.begin("coterie.v1.Groups/DeleteRange", request);
        let answer = ranges::delete(&self.0, &mut call, message).await;
        call.end(answer)
    }
}

fn key(group: &[u8], sort: &[u8]) -> Result<Bytes, Status> {
    let mut fields = Fields::default();
    let key = fields.item(group, sort, || "sort".to_owned());
    key.map(|key| key.bytes().clone()).ok_or_else(|| fields.into_status())
}

/// The keys of a batch whose sort keys are in the list `field`.
fn keys<'a>(
    group: &[u8],
    field: &str,
    sorts: impl ExactSizeIterator<Item = &'a Bytes>,
) -> Result<Vec<Bytes>, Status> {
    let mut fields = Fields::default();
    let keys = batch::check_count(&mut fields, field, sorts.len()).and_then(|()| {
        let key = |(at, sort): (usize, &Bytes)| {
            Some(fields.item(group, sort, || format!("{field}[{at}]"))?.bytes().clone())
        };
        sorts.enumerate().map(key).collect()
    });
    keys.ok_or_else(|| fields.into_status())
}
