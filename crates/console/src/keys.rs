//! The calls that browse, edit and measure keys.

use quorate_admin::keys::{
    DeleteRequest, Deleted, GetRequest, Got, ListRequest, Listing, PutRequest, SearchRequest, Swapped, Usage,
    UsageRequest, WaitRequest, Waited,
};

use crate::{Context, Error};

pub(crate) async fn list(ctx: &Context, request: ListRequest) -> Result<Listing, Error> {
    Ok(ctx.replica().list_keys(&ctx.caller, request).await?)
}

pub(crate) async fn search(ctx: &Context, request: SearchRequest) -> Result<Listing, Error> {
    Ok(ctx
        .replica()
        .search_keys(&ctx.caller, request, &ctx.progress)
        .await?)
}

pub(crate) async fn get(ctx: &Context, request: GetRequest) -> Result<Got, Error> {
    Ok(ctx.replica().get_key(&ctx.caller, request).await?)
}

pub(crate) async fn put(ctx: &Context, request: PutRequest) -> Result<Swapped, Error> {
    Ok(ctx.replica().swap_key(&ctx.caller, request).await?)
}

pub(crate) async fn delete(ctx: &Context, request: DeleteRequest) -> Result<Deleted, Error> {
    Ok(ctx.replica().delete_keys(&ctx.caller, request).await?)
}

pub(crate) async fn wait(ctx: &Context, request: WaitRequest) -> Result<Waited, Error> {
    Ok(ctx.replica().wait_for_keys(&ctx.caller, request).await?)
}

pub(crate) async fn usage(ctx: &Context, request: UsageRequest) -> Result<Usage, Error> {
    Ok(ctx.replica().usage(&ctx.caller, request, &ctx.progress).await?)
}
