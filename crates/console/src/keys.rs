//! The calls that browse, edit and measure keys.

use quorate_admin::keys::{
    CreateRequest, DecodeRequest, Decoded, DeleteRequest, Deleted, GetRequest, Got, ListRequest, Listing,
    PutRequest, SearchRequest, Swapped, Usage, UsageRequest, WaitRequest, Waited,
};
use quorate_admin::keyspaces::GetObjectRequest;
use quorate_kv::keyspace::Keyspace;

use crate::decode::{MEMORY_BYTES, describe};
use crate::{Context, Error};

pub(crate) async fn list(ctx: &Context, request: ListRequest) -> Result<Listing, Error> {
    Ok(ctx.handles().diagnostics.list_keys(&ctx.caller, request).await?)
}

pub(crate) async fn search(ctx: &Context, request: SearchRequest) -> Result<Listing, Error> {
    Ok(ctx
        .handles()
        .diagnostics
        .search_keys(&ctx.caller, request, &ctx.progress)
        .await?)
}

pub(crate) async fn get(ctx: &Context, request: GetRequest) -> Result<Got, Error> {
    Ok(ctx.handles().diagnostics.get_key(&ctx.caller, request).await?)
}

pub(crate) async fn decode(
    ctx: &Context,
    DecodeRequest { key, revision }: DecodeRequest,
) -> Result<Decoded, Error> {
    let got = if Keyspace::split(&key).is_some() {
        ctx.handles()
            .diagnostics
            .get_object(&ctx.caller, GetObjectRequest { key, revision })
            .await?
            .got
    } else {
        get(ctx, GetRequest { key, revision }).await?
    };
    let memory = ctx.handles().budget().reserve_result(MEMORY_BYTES).await;
    let _memory = memory.map_err(quorate_member::Error::from)?;
    let text = ctx.handles().convert(move || describe(&got.found?.value)).await?;
    Ok(Decoded { text })
}

pub(crate) async fn create(ctx: &Context, request: CreateRequest) -> Result<Swapped, Error> {
    Ok(ctx.handles().diagnostics.create_key(&ctx.caller, request).await?)
}

pub(crate) async fn put(ctx: &Context, request: PutRequest) -> Result<Swapped, Error> {
    Ok(ctx.handles().diagnostics.swap_key(&ctx.caller, request).await?)
}

pub(crate) async fn delete(ctx: &Context, request: DeleteRequest) -> Result<Deleted, Error> {
    Ok(ctx
        .handles()
        .diagnostics
        .delete_keys(&ctx.caller, request)
        .await?)
}

pub(crate) async fn wait(ctx: &Context, request: WaitRequest) -> Result<Waited, Error> {
    Ok(ctx
        .handles()
        .diagnostics
        .wait_for_keys(&ctx.caller, request)
        .await?)
}

pub(crate) async fn usage(ctx: &Context, request: UsageRequest) -> Result<Usage, Error> {
    Ok(ctx
        .handles()
        .diagnostics
        .usage(&ctx.caller, request, &ctx.progress)
        .await?)
}
